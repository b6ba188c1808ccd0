package weir.agent.core;

/** The time that the agent passes to its pure policies. */
public final class Clock {
    private Clock() {}

    /** It never goes back, and its origin is arbitrary. */
    public static long nowMs() {
        return System.nanoTime() / 1_000_000;
    }
}
