package weir.agent.application.memory;

import weir.agent.gc.TimeBudget;

/**
 * The guard's rule: the consumers are held while the heap seems full, until a collection shows that it is not, or the time is up.
 * It is pure, and not thread-safe.
 */
final class HoldPolicy {
    private static final double FULL = 0.88;
    /** After a hold has timed out, the guard is off until a collection finds less than this. */
    private static final double DRAINED = 0.8;
    /** The last poll before a hold may take this much beyond {@link #FULL}. */
    private static final double MARGIN = 0.04;
    /** Forced collections take one part in so many of the time. */
    private static final int TIME_PER_COLLECTION = 30;

    private enum State { OPEN, HOLDING, GIVEN_UP }

    private final TimeBudget budget = new TimeBudget(TIME_PER_COLLECTION, 0, Long.MIN_VALUE);
    private final Growth growth;
    private final long maxHoldMs;
    private State state = State.OPEN;
    private long capacityBytes;
    private long ownBytes;
    private long collections;
    private long collectionMs;
    private long holdStartMs;
    private long earlierHeldMs;

    HoldPolicy(long capacityBytes, long usedBytes, long maxHoldMs) {
        this.capacityBytes = capacityBytes;
        this.maxHoldMs = maxHoldMs;
        growth = new Growth(usedBytes);
        ownBytes = usedBytes;
    }

    /** Only a full collection tells kept records from garbage. */
    boolean wantsCollection(long usedBytes, long nowMs) {
        return seemsFull(usedBytes) && budget.allows(nowMs);
    }

    /** Pays for a forced collection. */
    void forced(long startMs, long endMs) {
        long durationMs = Math.max(1, endMs - startMs);
        budget.spend(startMs, startMs + durationMs);
        collectionMs += durationMs;
        collections++;
    }

    /** The result of any collection. {@code fetchedBytes} of it are fetches and polls. */
    void collected(long liveBytes, long fetchedBytes, long newCapacityBytes) {
        capacityBytes = newCapacityBytes;
        ownBytes = liveBytes - fetchedBytes;
        growth.collected(liveBytes, isHolding() || earlierHeldMs > 0);
        state = hasGivenUp() && liveBytes < DRAINED * capacityBytes ? State.OPEN : state;
    }

    /** Starts or ends a hold. Returns the bytes that one poll may deliver, which is 0 only in a hold. */
    long grantBytes(long usedBytes, long nowMs) {
        if (hasGivenUp()) {
            return Long.MAX_VALUE;
        }
        enter(seemsFull(usedBytes) ? State.HOLDING : State.OPEN, nowMs);
        return isHolding() ? 0 : growth.recordBytes(thresholdBytes() + (long) (MARGIN * capacityBytes) - growth.keptBytes(usedBytes));
    }

    /** Fetches in flight still arrive during a hold, and a hold cannot free them. So they must fit below the threshold. */
    long fetchLimitBytes() {
        return hasGivenUp() ? Long.MAX_VALUE : FreeHeap.shareBytes(thresholdBytes(), ownBytes);
    }

    void delivered(long bytes) {
        growth.passed(bytes);
    }

    boolean hasTimedOut(long nowMs) {
        return isHolding() && nowMs - holdStartMs >= maxHoldMs;
    }

    void giveUp(long nowMs) {
        enter(State.GIVEN_UP, nowMs);
    }

    boolean isHolding() {
        return state == State.HOLDING;
    }

    long heldMs(long nowMs) {
        return earlierHeldMs + (isHolding() ? nowMs - holdStartMs : 0);
    }

    long collectionMs() {
        return collectionMs;
    }

    String heapText() {
        return (growth.collectedBytes() >> 20) + " of " + (capacityBytes >> 20) + " MiB after the last collection";
    }

    String row(long nowMs) {
        return "collected bytes=" + growth.collectedBytes() + " ceiling=" + thresholdBytes() + " holding=" + isHolding() + " held_ms="
            + heldMs(nowMs) + " forced=" + collections + " forced_ms=" + collectionMs + " given_up=" + hasGivenUp();
    }

    private boolean hasGivenUp() {
        return state == State.GIVEN_UP;
    }

    private long thresholdBytes() {
        return (long) (FULL * capacityBytes);
    }

    private boolean seemsFull(long usedBytes) {
        return !hasGivenUp() && growth.keptBytes(usedBytes) >= thresholdBytes();
    }

    private void enter(State next, long nowMs) {
        if (next != state) {
            earlierHeldMs = heldMs(nowMs);
            holdStartMs = nowMs;
            state = next;
        }
    }
}
