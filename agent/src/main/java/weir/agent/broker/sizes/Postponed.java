package weir.agent.broker.sizes;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** The partitions that the cleaner skips for now. Kafka does not mark them, so a detach ends this too. Time is an argument. */
final class Postponed {
    /** Only a collection shows that the heap has drained, so the cleaner also tries again after a pause, which doubles each time. */
    static final long FIRST_PAUSE_MS = 10_000;
    static final long MAX_PAUSE_MS = 600_000;
    private final Map<Object, Entry> entries = new ConcurrentHashMap<>();

    /** The partition is skipped until {@code drainedBytes} are free. */
    void add(Object partition, long drainedBytes, long nowMs) {
        // A partition that has not failed again for so long has been cleaned or deleted.
        entries.values().removeIf(entry -> nowMs - entry.sinceMs > 2 * MAX_PAUSE_MS);
        Entry earlier = entries.get(partition);
        long pauseMs = earlier == null ? FIRST_PAUSE_MS : Math.min(2 * earlier.pauseMs, MAX_PAUSE_MS);
        entries.put(partition, new Entry(drainedBytes, pauseMs, nowMs));
    }

    boolean skips(Object partition, long freeBytes, long nowMs) {
        Entry entry = entries.get(partition);
        return entry != null && freeBytes < entry.drainedBytes && nowMs - entry.sinceMs < entry.pauseMs;
    }

    private static final class Entry {
        final long drainedBytes;
        final long pauseMs;
        final long sinceMs;

        Entry(long drainedBytes, long pauseMs, long sinceMs) {
            this.drainedBytes = drainedBytes;
            this.pauseMs = pauseMs;
            this.sinceMs = sinceMs;
        }
    }
}
