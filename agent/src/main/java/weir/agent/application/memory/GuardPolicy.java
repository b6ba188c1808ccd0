package weir.agent.application.memory;

import java.util.function.LongSupplier;

/**
 * Decides how many bytes of records the consumers may deliver, and when to force a collection. It is pure, and not thread-safe.
 *
 * <p>The <i>floor</i> is the part of the heap that deliveries do not explain, such as a cache. The <i>ceiling</i> lies in the headroom
 * above it. Two estimates of the live heap grow with each delivered byte:
 *
 * <ul>
 *   <li>The <i>suspected</i> size follows every collection, so it includes old garbage. At the ceiling, it only forces a collection.
 *   <li>The <i>likely</i> size follows full collections. At the ceiling, it starts a <i>hold</i>, in which deliveries replace only what
 *       the application frees.
 * </ul>
 *
 * <p>A stalled application looks like one that needs more records before it frees any. So the ceiling rises while nothing is freed, and
 * stays there for the next time. It depends on the longest such wait and not on their sum, so repeated stalls do not exhaust the heap.
 */
final class GuardPolicy {
    /** The ceiling's share of the headroom after a wait of so many seconds. */
    private static final int[] WAIT_SECONDS = {0, 5, 30, 600};
    private static final double[] CEILINGS = {0.86, 0.90, 0.92, 0.95};
    /** After a false suspicion, the next comes no earlier than this, so that the collector can usually remove the garbage by itself. */
    private static final double LATE_SUSPICION = 0.90;
    /** Records explain a growth of the heap between these multiples of their size. */
    private static final double MIN_GROWTH = 1 / 16.0;
    private static final double MAX_GROWTH = 32;
    /** A higher multiple must repeat itself, because the application may have loaded a cache between two polls. */
    private static final double USUAL_GROWTH = 4;
    /** Shares of the headroom. Fetches below the first, beside records of the second, stay below the usual growth. */
    private static final double CLEAR_GROWTH = 1 / 5.0;
    private static final double CLEAR_DELIVERY = 1 / 12.0;
    /** An application that does not poll for longer is not waiting for records. */
    private static final long MAX_POLL_GAP_MS = 1000;
    private static final long FORGET_MS = 600_000;
    private static final long MIN_POLL_BYTES = 1 << 20;

    /** How a size of the heap was measured. */
    enum Collection { PARTIAL, FULL, FORCED }

    private final CollectionBudget budget;
    private final boolean isConcurrent;
    private long capacityBytes;
    private long floorBytes;
    /** What was delivered before the first collection. It is part of the floor if the application keeps records. */
    private long earlyBytes = -1;
    /** After the last collection, and after the last full one. */
    private final Estimate suspected = new Estimate();
    private final Estimate likely = new Estimate();
    /** The size up to which the heap's growth has been attributed to the records or to the floor. */
    private final Estimate explained = new Estimate();
    /** The heap's growth for each delivered byte, at the last attribution. */
    private double lastGrowth;
    private boolean wasConfirmed;
    private boolean isMeasuringFloor;
    private boolean isCollecting;
    private boolean isCollectionDue;
    private boolean isHolding;
    private boolean isHoldMeasured;
    /** The largest size after a full collection since the application last freed memory. */
    private long peakBytes;
    private long waitMs;
    private long longestWaitMs;
    private long heldMs;
    private long lastHeldMs;
    private long grantedMs;

    /**
     * A concurrent collector reports a growth too late, so its suspected size always includes the records since its last cycle. Its sizes
     * also include what was allocated during the cycle, so a cycle before the first record measures the floor. That one pauses nothing.
     */
    GuardPolicy(CollectionBudget budget, long capacityBytes, long usedBytes, boolean isConcurrent) {
        this.budget = budget;
        this.isConcurrent = isConcurrent;
        isMeasuringFloor = isConcurrent && usedBytes > capacityBytes / 4;
        isCollectionDue = isMeasuringFloor;
        isCollecting = isMeasuringFloor;
        this.capacityBytes = capacityBytes;
        floorBytes = usedBytes;
        suspected.restart(usedBytes);
        likely.restart(usedBytes);
        explained.restart(usedBytes);
    }

