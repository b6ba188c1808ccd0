package weir.agent.broker;

import java.io.Closeable;
import java.io.IOException;
import java.lang.invoke.MethodHandle;
import java.nio.ByteBuffer;
import java.util.Queue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import weir.agent.core.Members;
import weir.agent.core.Text;
import weir.agent.heap.Budget;
import weir.agent.heap.Pool;
import weir.agent.requests.Senders;

/**
 * One call of RemoteLogManager.read, which allocates a first batch, and then copies it into a buffer for all records.
 *
 * <p>The read waits for one lease that covers the batch and a short buffer, so it never waits while it holds memory. It lengthens that
 * buffer with spare bytes. Only the first read of a fetch waits, because the fetch holds its memory until all its reads have ended.
 */
final class RemoteRead implements Pool.Holder {
    static final String API = "REMOTE_READ";
    private static final int SHORT_BYTES = 1 << 20;
    /** A read waits for this long before it leaves its thread to a queued read. */
    private static final long TURN_NS = TimeUnit.MILLISECONDS.toNanos(100);
    private final Traffic traffic;
    private final Pool pool;
    /** Null if the request is unknown. The read is then charged only while it runs. */
    private final RemoteFetch fetch;
    private final boolean mayWait;
    /** Null unless the read is running. While it is, only this thread uses the leases. */
    private volatile Thread thread;
    private Queue<Runnable> queuedReads;
    private String topic;
    private long offset;
    /** What Kafka would allocate for the records, as far as that is known. */
    private int wantedBytes;
    private int batchBytes;
    private Pool.Lease least;
    private Pool.Lease spare;

    RemoteRead(Traffic traffic, RemoteFetch fetch, boolean mayWait) {
        this.traffic = traffic;
        this.fetch = fetch;
        this.mayWait = mayWait;
        pool = traffic.budget.clients;
    }

    void prepare(Object manager, Object fetchInfo) throws ReflectiveOperationException {
        Object partition = Members.get(fetchInfo, "fetchInfo");
        wantedBytes = Math.min((Integer) Members.get(fetchInfo, "fetchMaxBytes"), (Integer) Members.get(partition, "maxBytes"));
        offset = (Long) Members.get(partition, "fetchOffset");
        topic = Text.escape(Members.first(Members.first(fetchInfo, "topicPartition", "topicIdPartition"), "topic"));
        queuedReads = ((ThreadPoolExecutor) Members.get(manager, "remoteStorageReaderThreadPool")).getQueue();
    }

    Object run(Object manager, Object fetchInfo, MethodHandle original) throws Throwable {
        if (isListed()) {
            traffic.table.announce(sender(), wantedBytes, topic, System.currentTimeMillis());
        }
        synchronized (this) {
            thread = Thread.currentThread();
        }
        boolean hasRecords = false;
        try {
            Object result = original.invoke(manager, fetchInfo);
            hasRecords = spare != null;
            return result;
        } catch (NoMemory e) {
            traffic.budget.emptyReads.incrementAndGet();
            return original.type().returnType().getMethod("empty", long.class).invoke(null, offset);
        } finally {
            finish(hasRecords);
            if (isListed()) {
                traffic.table.add(sender(), wantedBytes, topic, System.currentTimeMillis());
            }
        }
    }

    /** A limit that equals the table's size is not listed, because both are 1 MiB by default. */
    private boolean isListed() {
        return wantedBytes > traffic.table.minBytes;
    }

    /** Kafka calls this for each batch up to the one that has the fetch offset, and drops the earlier ones. */
    ByteBuffer allocateBatch(Object stream, int bytes) {
        batchBytes = bytes;
        long neededBytes = (long) bytes + Math.max(bytes, Math.min(wantedBytes, SHORT_BYTES));
        try {
            if (bytes > 0 && (least == null || least.bytes() < neededBytes)) {
                lease(neededBytes);
            }
            return allocate(bytes);
        } catch (NoMemory | OutOfMemoryError e) {
            wantedBytes = Math.max(wantedBytes, bytes);
            // Kafka closes the stream only after it has found its batch.
            close(stream);
            throw e;
        }
    }

    ByteBuffer allocateRecords(int bytes) {
        wantedBytes = bytes;
        if (least == null) {
            // The attach had not yet patched the stream when it read the batch.
            return allocate(bytes);
        }
        least.shrinkTo((long) batchBytes + bytes);
        long leasedBytes = least.bytes() - batchBytes;
        spare = pool.takeSpare(this, bytes - leasedBytes);
        int grantedBytes = (int) (leasedBytes + spare.bytes());
        if (grantedBytes < bytes) {
            traffic.budget.shortenedReads.incrementAndGet();
        }
        return allocate(grantedBytes);
    }

    private void lease(long bytes) {
        release();
        if (mayWait) {
            least = pool.request(this, batchBytes > Budget.SMALL_BYTES ? Pool.Use.LARGE_READ : Pool.Use.SMALL_READ, bytes);
            long beganNs = System.nanoTime();
            while (!least.isGranted() && isWorthWaiting(System.nanoTime() - beganNs)) {
                LockSupport.parkNanos(pool, TURN_NS);
            }
        } else {
            least = pool.takeSpare(this, bytes);
        }
        if (!least.isGranted() || least.bytes() < bytes) {
            throw new NoMemory();
        }
    }

    private boolean isWorthWaiting(long waitedNs) {
        return (fetch == null || !fetch.isOver()) && !thread.isInterrupted() && (waitedNs < TURN_NS || queuedReads.isEmpty());
    }

    private ByteBuffer allocate(int bytes) {
        try {
            return ByteBuffer.allocate(bytes);
        } catch (OutOfMemoryError e) {
            if (!traffic.budget.isOn()) {
                throw e;
            }
            traffic.budget.failedAllocations.incrementAndGet();
            throw new NoMemory();
        }
    }

    private void close(Object stream) {
        try {
            ((Closeable) Members.get(stream, "inputStream")).close();
        } catch (ReflectiveOperationException e) {
            traffic.fail(e);
        } catch (IOException | RuntimeException e) {
            // Kafka does not fail a read for this either.
        }
    }

    private synchronized void finish(boolean hasRecords) {
        thread = null;
        if (hasRecords && fetch != null && !fetch.isOver()) {
            least.shrinkTo(least.bytes() - batchBytes);
            if (mayWait) {
                least.endTurn();
            }
        } else {
            release();
        }
    }

    synchronized void fetchEnded() {
        if (thread == null) {
            release();
        } else {
            wake();
        }
    }

    private void release() {
        if (least != null) {
            least.release();
        }
        if (spare != null) {
            spare.release();
        }
    }

    @Override
    public String sender() {
        return fetch != null ? fetch.sender() : Senders.of(API, null, null, null);
    }

    /** A connection keeps its place until one of its reads is in time. */
    @Override
    public Object key() {
        return fetch != null ? fetch.connectionId : null;
    }

    @Override
    public void wake() {
        LockSupport.unpark(thread);
    }

    /** Ends a read without records and without an error, so that the consumer fetches again. */
    private static final class NoMemory extends RuntimeException {
        private static final long serialVersionUID = 1;

        NoMemory() {
            super(null, null, false, false);
        }
    }
}
