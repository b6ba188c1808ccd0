package weir.agent.broker;

import java.io.EOFException;
import java.io.IOException;
import java.lang.ref.WeakReference;
import java.lang.reflect.InvocationTargetException;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.pool.ForcedCollections.Outcome;
import weir.agent.broker.pool.Pool;
import weir.agent.broker.senders.Header;
import weir.agent.broker.senders.Senders;
import weir.agent.core.Clock;
import weir.agent.core.Members;

/**
 * A request, or a replica fetcher's response, from the arrival of its size until it has been appended or handled.
 *
 * <p>It may wait for memory, but its sender may be as slow as Kafka allows. Its connection is closed only if it is large by itself, and
 * does not fit after a full collection.
 */
final class Receive implements Transfer, Pool.Holder {
    /** Each attempt that finds no place in the heap costs a full collection. */
    private static final int MAX_FAILURES = 3;
    /** A measurement that the collections' budget has denied is repeated after this time. */
    private static final long REMEASURE_MS = 1000;
    /** The default of request.timeout.ms, for a message that does not state its timeout. */
    private static final long DEFAULT_TIMEOUT_NS = TimeUnit.SECONDS.toNanos(30);
    final int bytes;
    /** The handler has recorded this request. */
    volatile boolean isRecorded;
    /** The RequestContext of a transactional request that a handler has seen, but that has not been appended yet. */
    volatile Object unappended;
    /** Kafka's channel refers to it until it is complete. After that, the agent must not keep its buffer alive. */
    private final WeakReference<Object> networkReceive;
    private final Poller poller;
    private final Traffic traffic;
    private final Object id;
    private final Object channel;
    private final SelectionKey key;
    private final InetAddress address;
    private final Budget budget;
    private final long chargedBytes;
    private final long footprintBytes;
    private final long beganNs = System.nanoTime();
    private State state = State.ARRIVED;
    /** Null if the request is only recorded, or has not been queued yet. */
    private volatile Pool.Lease lease;
    private CompletableFuture<Outcome> measurement;
    private long measuredMs;
    private volatile boolean isUnmeasurable;
    private volatile String sender;
    private volatile long timeoutNs = DEFAULT_TIMEOUT_NS;
    /** Kafka's ApiKeys constant, or null. */
    private Object api;
    /** The header of a request that waits has not arrived yet, so its channel is not muted. */
    private boolean isReadingAhead;
    private boolean isDisconnected;
    private int failures;

    private enum State {
        ARRIVED,
        /** It is large and does not seem to fit, so the agent's thread collects garbage. It has no lease meanwhile. */
        MEASURING,
        /** It waits for its lease, or for the next bytes after the lease has been granted. */
        QUEUED,
        /** Kafka has its buffer. */
        ALLOCATED,
        /** Its connection is closed as soon as its header has named the sender. */
        REFUSED
    }

    Receive(Poller poller, Object id, Object channel, Object networkReceive, int bytes) throws ReflectiveOperationException {
        this.poller = poller;
        this.id = id;
        this.channel = channel;
        this.networkReceive = new WeakReference<>(networkReceive);
        this.bytes = bytes;
        traffic = poller.traffic;
        budget = traffic.budget;
        chargedBytes = budget.chargeBytes(bytes);
        footprintBytes = budget.heap.footprintBytes(bytes);
        key = (SelectionKey) Members.get(channel, "selectionKey");
        address = ((SocketChannel) key.channel()).socket().getInetAddress();
        sender = poller.isFetcher ? Senders.of("REPLICA_FETCH", Thread.currentThread().getName(), null, address) : null;
    }

    boolean isOf(Object other) {
        return networkReceive.get() == other;
    }

    /** Charges a receive whose buffer Kafka allocates, or has allocated, by itself. */
    void adopt() throws ReflectiveOperationException {
        state = State.ALLOCATED;
        isReadingAhead = false;
        if (poller.isCharged(bytes)) {
            if (lease != null) {
                lease.release();
            }
            lease = poller.pool.charge(this, use(), chargedBytes);
            lease.markAllocated(footprintBytes);
        }
    }

    /** Decides what Kafka's next call of tryAllocate gets. Without a buffer, Kafka mutes the channel. */
    void admit(ReadableByteChannel transport) throws IOException, ReflectiveOperationException {
        if (isDisconnected) {
            throw new EOFException();
        }
        if (state == State.ARRIVED && bytes >= traffic.table.minBytes) {
            // If the connection is reset, Kafka drops the buffer before the next poll could read the sender from it.
            readAhead(DeferredPool.of(networkReceive.get(), channel), transport);
        }
        if (state == State.ARRIVED && !(budget.isOn() && poller.isCharged(bytes))) {
            adopt();
        }
        if (state == State.ALLOCATED) {
            return;
        }
        DeferredPool deferred = DeferredPool.of(networkReceive.get(), channel);
        advance();
        if (!isAdmitted()) {
            readAhead(deferred, transport);
        }
        while (isAdmitted()) {
            try {
                allocate(deferred);
                return;
            } catch (OutOfMemoryError e) {
                // The error would abort each poll before it could finish or close the transfers that fill the heap.
                budget.failedAllocations.incrementAndGet();
                readAhead(deferred, transport);
                awaitDrain();
            }
        }
        advance();
        deferred.withhold();
    }

