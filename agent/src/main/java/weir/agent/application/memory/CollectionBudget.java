package weir.agent.application.memory;

/** Keeps forced collections below 2 % of the JVM's uptime. The first is always allowed, because its cost is unknown until it has run. */
final class CollectionBudget {
    /** The rest of the 2 % is for a collection that takes longer than the one before it. */
    private static final int TIME_PER_COLLECTION = 60;
    /** A long calm pays for no more collections in a row. A sliding window needs three, and the later ones can take twice as long. */
    private static final int MAX_SAVED_COLLECTIONS = 6;

    /** The time up to which the collections so far are paid. */
    private long paidUntilMs;
    private long lastDurationMs;
    private long totalMs;
    private long count;

    CollectionBudget(long startupMs) {
        paidUntilMs = startupMs;
    }

    boolean affords(int collections, long nowMs) {
        return nowMs - paidUntilMs >= collections * lastDurationMs * TIME_PER_COLLECTION;
    }

    void spend(long durationMs, long nowMs) {
        lastDurationMs = Math.max(1, durationMs);
        long costMs = lastDurationMs * TIME_PER_COLLECTION;
        paidUntilMs = Math.max(paidUntilMs, nowMs - MAX_SAVED_COLLECTIONS * costMs) + costMs;
        totalMs += durationMs;
        count++;
    }

    long totalMs() {
        return totalMs;
    }

    long count() {
        return count;
    }
}
