package weir.agent.broker;

import java.io.EOFException;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;
import java.util.concurrent.TimeUnit;
import weir.agent.core.Members;
import weir.agent.heap.Budget;
import weir.agent.heap.Pool;
import weir.agent.requests.Header;
import weir.agent.requests.Senders;

/** A request, or a replica fetcher's response, from the arrival of its size until it has been handled. */
final class Receive extends Transfer implements Pool.Holder {
    private static final int STALL_TICKS = 5;
    /** Each attempt that finds no place in the heap costs a garbage collection. */
    private static final int MAX_FAILURES = 3;
    /** An upload that needs longer for one step is about as slow as one that stalls. */
    private static final long IDLE_NS = TimeUnit.MILLISECONDS.toNanos(250);
    /** An upload has stalled if it moves fewer steps in STALL_TICKS. */
    private static final int PROGRESS_STEPS = 16;
    private static final int STEPS = 512;
    /** The default of request.timeout.ms, for a message that does not state its timeout. */
    private static final long DEFAULT_TIMEOUT_NS = TimeUnit.SECONDS.toNanos(30);
    final Object networkReceive;
    final int bytes;
    /** The handler has recorded this request. */
    volatile boolean isRecorded;
    private final Object id;
    private final Object channel;
    private final SelectionKey key;
    private final InetAddress address;
    /** The unit of progress. A request that waits is read this far, which shows its sender and whether that sender is still sending. */
    private final int stepBytes;
    private final long beganNs = System.nanoTime();
    /** Null if the request is only recorded, or is about to be refused. */
    private volatile Pool.Lease lease;
    /** The charge for the received bytes of a suspended upload. It stays set, because an upload is suspended only once. */
    private volatile Pool.Lease kept;
    private volatile String sender;
    private volatile long timeoutNs = DEFAULT_TIMEOUT_NS;
    /** Kafka's ApiKeys constant, or null. */
    private Object api;
    private boolean isReadingAhead;
    private boolean isUnfit;
    private int failures;
    private boolean isSuspended;
    private ByteBuffer buffer;
    private int activePosition;
    private long activeNs = beganNs;
    private boolean wasIdle;

    Receive(Poller poller, Object id, Object channel, Object networkReceive, int bytes) throws ReflectiveOperationException {
        super(poller);
        this.id = id;
        this.channel = channel;
        this.networkReceive = networkReceive;
        this.bytes = bytes;
        key = (SelectionKey) Members.get(channel, "selectionKey");
        address = ((SocketChannel) key.channel()).socket().getInetAddress();
        stepBytes = Math.max(Header.MAX_BYTES, Math.min(bytes / STEPS, PROGRESS_BYTES / PROGRESS_STEPS));
        sender = poller.isFetcher ? Senders.of("REPLICA_FETCH", Thread.currentThread().getName(), null, address) : null;
    }

    void adopt(ByteBuffer allocated) throws ReflectiveOperationException {
        buffer = allocated;
        lease = pool.charge(this, use(), bytes);
    }

    /** Returns null if the receive must wait. Kafka then mutes the channel. */
    ByteBuffer tryAllocate(ReadableByteChannel transport) throws IOException, ReflectiveOperationException {
        if (isDisconnected) {
            throw new EOFException();
        }
        if (lease == null && poller.isCharged(bytes)) {
            isUnfit = isMeasured() && !traffic.budget.headroom.canHold(bytes);
            lease = isUnfit ? null : pool.request(this, use(), bytes);
        }
        if (isUnfit || isSuspended || mustWait()) {
            readAhead(transport);
        }
        while (!isUnfit && !isSuspended && !mustWait()) {
            try {
                if (tryPlace()) {
                    return buffer;
                }
                readAhead(transport);
            } catch (OutOfMemoryError e) {
                readAhead(transport);
                if (lease == null || !traffic.budget.isOn()) {
                    throw e;
                }
                // The error would abort each poll before it could finish or close the transfers that fill the heap.
                traffic.budget.failedAllocations.incrementAndGet();
            }
            awaitHeap();
        }
        // The refusal of a request waits for its header, unless it holds a lease.
        if (isUnfit && (sender != null || lease != null)) {
            isDisconnected = true;
            traffic.budget.refusals.record("bytes=" + bytes + " " + sender());
            throw new IOException("the heap cannot hold " + bytes + " bytes");
        }
        return null;
    }

    /** A fetcher always tries. Until all threads have adopted their receives, those would count as Kafka's own state. */
    private boolean isMeasured() {
        return !poller.isFetcher && traffic.ticks > 1 && traffic.budget.isOn();
    }

    /** Returns false if the heap has no place for the buffer now. */
    private boolean tryPlace() throws ReflectiveOperationException {
        if (lease != null && isMeasured()) {
            return traffic.budget.headroom.tryPlace(bytes, this::allocate);
        }
        allocate();
        return true;
    }

    private void allocate() throws ReflectiveOperationException {
        isReadingAhead = false;
        buffer = MemoryPools.tryAllocate(networkReceive, bytes);
        activeNs = System.nanoTime();
        if (buffer != null && kept != null) {
            kept.release();
        }
    }

    /** Waits until this pool holds a quarter less. That cannot help if this is its only lease. */
    private void awaitHeap() throws ReflectiveOperationException {
        long heldBytes = pool.heldBytes();
        isUnfit = heldBytes == bytes || ++failures == MAX_FAILURES;
        if (!isUnfit) {
            pool.setHeadroom(heldBytes - heldBytes / 4);
            lease = lease.renew(use());
        }
    }

    private boolean mustWait() {
        return lease != null && buffer == null && !isDisconnected && !lease.isGranted();
    }