    /** Makes the changes of state that need no byte from the peer. */
    private void advance() throws ReflectiveOperationException {
        if (state == State.ARRIVED && isLarge()) {
            budget.heap.sample();
        }
        // Kafka's own state can also grow while the request is queued.
        if ((state == State.ARRIVED || state == State.QUEUED && !lease.isGranted()) && !fitsBesideState()) {
            measure();
        }
        if (state == State.ARRIVED || state == State.MEASURING && measurement.isDone() && mayTry(measurement.join())) {
            // Without a collection, only the allocation itself can tell.
            isUnmeasurable = state == State.MEASURING && !fitsBesideState();
            lease = budget.request(poller.pool, this, use(), chargedBytes);
            state = State.QUEUED;
        } else if (state == State.MEASURING && measurement.getNow(null) == Outcome.FULL) {
            state = State.REFUSED;
        } else if (state == State.MEASURING && measurement.isDone() && Clock.nowMs() - measuredMs >= REMEASURE_MS) {
            measure();
        }
        if (state == State.REFUSED && sender != null && !isDisconnected) {
            disconnect();
        }
    }

    /** Kafka's next read fails, and Kafka closes the channel as it does for any lost connection. */
    private void disconnect() {
        isDisconnected = true;
        budget.refusals.record("bytes=" + bytes + " " + sender);
        try {
            ((SocketChannel) key.channel()).shutdownInput().shutdownOutput();
        } catch (IOException e) {
            // The connection is already lost.
        }
    }

    /** A fetcher always tries, because it cannot be refused. */
    @Override
    public boolean isLarge() {
        return bytes > budget.heap.largeBytes && !poller.isFetcher && budget.isOn() && !isUnmeasurable;
    }

    /** The request can wait for other work, but not for Kafka's own state. */
    private boolean fitsBesideState() {
        return !isLarge() || footprintBytes <= budget.heap.capacityBytes - budget.heap.stateBytes();
    }

    private boolean mayTry(Outcome outcome) {
        return outcome == Outcome.FITS || !isLarge() || outcome == Outcome.NO_BUDGET && footprintBytes <= budget.heap.mostFreeBytes();
    }

    private void measure() {
        if (lease != null) {
            lease.release();
        }
        state = State.MEASURING;
        measuredMs = Clock.nowMs();
        measurement = footprintBytes > budget.heap.capacityBytes ? CompletableFuture.completedFuture(Outcome.FULL)
            : budget.collections.collectLaterFor(this::fitsBesideState);
        measurement.thenRun(this::wake);
    }

    private boolean isAdmitted() {
        return state == State.QUEUED && lease.isGranted();
    }

    private void allocate(DeferredPool deferred) throws ReflectiveOperationException {
        isReadingAhead = false;
        if (deferred.allocate(bytes)) {
            state = State.ALLOCATED;
            if (isLarge()) {
                // A collection that has made room for the buffer has not seen it.
                budget.heap.sample();
            }
            lease.markAllocated(footprintBytes);
        }
    }

    /** The JVM has run a full collection. Only a large message is given up, at once if it is the only one in the pools. */
    private void awaitDrain() {
        if (bytes > budget.heap.largeBytes && (budget.heldBytes() == chargedBytes || ++failures >= MAX_FAILURES)) {
            state = State.REFUSED;
            lease.release();
        } else {
            lease = lease.renewAfterFailure();
        }
    }

    private boolean mustWait() {
        return !isDisconnected && (state == State.MEASURING || state == State.QUEUED && !lease.isGranted());
    }

    private void readAhead(DeferredPool deferred, ReadableByteChannel transport) throws IOException, ReflectiveOperationException {
        if (poller.isFetcher) {
            return;
        }
        ByteBuffer start = deferred.start(Math.min(Header.MAX_BYTES, bytes / 2));
        if (start.hasRemaining() && transport.read(start) < 0) {
            throw new EOFException();
        }
        isReadingAhead = start.hasRemaining();
        if (sender == null && identify(start, start.position()) && state == State.QUEUED && !lease.isGranted()) {
            // The header has shown the request's use and its sender's place.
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

    boolean needsMuting() {
        return mustWait() && !isReadingAhead && key.isValid();
    }

    void mute() throws ReflectiveOperationException {
        Members.get(channel, "mute");
    }

    @Override
    public void inspect() throws ReflectiveOperationException {
        Object incoming = networkReceive.get();
        boolean isComplete = isComplete();
        ByteBuffer buffer = (ByteBuffer) Members.first(incoming, "buffer");
        // Most requests are complete after one read, and nothing then asks for their sender.
        if (sender == null && buffer != null && (!isComplete || bytes >= traffic.table.minBytes)) {
            identify(buffer, isComplete ? bytes : buffer.position());
        }
        if (!key.isValid() || isComplete && !Transfer.isResponsePending(channel)) {
            end();
            if (!poller.isFetcher && !isRecorded) {
                traffic.table.add(sender(), bytes, "", System.currentTimeMillis());
            }
        } else if (!isComplete) {
            if (buffer != null && state != State.ALLOCATED) {
                // A full heap has ended the hook, so Kafka has allocated by itself. It would never unmute this channel again.
                adopt();
            }
            advance();
        }
    }

    private boolean isComplete() throws ReflectiveOperationException {
        Object incoming = networkReceive.get();
        return incoming == null || Members.get(channel, "receive") != incoming;
    }

    @Override
    public void end() throws ReflectiveOperationException {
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
