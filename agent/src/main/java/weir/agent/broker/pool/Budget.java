package weir.agent.broker.pool;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import weir.agent.core.Clock;
import weir.agent.core.Options;
import weir.agent.gc.TimeBudget;

/** The two pools of the option heap, and the counts of what the limit has done. Without a limit, the pools only count. */
public final class Budget {
    /** This covers a batch of Kafka's default maximum size, with the request or response around it. */
    public static final int SMALL_BYTES = (1 << 20) + (64 << 10);
    /** A request of up to this size is not charged, and never waits. */
    public static final int FREE_BYTES = 64 << 10;
    /** Forced collections take at most 5 % of the time, and at most 3 s in a row, which is a third of a broker's default session. */
    private static final int TIME_PER_COLLECTION = 20;
    private static final long COLLECTION_BURST_MS = 3000;
    /** A client must get its collection well within the default delivery.timeout.ms, even if the last one took very long. */
    private static final long LONGEST_PAUSE_MS = 30_000;
    /** When requests begin to wait under auto, the agent collects garbage, but at most this often. */
    private static final long COLLECTION_INTERVAL_MS = 10_000;
    /** Even a full collection leaves up to 5 % of garbage (MarkSweepDeadRatio), unless an allocation would otherwise fail. */
    private static final double LEAST_LIVE_SHARE = 0.95;
    public final Warning refusals =
        new Warning("closed a connection, because the heap cannot hold its message; raise -Xmx or send smaller batches", "refusals");
    private final Warning abandonedWaits =
        new Warning("a request timed out or was abandoned after it had waited for memory; raise -Xmx and heap", "abandoned_waits");
    public final LiveHeap heap = new LiveHeap();
    public final ForcedCollections collections;
    public final Pool clients = new Pool("clients", System::nanoTime, heap, abandonedWaits::record);
    public final Pool replicas = new Pool("replicas", System::nanoTime, heap, abandonedWaits::record);
    public final AtomicLong shortenedReads = new AtomicLong();
    public final AtomicLong emptyReads = new AtomicLong();
    public final AtomicLong failedAllocations = new AtomicLong();
    private volatile long limitBytes;
    private volatile boolean isAuto;
    private long collectAtMs = Long.MIN_VALUE;
    private volatile boolean isOverloaded;

    public Budget() {
        this(new TimeBudget(TIME_PER_COLLECTION, COLLECTION_BURST_MS, Clock.nowMs()).withLongestPause(LONGEST_PAUSE_MS));
    }

    Budget(TimeBudget collectionTime) {
        collections = new ForcedCollections(heap, collectionTime);
    }

    /** A size of 0 removes the limit, which admits all that wait. If {@code followsHeap} is set, the free heap decides the size. */
    public synchronized void resize(long bytes, boolean followsHeap) {
        if (followsHeap ? !isAuto : bytes != limitBytes) {
            clients.resetPeak();
            replicas.resetPeak();
        }
        isAuto = followsHeap;
        if (isAuto) {
            followHeap();
        } else {
            limitBytes = bytes;
            clients.resize(bytes == 0 ? Long.MAX_VALUE : bytes);
            replicas.resize(bytes == 0 ? Long.MAX_VALUE : bytes);
        }
    }

    /** The lease is granted at once, or it waits in its sender's place. */
    public Pool.Lease request(Pool pool, Pool.Holder holder, Pool.Use use, long bytes) {
        followHeap();
        return pool.request(holder, use, bytes);
    }

    /** Under auto, the two pools share all that Kafka's own state leaves free. */
    private synchronized void followHeap() {
        if (isAuto) {
            heap.sample();
            limitBytes = Math.max(Options.MIN_MEMORY_BYTES, heap.capacityBytes - (long) (LEAST_LIVE_SHARE * heap.stateBytes()));
            long reserveBytes = limitBytes / 4;
            clients.resize(limitBytes - replicas.heldBytes(), reserveBytes, false);
            replicas.resize(limitBytes - clients.heldBytes(), reserveBytes, false);
        }
    }

    /**
     * Old garbage counts as state, and only a full collection removes all of it. Without the agent, the JVM would now run one to allocate
     * the requests that wait. Once that has shown that they do not fit, no other follows until the queues have been empty.
     */
    private synchronized void collectForWaiters() {
        isOverloaded &= waitingCount() > 0;
        if (isAuto && waitingCount() > 0 && !isOverloaded && Clock.nowMs() >= collectAtMs) {
            collectAtMs = Clock.nowMs() + COLLECTION_INTERVAL_MS;
            collections.collectLaterFor(this::admitsAll).thenAccept(outcome -> isOverloaded = outcome == ForcedCollections.Outcome.FULL);
        }
    }

    private boolean admitsAll() {
        followHeap();
        return waitingCount() == 0;
    }

    public long heldBytes() {
        return clients.heldBytes() + replicas.heldBytes();
    }

    public int waitingCount() {
        return clients.waitingCount() + replicas.waitingCount();
    }

    public boolean isAuto() {
        return isAuto;
    }

    /**
     * A pool that follows the free heap charges what a request occupies. A size that the user has named counts the request's own bytes,
     * so it admits as many requests as the same value of queued.max.request.bytes.
     */
    public long chargeBytes(int requestBytes) {
        return isAuto ? heap.footprintBytes(requestBytes) : requestBytes;
    }

    public long limitBytes() {
        return limitBytes;
    }

    public boolean isOn() {
        return limitBytes != 0;
    }

    /** Call it once a second. {@code log} gets each kind of warning, or null for one that has nothing new. */
    public void tick(Consumer<String> log) {
        heap.sample();
        followHeap();
        collectForWaiters();
        clients.tick();
        replicas.tick();
        log.accept(refusals.takeLogLine());
        log.accept(abandonedWaits.takeLogLine());
    }

    public List<String> rows() {
        List<String> rows = new ArrayList<>();
        clients.describe(rows);
        replicas.describe(rows);
        rows.add("limited shortened_reads=" + shortenedReads + " empty_reads=" + emptyReads
            + " failed_allocations=" + failedAllocations + " " + abandonedWaits + " " + refusals);
        if (heap.stateBytes() > 0) {
            rows.add("state bytes=" + heap.stateBytes() + " forced=" + collections.count() + " forced_ms=" + collections.totalMs());
        }
        return rows;
    }
}
