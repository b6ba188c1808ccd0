package weir.agent.broker;

import java.io.Closeable;
import java.io.IOException;
import java.util.Queue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.pool.Pool;
import weir.agent.broker.senders.Senders;
import weir.agent.core.Members;
import weir.agent.core.Text;
import weir.agent.hook.Refusal;

/**
 * One call of RemoteLogManager.read, which allocates a first batch, and then copies it into a buffer for all records.
 *
 * <p>The read waits for one lease that covers the batch and a short buffer, so it never waits while it holds memory. It lengthens that
 * buffer with spare bytes. Only the first read of a fetch waits, because the fetch holds its memory until all its reads have ended.
 */
final class RemoteRead implements Pool.Holder {
    static final String API = "REMOTE_READ";
    private static final String RESULT = "org.apache.kafka.storage.internals.log.FetchDataInfo";
    /** It reaches a consumer only if the agent stops before the read ends, and the consumer then fetches again too. */
    private static final String RETRIABLE = "org.apache.kafka.common.errors.KafkaStorageException";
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
    private ClassLoader kafka;
    /** The RemoteLogInputStream, until Kafka has found its batch. */
    private Object stream;
    private Throwable noMemory;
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

    void begin(Object manager, Object fetchInfo) throws ReflectiveOperationException {
        kafka = manager.getClass().getClassLoader();
        Object partition = Members.get(fetchInfo, "fetchInfo");
        wantedBytes = Math.min((Integer) Members.get(fetchInfo, "fetchMaxBytes"), (Integer) Members.get(partition, "maxBytes"));
        offset = (Long) Members.get(partition, "fetchOffset");
        topic = Text.escape(Members.first(Members.first(fetchInfo, "topicPartition", "topicIdPartition"), "topic"));
        queuedReads = ((ThreadPoolExecutor) Members.get(manager, "remoteStorageReaderThreadPool")).getQueue();
        if (isListed()) {
            traffic.table.announce(sender(), wantedBytes, topic, System.currentTimeMillis());
        }
        synchronized (this) {
            thread = Thread.currentThread();
        }
    }

    /** Returns the failure, or a result without records if the read has lacked memory. The consumer then fetches again. */
    Object end(Throwable failure) throws ReflectiveOperationException {
        boolean hasFailedAllocation = failure instanceof OutOfMemoryError && batchBytes > 0 && traffic.budget.isOn();
        boolean lacksMemory = hasFailedAllocation || failure != null && failure == noMemory;
        if (lacksMemory && stream != null) {
            wantedBytes = Math.max(wantedBytes, batchBytes);
            close();
        }
        stream = null;
        finish(failure == null && spare != null);
        if (isListed()) {
            traffic.table.add(sender(), wantedBytes, topic, System.currentTimeMillis());
        }
        if (!lacksMemory) {
            return failure;
        }
        traffic.budget.failedAllocations.addAndGet(hasFailedAllocation ? 1 : 0);
        traffic.budget.emptyReads.incrementAndGet();
        return Class.forName(RESULT, true, kafka).getMethod("empty", long.class).invoke(null, offset);
    }

    /** A limit that equals the table's size is not listed, because both are 1 MiB by default. */
    private boolean isListed() {
        return wantedBytes > traffic.table.minBytes;
    }

    /** Kafka calls this for each batch up to the one that has the fetch offset, and drops the earlier ones. */
    void awaitBatch(Object batchStream, int bytes) throws ReflectiveOperationException {
        stream = batchStream;
        batchBytes = bytes;
        long neededBytes = (long) bytes + Math.max(bytes, Math.min(wantedBytes, SHORT_BYTES));
        if (bytes > 0 && (least == null || least.bytes() < neededBytes) && !tryLease(neededBytes)) {
            noMemory = Broker.exception(kafka, "weir-agent: the pool has no memory for this read", RETRIABLE);
            throw new Refusal(noMemory);
        }
    }

    /** Returns the size that the buffer for all records may have. */
    int grantRecords(int bytes) {
        wantedBytes = bytes;
        // From here on, Kafka closes the stream by itself.
        stream = null;
        if (least == null) {
            return bytes;
        }
        least.shrinkTo((long) batchBytes + bytes);
        long leasedBytes = least.bytes() - batchBytes;
        spare = pool.takeSpare(this, bytes - leasedBytes);
        int grantedBytes = (int) (leasedBytes + spare.bytes());
        if (grantedBytes < bytes) {
            traffic.budget.shortenedReads.incrementAndGet();
        }
        return grantedBytes;
    }

    private boolean tryLease(long bytes) {
        release();
        if (mayWait) {
            least = traffic.budget.request(pool, this, batchBytes > Budget.SMALL_BYTES ? Pool.Use.LARGE_READ : Pool.Use.SMALL_READ, bytes);
            long beganNs = System.nanoTime();
            while (!least.isGranted() && isWorthWaiting(System.nanoTime() - beganNs)) {
                LockSupport.parkNanos(pool, TURN_NS);
            }
        } else {
            least = pool.takeSpare(this, bytes);
        }
        return least.isGranted() && least.bytes() >= bytes;
    }

    private boolean isWorthWaiting(long waitedNs) {
        return (fetch == null || !fetch.isOver()) && !thread.isInterrupted() && (waitedNs < TURN_NS || queuedReads.isEmpty());
    }

    /** Kafka closes the stream only after it has found its batch. */
    private void close() throws ReflectiveOperationException {
        Closeable input = (Closeable) Members.get(stream, "inputStream");
        try {
            input.close();
        } catch (IOException | RuntimeException e) {
            // Kafka does not fail a read for this either.
        }
    }

    private synchronized void finish(boolean hasRecords) {
        thread = null;
        if (hasRecords && fetch != null && !fetch.isOver()) {
            least.shrinkTo(least.bytes() - batchBytes);
            least.markAllocated(least.bytes());
            spare.markAllocated(spare.bytes());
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
        return fetch != null ? fetch.sender : Senders.of(API, null, null, null);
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
}