    /** The bytes that one poll may deliver, or 0. After it, the caller asks {@link #takeCollection}. */
    long grantBytes(LongSupplier usedBytes, long nowMs) {
        countWait(nowMs);
        long ceilingBytes = ceilingBytes();
        long releaseBytes = ceilingBytes - marginBytes();
        // An application that has been held may keep records again at any moment, however little the heap has grown of late.
        double growth = Math.max(isConcurrent || longestWaitMs > 0 ? 1 : 0, Math.max(suspected.growth, likely.growth));
        long suspectedBytes = suspected.bytes(growth);
        if (suspectedBytes >= releaseBytes) {
            suspectedBytes = Math.min(suspectedBytes, usedBytes.getAsLong());
        }
        long likelyBytes = Math.min(likely.bytes(likely.growth), suspectedBytes);
        if (!isCollecting) {
            isHolding &= likelyBytes >= releaseBytes;
            isHoldMeasured &= isHolding;
            // Only a collection at the very moment of a suspicion can refute it. So a hold that began without one saves up for the next.
            int collections = isHolding && !isHoldMeasured ? 2 : 1;
            isCollectionDue = (isHolding || suspectedBytes >= suspicionBytes()) && budget.affords(collections, nowMs);
            isCollecting = isCollectionDue;
        }
        if (isCollecting) {
            return 0;
        }
        isHolding |= likelyBytes >= ceilingBytes;
        long bytes = untilReached(ceilingBytes - likelyBytes, likely.growth);
        if (!isHolding && budget.affords(1, nowMs)) {
            bytes = Math.min(bytes, untilReached(suspicionBytes() - suspectedBytes, growth));
        }
        return Math.min(bytes, Math.max(MIN_POLL_BYTES, headroomBytes() / 6));
    }

    /** True once for each collection to force. Nothing is granted until {@link #endCollection}. */
    boolean takeCollection() {
        boolean isDue = isCollectionDue;
        isCollectionDue = false;
        return isDue;
    }

    void endCollection(long durationMs, long nowMs) {
        if (!isMeasuringFloor) {
            budget.spend(durationMs, nowMs);
        }
        isMeasuringFloor = false;
        isCollecting = false;
    }

    void delivered(long bytes) {
        suspected.deliveredBytes += bytes;
        likely.deliveredBytes += bytes;
        explained.deliveredBytes += bytes;
    }

    void collected(Collection kind, long liveBytes, long newCapacityBytes, long nowMs) {
        capacityBytes = newCapacityBytes;
        if (isHolding) {
            explained.restart(liveBytes);
        } else {
            explain(liveBytes);
        }
        earlyBytes = earlyBytes < 0 ? suspected.deliveredBytes : liveBytes < floorBytes ? 0 : earlyBytes;
        floorBytes = Math.min(floorBytes, liveBytes);
        if (kind == Collection.PARTIAL && isConcurrent && !isHolding && staysFull(liveBytes)) {
            isCollectionDue = true;
            isCollecting = true;
        }
        suspected.restart(liveBytes);
        if (kind == Collection.FORCED && !isHolding) {
            checkSuspicion(liveBytes);
        }
        if (kind != Collection.PARTIAL) {
            likely.restart(liveBytes);
            if (!isHolding && liveBytes >= ceilingBytes() - marginBytes()) {
                isHolding = true;
                isHoldMeasured = true;
                confirm();
            }
            // The fetches come and go. If they counted as freed, the ceiling would never pass a window that ends just above it.
            boolean hasFreed = liveBytes < peakBytes - 2 * marginBytes();
            waitMs = hasFreed ? 0 : waitMs;
            peakBytes = hasFreed ? liveBytes : Math.max(peakBytes, liveBytes);
        }
        if (nowMs - lastHeldMs > FORGET_MS && isExplainedByFetches(liveBytes)) {
            waitMs = 0;
            longestWaitMs = 0;
        }
    }

    boolean isHolding() {
        return isHolding;
    }

    boolean isCollecting() {
        return isCollecting;
    }

    long heldMs() {
        return heldMs;
    }

    long liveBytes() {
        return suspected.measuredBytes;
    }

    long capacityBytes() {
        return capacityBytes;
    }

    /** What the heap probably has free. The fetches shrink with it, because those in flight still arrive during a hold. */
    long freeBytes() {
        return capacityBytes - suspected.bytes(Math.max(suspected.growth, likely.growth));
    }

    private long headroomBytes() {
        return Math.max(0, capacityBytes - floorBytes);
    }

    /** It is at least a sixteenth of the heap above the floor, because collectors do not measure more exactly. ZGC needs twice that. */
    long ceilingBytes() {
        int next = 1;
        while (next < WAIT_SECONDS.length - 1 && WAIT_SECONDS[next] * 1000L < longestWaitMs) {
            next++;
        }
        double progress = Math.min(1, (longestWaitMs / 1000.0 - WAIT_SECONDS[next - 1]) / (WAIT_SECONDS[next] - WAIT_SECONDS[next - 1]));
        double share = CEILINGS[next - 1] + progress * (CEILINGS[next] - CEILINGS[next - 1]);
        return floorBytes + Math.max(capacityBytes / (isConcurrent ? 8 : 16), (long) (share * headroomBytes()));
    }

