package weir.agent.broker.pool;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.LongSupplier;

/**
 * Grants leases on a number of bytes. It never blocks.
 *
 * <p><b>The sender that has waited longest goes first, unless its lease is late.</b> A sender keeps its place over all its attempts.
 * A lease is late when it may no longer have time to finish. Late leases follow all others, and the newest of them goes first.
 *
 * <p>Each use that waits has a reserve of at least one lease, which is granted even if the pool is full.
 * No use can therefore stop another, unless a large request has filled the heap itself.
 */
public final class Pool {
    static final int MAX_ROWS = 32;
    /**
     * By now, the sender of a late lease has left or has a long timeout, and only reading its connection shows which.
     * Such leases go first, one at a time, so that none waits for ever.
     */
    static final long OVERDUE_NS = TimeUnit.MINUTES.toNanos(1);
    /** No lease is late before this time, and a shorter wait is not the reason why a sender has given up. */
    static final long MIN_WAIT_NS = TimeUnit.MILLISECONDS.toNanos(250);
    /** After a failed allocation, a lease waits at most this long for the pool to drain. */
    static final long DRAIN_NS = TimeUnit.SECONDS.toNanos(10);
    private static final Use[] USES = Use.values();
    private static final Comparator<Lease> ORDER =
        Comparator.<Lease>comparingLong(lease -> lease.rank).thenComparingLong(lease -> lease.ticket);
    private final String name;
    private final LongSupplier clockNs;
    private final Consumer<String> onAbandoned;
    private final Room room;
    private final SenderPlaces places = new SenderPlaces();
    private final Set<Lease> held = new LinkedHashSet<>();
    /** Those of the held leases that were large when they were granted. */
    private final Set<Lease> large = new HashSet<>();
    private final List<Lease> waiting = new ArrayList<>();
    private final long[] bytesByUse = new long[USES.length];
    /** For each use, the longest time for which a lease has recently been held, and when that ended. */
    private final long[] longestHoldNs = new long[USES.length];
    private final long[] longestHoldAtNs = new long[USES.length];
    private long limitBytes = Long.MAX_VALUE;
    /** What the shares of the uses refer to. */
    private long reserveBytes = Long.MAX_VALUE;
    private boolean isFixed = true;
    private long heldBytes;
    private long allocatedBytes;
    private long peakBytes;
    private long waits;
    private long nextTicket;
    /** The overdue lease that has its turn, or null. */
    private Lease overdue;

    /** What a lease is for. Its reserve is one lease, or a share of the reserves if that is more. */
    public enum Use {
        /** A large request of a client. */
        LARGE_REQUEST(true, 0),
        /** A Produce request of up to the default maximum size. */
        SMALL_PRODUCE(true, 0.25),
        /** Any other request of a client, of up to that size. */
        SMALL_REQUEST(true, 0.0625),
        /** A Fetch request of up to that size, from a follower or a consumer. */
        SMALL_FETCH(false, 0.25),
        /** A request of the APIs between brokers and controllers, of up to that size. */
        SMALL_CONTROL(false, 0.0625),
        /** A large request of the kinds that controllers and followers send, or the large response of a replica fetcher. */
        REPLICATION(false, 0),
        /** The least that a remote read needs if its first batch is large. */
        LARGE_READ(false, 0),
        /** The least that any other remote read needs. */
        SMALL_READ(false, 0.25),
        /** A large batch that a search by timestamp reads from the store. */
        SEARCH(false, 0),
        /** Bytes that their holder can do without. They are taken only if they are free. */
        SPARE(false, 0);

        /** As with queued.max.request.bytes, an upload that is no larger than a fixed pool needs only one free byte. */
        final boolean isUpload;
        final double share;

        Use(boolean isUpload, double share) {
            this.isUpload = isUpload;
            this.share = share;
        }
    }

    /** The pool calls these methods under its lock, so they must not block. */
    public interface Holder {
        String sender();

        /** All attempts of one sender have equal keys. It is null while the sender is unknown. */
        Object key();

        /** After this time, the sender gives up an attempt. */
        default long timeoutNs() {
            return Long.MAX_VALUE;
        }

        /** Whether the lease needs so much of the heap that it must wait until the heap has room. */
        default boolean isLarge() {
            return false;
        }

        /** A lease that had to wait has been granted. */
        void wake();
    }

