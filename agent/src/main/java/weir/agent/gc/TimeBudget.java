package weir.agent.gc;

/** Limits forced collections to a share of the time, apart from a burst for which earlier time has paid. Time is an argument. */
public final class TimeBudget {
    private final int timePerCollection;
    private final long maxSavedMs;
    private long maxDebtMs = Long.MAX_VALUE / 2;
    /** The time up to which the collections so far are paid. */
    private long paidUntilMs;

    /** Collections may take one part in {@code timePerCollection}, and {@code burstMs} at once. That burst is available from the start. */
    public TimeBudget(int timePerCollection, long burstMs, long nowMs) {
        this.timePerCollection = timePerCollection;
        maxSavedMs = burstMs * timePerCollection;
        paidUntilMs = nowMs - maxSavedMs;
    }

    /** However long the collections so far have taken, another is allowed after this pause. */
    public TimeBudget withLongestPause(long pauseMs) {
        maxDebtMs = pauseMs;
        return this;
    }

    /** A collection's cost is unknown until it has run, so any credit allows one, and later ones wait until its debt is paid. */
    public boolean allows(long nowMs) {
        return paidUntilMs < nowMs;
    }

    public void spend(long startMs, long endMs) {
        paidUntilMs = Math.max(paidUntilMs, startMs - maxSavedMs) + (endMs - startMs) * timePerCollection;
        paidUntilMs = Math.min(paidUntilMs, endMs + maxDebtMs);
    }
}