    private long suspicionBytes() {
        boolean wasFalse = budget.count() > 0 && likely.growth == 0;
        return Math.max(ceilingBytes(), wasFalse ? floorBytes + (long) (LATE_SUSPICION * headroomBytes()) : 0);
    }

    private long marginBytes() {
        return headroomBytes() / 24;
    }

    /** {@link Limit#forFetches} has the same bound. */
    private boolean isExplainedByFetches(long liveBytes) {
        return liveBytes - floorBytes < headroomBytes() / 3;
    }

    /**
     * A concurrent collector has no full collection that would start a hold before the heap runs out. So two cycles in a row that end at
     * the ceiling force one, even beyond the budget. They start no hold themselves, because minor cycles leave the old garbage. Just above
     * a large cache, the size can be only what the application has allocated during them.
     */
    private boolean staysFull(long liveBytes) {
        return Math.min(suspected.measuredBytes, liveBytes) >= Math.max(ceilingBytes(), floorBytes + capacityBytes / 4);
    }

    private void countWait(long nowMs) {
        if (isHolding) {
            long elapsedMs = Math.min(nowMs - grantedMs, MAX_POLL_GAP_MS);
            heldMs += elapsedMs;
            waitMs += elapsedMs;
            longestWaitMs = Math.max(longestWaitMs, waitMs);
            lastHeldMs = nowMs;
        }
        grantedMs = nowMs;
    }

    /**
     * Attributes the heap's growth to the delivered records, or else to the floor. G1 can collect after every few records. The fetches
     * in flight would then look like a cache, so it waits until the growth or the records outweigh them.
     */
    private void explain(long liveBytes) {
        long grownBytes = Math.max(0, liveBytes - explained.measuredBytes);
        long deliveredBytes = explained.deliveredBytes;
        if (grownBytes > 0 && grownBytes < CLEAR_GROWTH * headroomBytes() && deliveredBytes < CLEAR_DELIVERY * headroomBytes()) {
            return;
        }
        explained.restart(liveBytes);
        double growth = (double) grownBytes / Math.max(1, deliveredBytes);
        if (growth < MIN_GROWTH || growth > Math.min(MAX_GROWTH, Math.max(USUAL_GROWTH, 2 * lastGrowth))) {
            floorBytes += grownBytes;
        }
        if (deliveredBytes > 0) {
            // Few records say little, and a collection that has removed old garbage hides the growth.
            lastGrowth = Math.min(MAX_GROWTH, (double) grownBytes / Math.max(capacityBytes / 128, deliveredBytes));
            suspected.growth = Math.max(lastGrowth, suspected.growth * Math.pow(0.5, 2.0 * deliveredBytes / capacityBytes));
        }
    }

    /**
     * A suspicion is true if at least half of what was delivered since the last full collection is still live. A full window or a batch
     * that has ended keeps less. One false suspicion does not end a true one, because a flush may have just preceded the collection.
     */
    private void checkSuspicion(long liveBytes) {
        long baseBytes = Math.max(floorBytes, likely.measuredBytes);
        // Fetches in flight can inflate the growth beyond what the heap could have held.
        double keptBytes = Math.max(likely.deliveredBytes, Math.min(likely.deliveredBytes * suspected.growth, capacityBytes - baseBytes));
        if (liveBytes - baseBytes >= keptBytes / 2 && !isExplainedByFetches(liveBytes)) {
            confirm();
        } else {
            likely.growth = wasConfirmed ? likely.growth : 0;
            wasConfirmed = false;
        }
    }

    /** The application keeps records. It assumes the highest growth so far, because a worker that hides some of it may stop. */
    private void confirm() {
        likely.growth = Math.max(likely.growth, Math.max(1, suspected.growth));
        wasConfirmed = true;
        floorBytes = Math.max(0, floorBytes - Math.min(earlyBytes, headroomBytes() / 2));
        earlyBytes = 0;
    }

    /** The bytes of records with which the heap grows by {@code freeBytes}. */
    private static long untilReached(long freeBytes, double growth) {
        return freeBytes <= 0 ? 0 : (long) Math.ceil(freeBytes / growth);
    }

    /** A measured size of the heap, and what has been delivered since. */
    private static final class Estimate {
        long measuredBytes;
        long deliveredBytes;
        /** The bytes by which the heap grows for each delivered byte. */
        double growth;

        void restart(long liveBytes) {
            measuredBytes = liveBytes;
            deliveredBytes = 0;
        }

        long bytes(double assumedGrowth) {
            return measuredBytes + (long) (assumedGrowth * deliveredBytes);
        }
    }
}