    /** The heap in which the leases are allocated. The pool calls these methods under its lock too. */
    public interface Room {
        /** The heap that is free for certain. */
        long freeBytes();

        /** The heap that is free if Kafka's own state has only grown by garbage. */
        long mostFreeBytes();

        /** Leases have been allocated, or with a negative number, returned. */
        void addWork(long bytes);
    }

    /** {@code onAbandoned} gets the description of each abandoned wait, under the pool's lock. */
    Pool(String name, LongSupplier clockNs, Room room, Consumer<String> onAbandoned) {
        this.name = name;
        this.clockNs = clockNs;
        this.room = room;
        this.onAbandoned = onAbandoned;
    }

    void resize(long bytes) {
        resize(bytes, bytes, true);
    }

    /**
     * A pool that follows the heap has nothing beyond its limit. It grants all leases at once while all of them fit, as the JVM would
     * without the agent. While they do not, it leaves its reserves free, so that an overload does not keep the heap full.
     */
    synchronized void resize(long bytes, long newReserveBytes, boolean isFixedSize) {
        limitBytes = bytes;
        reserveBytes = newReserveBytes;
        isFixed = isFixedSize;
        admit(null);
    }

    synchronized void resetPeak() {
        peakBytes = heldBytes;
    }

    /** Applies the passing of time. */
    synchronized void tick() {
        long nowNs = clockNs.getAsLong();
        for (Lease lease : waiting) {
            if (places.disproveTimeout(lease.holder.key(), lease.ticket, lease.waitedNs(nowNs))) {
                lease.abandonedAfterNs = Long.MAX_VALUE;
            }
            // A connection that is not read does not show that it has been closed.
            if (lease.waitedNs(nowNs) > lease.holder.timeoutNs()) {
                lease.reportAbandoned(nowNs);
            }
        }
        admit(null);
    }

    /** The lease is granted at once, or it waits in its sender's place. */
    synchronized Lease request(Holder holder, Use use, long bytes) {
        Lease lease = enqueue(new Lease(holder, use, bytes));
        waits += lease.isGranted ? 0 : 1;
        return lease;
    }

    /** Grants these bytes if they are free, and otherwise half of what is free. Nothing is free while a lease waits. */
    public synchronized Lease takeSpare(Holder holder, long bytes) {
        long freeBytes = waiting.isEmpty() ? Math.max(0, limitBytes - heldBytes) : 0;
        return charge(holder, Use.SPARE, bytes <= freeBytes ? bytes : freeBytes / 2);
    }

    /** Grants a lease regardless of the limit, for bytes that are already allocated or must not wait. */
    public synchronized Lease charge(Holder holder, Use use, long bytes) {
        Lease lease = new Lease(holder, use, bytes);
        grant(lease, lease.sinceNs);
        return lease;
    }

    synchronized long heldBytes() {
        return heldBytes;
    }

    synchronized int waitingCount() {
        return waiting.size();
    }

    synchronized void describe(List<String> rows) {
        rows.add("pool bytes=" + heldBytes + " peak=" + peakBytes + " waiting=" + waiting.size() + " waits=" + waits + " name=" + name);
        held.stream().filter(lease -> lease.bytes > 0).sorted(Comparator.comparingLong(lease -> -lease.bytes)).limit(MAX_ROWS)
            .forEach(lease -> rows.add("held " + lease));
        waiting.stream().limit(MAX_ROWS).forEach(lease -> rows.add("waiting " + lease));
    }

    private Lease enqueue(Lease lease) {
        Object key = lease.holder.key();
        lease.place = Math.min(lease.place, places.placeOf(key));
        lease.abandonedAfterNs = places.abandonedAfterNs(key, lease.sinceNs);
        waiting.add(lease);
        admit(lease);
        if (!lease.isGranted) {
            places.keep(key, lease.place);
        }
        places.recordAttempt(key, lease.ticket);
        return lease;
    }