    private void readAhead(ReadableByteChannel transport) throws IOException, ReflectiveOperationException {
        ByteBuffer start = MemoryPools.defer(networkReceive, channel, Math.min(stepBytes, bytes / 2));
        if (poller.isFetcher) {
            return;
        }
        if (start.hasRemaining() && transport.read(start) < 0) {
            throw new EOFException();
        }
        isReadingAhead = start.hasRemaining();
        boolean hasNewHeader = sender == null && identify(start, start.position());
        if (isSuspended ? !isReadingAhead : hasNewHeader && mustWait()) {
            isSuspended = false;
            // The header has shown the request's use and its sender's place, or a suspended upload continues.
            lease = lease.renew(use());
        }
    }

    /** A request whose API is unknown counts as Produce. */
    private Pool.Use use() throws ReflectiveOperationException {
        boolean isFetch = api != null && api.toString().equals("FETCH");
        boolean isControl = api != null && (Boolean) Members.get(api, "clusterAction");
        if (poller.isFetcher || bytes > Budget.SMALL_BYTES) {
            return poller.isFetcher || isFetch || isControl ? Pool.Use.REPLICATION : Pool.Use.LARGE_REQUEST;
        }
        if (isFetch || isControl) {
            return isFetch ? Pool.Use.SMALL_FETCH : Pool.Use.SMALL_CONTROL;
        }
        return api == null || api.toString().equals("PRODUCE") ? Pool.Use.SMALL_PRODUCE : Pool.Use.SMALL_REQUEST;
    }

    /** Records the sender. Returns false if its header has not arrived. */
    private boolean identify(ByteBuffer start, int arrivedBytes) throws ReflectiveOperationException {
        Header header = Header.parse(start, arrivedBytes);
        if (header == null) {
            return false;
        }
        api = header.api(channel.getClass().getClassLoader());
        if (header.timeoutMs > 0) {
            timeoutNs = TimeUnit.MILLISECONDS.toNanos(header.timeoutMs);
        }
        sender = Senders.of(api == null ? header.apiKey : api, header.clientId, principal(), address);
        traffic.table.announce(sender, bytes, "", System.currentTimeMillis());
        return true;
    }

    private Object principal() throws ReflectiveOperationException {
        try {
            return Members.get(channel, "principal");
        } catch (InvocationTargetException e) {
            // The principal builder refuses this client, or has been closed with the channel.
            return null;
        }
    }

    boolean muteIfWaiting() throws ReflectiveOperationException {
        boolean waits = mustWait() && !isReadingAhead && key.isValid();
        if (waits) {
            Members.get(channel, "mute");
        }
        return waits;
    }

    @Override
    void inspect() throws ReflectiveOperationException {
        boolean isComplete = isComplete();
        // Most requests are complete after one read, and nothing then asks for their sender.
        if (sender == null && buffer != null && (!isComplete || bytes >= traffic.table.minBytes)) {
            identify(buffer, isComplete ? bytes : buffer.position());
        }
        if (!key.isValid() || isComplete && !isResponsePending(channel)) {
            end();
            if (!poller.isFetcher && !isRecorded) {
                traffic.table.add(sender(), bytes, "", System.currentTimeMillis());
            }
        } else if (lease != null && !isComplete && (isReadingAhead || !(Boolean) Members.get(channel, "isMuted"))) {
            int ownWaits = lease.isGranted() ? 0 : 1;
            int position = buffer == null ? activePosition : buffer.position();
            if (hasStalled(position, PROGRESS_STEPS * stepBytes, STALL_TICKS) && pool.waitingCount() > ownWaits) {
                disconnect(channel);
            } else if (buffer != null && kept == null && !poller.isFetcher && isIdle() && pool.waitingCount() > 0) {
                suspend();
            }
        }
    }

    private boolean isComplete() {
        try {
            return Members.get(channel, "receive") != networkReceive;
        } catch (ReflectiveOperationException e) {
            traffic.fail(e);
            return false;
        }
    }

    /** A whole poll must follow the idle time, so a peer is not blamed for a pause of this thread. */
    private boolean isIdle() {
        if (buffer.position() - activePosition >= stepBytes) {
            activePosition = buffer.position();
            activeNs = System.nanoTime();
        }
        boolean hasPolled = wasIdle;
        wasIdle = System.nanoTime() - activeNs >= IDLE_NS;
        return wasIdle && hasPolled;
    }

    /** Returns the buffer until the peer sends again, so that the timeouts of several stalled uploads run at the same time. */
    private void suspend() throws ReflectiveOperationException {
        int keptBytes = buffer.position() + Math.min(stepBytes, buffer.remaining() / 2);
        kept = pool.trySuspend(this, keptBytes);
        if (kept != null) {
            MemoryPools.deallocate(networkReceive, channel, buffer, keptBytes);
            buffer = null;
            isSuspended = true;
            isReadingAhead = true;
            lease.release();
        }
    }

    @Override
    void end() {
        traffic.receives.remove(id, this);
        if (!poller.transfers.remove(this)) {
            return;
        }
        // A request can arrive completely from the socket buffers of a sender that has timed out.
        if (lease != null && (isDisconnected || isComplete() && System.nanoTime() - beganNs <= timeoutNs)) {
            lease.endTurn();
            lease.release();
        } else if (lease != null) {
            lease.abandon();
        }
        if (kept != null) {
            kept.release();
        }
    }

    @Override
    public String sender() {
        return sender != null ? sender : Senders.of(null, null, null, address);
    }

    @Override
    public Object key() {
        return sender;
    }

    @Override
    public long timeoutNs() {
        return timeoutNs;
    }

    @Override
    public void wake() {
        key.selector().wakeup();
    }
}
