package weir.agent.broker.pool;

/** Counts one kind of event, and keeps the latest for a log line. */
public final class Warning {
    private static final int INTERVAL_TICKS = 10;
    private final String text;
    private final String counter;
    private long count;
    private String unlogged;
    private int quietTicks;

    Warning(String text, String counter) {
        this.text = text;
        this.counter = counter;
    }

    public synchronized void record(String details) {
        count++;
        unlogged = details;
    }

    /** Call it once a second. Returns null if there is nothing new, or if the last line is too recent. */
    synchronized String takeLogLine() {
        quietTicks = Math.max(0, quietTicks - 1);
        if (unlogged == null || quietTicks > 0) {
            return null;
        }
        String line = text + ": " + unlogged + " " + this;
        unlogged = null;
        quietTicks = INTERVAL_TICKS;
        return line;
    }

    @Override
    public synchronized String toString() {
        return counter + "=" + count;
    }
}