    /** The holder of {@code requested} is the caller, and needs no waking. */
    private void admit(Lease requested) {
        if (waiting.isEmpty()) {
            return;
        }
        long nowNs = clockNs.getAsLong();
        sort(nowNs);
        long marginBytes = isFixed || waiting.stream().mapToLong(it -> it.bytes).sum() <= limitBytes - heldBytes ? 0 : reserveBytes;
        Set<Use> blocked = EnumSet.noneOf(Use.class);
        for (Iterator<Lease> queue = waiting.iterator(); queue.hasNext();) {
            Lease lease = queue.next();
            boolean fits = blocked.isEmpty() && fitsPool(lease, marginBytes) || !blocked.contains(lease.use) && fitsReserve(lease);
            if (fits && fitsHeap(lease, nowNs)) {
                grant(lease, nowNs);
                queue.remove();
                if (lease != requested) {
                    lease.holder.wake();
                }
            } else {
                blocked.add(lease.use);
            }
        }
    }

    private void sort(long nowNs) {
        Lease oldestLate = null;
        for (Lease lease : waiting) {
            boolean isLate = !lease.continues && lease.waitedNs(nowNs) > maxWaitNs(lease);
            lease.rank = lease.continues ? -1 : isLate ? Long.MAX_VALUE - lease.ticket : lease.place;
            if (isLate && fitsHeap(lease, nowNs) && (oldestLate == null || lease.ticket < oldestLate.ticket)) {
                oldestLate = lease;
            }
        }
        if (overdue != null && !overdue.isGranted && !fitsHeap(overdue, nowNs)) {
            overdue = null;
        }
        if (overdue == null && oldestLate != null && oldestLate.waitedNs(nowNs) >= OVERDUE_NS) {
            overdue = oldestLate;
        }
        if (overdue != null) {
            overdue.rank = Long.MIN_VALUE;
        }
        waiting.sort(ORDER);
    }

    /**
     * A lease needs twice the longest recent transfer, and a tenth of its timeout for the response. It may always wait for an eighth of
     * that timeout, because the slow transfer may be another sender's. A sender that has given up has shown its real timeout,
     * so its next leases are late after a third of the time that it waited then.
     */
    private long maxWaitNs(Lease lease) {
        long timeoutNs = lease.holder.timeoutNs();
        long statedNs = Math.max(timeoutNs / 8, timeoutNs - timeoutNs / 10 - 2 * longestHoldNs[lease.use.ordinal()]);
        return Math.max(MIN_WAIT_NS, Math.min(statedNs, lease.abandonedAfterNs / 3));
    }

    private void recordHold(Use use, long holdNs, long nowNs) {
        if (holdNs >= longestHoldNs[use.ordinal()] || nowNs - longestHoldAtNs[use.ordinal()] >= OVERDUE_NS) {
            longestHoldNs[use.ordinal()] = holdNs;
            longestHoldAtNs[use.ordinal()] = nowNs;
        }
    }

    private boolean fitsPool(Lease lease, long marginBytes) {
        return (lease.use.isUpload && isFixed && lease.bytes <= limitBytes ? 1 : lease.bytes) <= limitBytes - marginBytes - heldBytes;
    }

    private boolean fitsReserve(Lease lease) {
        long usedBytes = bytesByUse[lease.use.ordinal()];
        return usedBytes == 0 || usedBytes + lease.bytes <= reserveBytes * lease.use.share;
    }

    private boolean fitsHeap(Lease lease, long nowNs) {
        boolean hasDrained = heldBytes <= lease.drainedBytes || lease.waitedNs(nowNs) >= DRAIN_NS;
        return limitBytes == Long.MAX_VALUE || hasDrained && lease.bytes + heldBytes - allocatedBytes <= roomBytes(lease);
    }

    /** Only a large request may be delayed for Kafka's own state. Any other waits only while a large one has taken the rest of the heap. */
    private long roomBytes(Lease lease) {
        return lease.holder.isLarge() ? room.freeBytes() : large.isEmpty() ? Long.MAX_VALUE : room.mostFreeBytes();
    }

    private void grant(Lease lease, long nowNs) {
        held.add(lease);
        if (lease.holder.isLarge()) {
            large.add(lease);
        }
        count(lease.use, lease.bytes);
        lease.grantedNs = nowNs;
        lease.isGranted = true;
    }

    private void count(Use use, long bytes) {
        bytesByUse[use.ordinal()] += bytes;
        heldBytes += bytes;
        peakBytes = Math.max(peakBytes, heldBytes);
    }

