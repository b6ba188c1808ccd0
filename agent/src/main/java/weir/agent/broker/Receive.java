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

/** A large request, or a replica fetcher's large response, from the arrival of its size until it has been handled. */
final class Receive extends Transfer implements Pool.Holder {
    private static final int STALL_TICKS = 5;
    /** Each failed allocation costs a full garbage collection. */
    private static final int PAUSE_TICKS = 2;
    /** A request that waits is read this far, which shows its sender and whether that sender is still sending. */
    private static final int READ_AHEAD_BYTES = 16 << 10;
    /** An upload that needs longer for READ_AHEAD_BYTES is about as slow as one that stalls. */
    private static final long IDLE_NS = TimeUnit.MILLISECONDS.toNanos(250);
    final Object networkReceive;
    final int bytes;
    /** The handler has recorded this request. */
    volatile boolean isRecorded;
    private final Object id;
    private final Object channel;
    private final SelectionKey key;
    private final InetAddress address;
    /** Null if the request is small, and is only recorded. */
    private volatile Pool.Lease lease;
    /** The charge for the received bytes of a suspended upload. It stays set, because an upload is suspended only once. */
    private volatile Pool.Lease kept;
    private volatile String sender;
    private boolean lacksHeader;
    private boolean isReadingAhead;
    private boolean lacksHeap;
    private boolean isSuspended;
    private ByteBuffer buffer;
    private int activePosition;
    private long activeNs = System.nanoTime();
    private boolean wasIdle;

    Receive(Poller poller, Object id, Object channel, Object networkReceive, int bytes) throws ReflectiveOperationException {
        super(poller);
        this.id = id;
        this.channel = channel;
        this.networkReceive = networkReceive;
        this.bytes = bytes;
        key = (SelectionKey) Members.get(channel, "selectionKey");
        address = ((SocketChannel) key.channel()).socket().getInetAddress();
        lacksHeader = !poller.isFetcher;
        sender = poller.isFetcher ? Senders.of("REPLICA_FETCH", Thread.currentThread().getName(), null, address) : null;
    }

    void adopt(ByteBuffer allocated) {
        buffer = allocated;
        lease = pool.charge(this, Pool.Use.RECEIVE, bytes);
    }

    /** Returns null if the receive must wait. Kafka then mutes the channel. */
    ByteBuffer tryAllocate(ReadableByteChannel transport) throws IOException, ReflectiveOperationException {
        if (isDisconnected) {
            throw new EOFException();
        }
        if (lease == null && bytes > Budget.SMALL_BYTES) {
            lease = pool.request(this, Pool.Use.RECEIVE, bytes, poller.retryTicket != null ? poller.retryTicket : pool.ticket());
        }
        if (isSuspended) {
            readAhead(transport);
            if (isReadingAhead) {
                return null;
            }
            lease = pool.request(this, lease.use, bytes, lease.ticket);
            isSuspended = false;
        }
        if (!mustWait()) {
            try {
                isReadingAhead = false;
                lacksHeap = false;
                buffer = MemoryPools.tryAllocate(networkReceive, bytes);
                activeNs = System.nanoTime();
                if (buffer != null && kept != null) {
                    kept.release();
                }
                return buffer;
            } catch (OutOfMemoryError e) {
                if (lease == null || !traffic.budget.isOn()) {
                    readAhead(transport);
                    throw e;
                }
                // The error would abort each poll before it could finish or close the transfers that fill the heap.
                lacksHeap = true;
                traffic.pausedUntilTick = traffic.ticks + PAUSE_TICKS;
                traffic.budget.failedAllocations.incrementAndGet();
            }
        }
        readAhead(transport);
        return null;
    }

    private boolean mustWait() {
        return lease != null && buffer == null && !isDisconnected
            && (!lease.isGranted() || traffic.budget.isOn() && traffic.ticks < traffic.pausedUntilTick);
    }

    private void readAhead(ReadableByteChannel transport) throws IOException, ReflectiveOperationException {
        ByteBuffer start = MemoryPools.defer(networkReceive, channel, Math.min(READ_AHEAD_BYTES, bytes / 2));
        if (poller.isFetcher) {
            return;
        }
        if (start.hasRemaining() && transport.read(start) < 0) {
            throw new EOFException();
        }
        isReadingAhead = start.hasRemaining();
        Object api = lacksHeader ? identify(start, start.position()) : null;
        boolean isControl = api != null && (api.toString().equals("FETCH") || (Boolean) Members.get(api, "clusterAction"));
        if (isControl && lease != null && !lease.isGranted()) {
            lease.release();
            lease = pool.request(this, Pool.Use.CONTROL, bytes, lease.ticket);
        }
    }

    /** Records the sender if its header has arrived. Returns Kafka's ApiKeys constant, or null. */
    private Object identify(ByteBuffer start, int arrivedBytes) throws ReflectiveOperationException {
        Header header = Header.parse(start, arrivedBytes);
        if (header == null) {
            return null;
        }
        Object api = header.api(channel.getClass().getClassLoader());
        sender = Senders.of(api == null ? header.apiKey : api, header.clientId, principal(), address);
        lacksHeader = false;
        traffic.table.announce(sender, bytes, "", System.currentTimeMillis());
        return api;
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
        boolean isComplete = Members.get(channel, "receive") != networkReceive;
        if (lacksHeader && buffer != null) {
            identify(buffer, isComplete ? bytes : buffer.position());
        }
        if (!key.isValid() || isComplete && !isResponsePending(channel)) {
            end();
            if (!poller.isFetcher && !isRecorded) {
                traffic.table.add(sender(), bytes, "", System.currentTimeMillis());
            }
        } else if (lease != null && !isComplete && (isReadingAhead || lacksHeap || !(Boolean) Members.get(channel, "isMuted"))) {
            int ownWaits = lease.isGranted() ? 0 : 1;
            if (hasStalled(buffer == null ? activePosition : buffer.position(), STALL_TICKS) && pool.waitingCount() > ownWaits) {
                disconnect(channel);
            } else if (buffer != null && kept == null && !poller.isFetcher && isIdle() && pool.waitingCount() > 0) {
                suspend();
            }
        }
    }

    /** A whole poll must follow the idle time, so a peer is not blamed for a pause of this thread. */
    private boolean isIdle() {
        if (buffer.position() - activePosition >= READ_AHEAD_BYTES) {
            activePosition = buffer.position();
            activeNs = System.nanoTime();
        }
        boolean hasPolled = wasIdle;
        wasIdle = System.nanoTime() - activeNs >= IDLE_NS;
        return wasIdle && hasPolled;
    }

    /** Returns the buffer until the peer sends again, so that the timeouts of several stalled uploads run at the same time. */
    private void suspend() throws ReflectiveOperationException {
        int keptBytes = buffer.position() + Math.min(READ_AHEAD_BYTES, buffer.remaining() / 2);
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
        poller.transfers.remove(this);
        if (lease != null) {
            lease.release();
            poller.retryTicket = poller.isFetcher && !key.isValid() && !isDisconnected ? Long.valueOf(lease.ticket) : null;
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
    public void wake() {
        key.selector().wakeup();
    }
}