    /** One attempt's claim on bytes of this pool. Any of the methods that end it may be called repeatedly. */
    public final class Lease {
        private final Use use;
        private final Holder holder;
        private final long requestedBytes;
        private final long ticket = nextTicket++;
        private final long sinceNs = clockNs.getAsLong();
        /** The ticket of its sender's first attempt. */
        private long place = ticket;
        private long abandonedAfterNs;
        private long rank;
        private long grantedNs;
        /** Its transfer has been admitted before, so it goes before all that have not begun. */
        private boolean continues;
        /** It waits until the pool holds at most this much. */
        private long drainedBytes = Long.MAX_VALUE;
        private boolean isReported;
        /** The heap that its buffer occupies, or 0 until that is allocated. */
        private long footprintBytes;
        private volatile long bytes;
        private volatile boolean isGranted;

        private Lease(Holder holder, Use use, long bytes) {
            this.holder = holder;
            this.use = use;
            this.bytes = bytes;
            requestedBytes = bytes;
        }

        public boolean isGranted() {
            return isGranted;
        }

        public long bytes() {
            return bytes;
        }

        /** The holder has allocated all bytes of the lease, which no longer shrinks. They occupy {@code heapBytes}. */
        public void markAllocated(long heapBytes) {
            synchronized (Pool.this) {
                if (footprintBytes == 0 && held.contains(this)) {
                    footprintBytes = heapBytes;
                    allocatedBytes += bytes;
                    room.addWork(heapBytes);
                }
            }
        }

        public void shrinkTo(long keptBytes) {
            synchronized (Pool.this) {
                if (isGranted && keptBytes < bytes) {
                    count(use, keptBytes - bytes);
                    bytes = keptBytes;
                }
                admit(null);
            }
        }

        /** Replaces this lease with one of the same size and place, whose wait begins now. */
        public Lease renew(Use newUse) {
            return renew(newUse, drainedBytes);
        }

        /** As {@link #renew}, after the heap had no place for the buffer. The new lease waits until the others hold a quarter less. */
        public Lease renewAfterFailure() {
            synchronized (Pool.this) {
                return renew(use, (heldBytes - bytes) * 3 / 4 - 1);
            }
        }

        private Lease renew(Use newUse, long newDrainedBytes) {
            synchronized (Pool.this) {
                Lease next = new Lease(holder, newUse, requestedBytes);
                next.drainedBytes = newDrainedBytes;
                next.place = place;
                next.continues = isGranted || continues;
                remove();
                return enqueue(next);
            }
        }

        /** Returns the bytes, or leaves the queue. The sender keeps its place. */
        public void release() {
            synchronized (Pool.this) {
                if (remove()) {
                    admit(null);
                }
            }
        }

        /** The sender has had its turn, so its next lease begins at the end of the queue. */
        public void endTurn() {
            synchronized (Pool.this) {
                places.forget(holder.key());
            }
        }

        /** The sender has given up. If the wait can be the reason, the sender keeps its place, and its next leases are late sooner. */
        public void abandon() {
            synchronized (Pool.this) {
                long nowNs = clockNs.getAsLong();
                if (!remove()) {
                    return;
                }
                if (waitedNs(nowNs) > MIN_WAIT_NS) {
                    places.recordAbandoned(holder.key(), waitedNs(nowNs), nowNs - sinceNs, nowNs);
                    reportAbandoned(nowNs);
                } else if (isGranted) {
                    endTurn();
                }
                admit(null);
            }
        }

        private boolean remove() {
            if (overdue == this) {
                overdue = null;
            }
            if (held.remove(this)) {
                large.remove(this);
                long nowNs = clockNs.getAsLong();
                recordHold(use, nowNs - grantedNs, nowNs);
                count(use, -bytes);
                if (footprintBytes > 0) {
                    allocatedBytes -= bytes;
                    room.addWork(-footprintBytes);
                }
                bytes = 0;
                return true;
            }
            return waiting.remove(this);
        }

        private long waitedNs(long nowNs) {
            return (isGranted ? grantedNs : nowNs) - sinceNs;
        }

        private void reportAbandoned(long nowNs) {
            if (!isReported) {
                isReported = true;
                long waitedMs = TimeUnit.NANOSECONDS.toMillis(waitedNs(nowNs));
                onAbandoned.accept("bytes=" + requestedBytes + " " + holder.sender() + " waited_ms=" + waitedMs);
            }
        }

        @Override
        public String toString() {
            return "bytes=" + bytes + " " + holder.sender();
        }
    }
}
