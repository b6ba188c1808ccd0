package weir.agent.application.memory;

/** Measures by how much the heap has grown between its last collections, for each byte that has passed through the clients. It is pure. */
final class Growth {
    /** It applies until the first collection. Parsed records can take about ten times their size. */
    static final int MAX_FACTOR = 16;

    private long collectedBytes;
    private long passedBytes;
    /** Each collection halves these sums. */
    private double earlierGrownBytes;
    private double earlierPassedBytes;
    private double factor = MAX_FACTOR;

    Growth(long usedBytes) {
        collectedBytes = usedBytes;
    }

    void passed(long bytes) {
        passedBytes += bytes;
    }

    void collected(long bytes) {
        earlierGrownBytes = earlierGrownBytes / 2 + Math.max(0, bytes - collectedBytes);
        earlierPassedBytes = earlierPassedBytes / 2 + passedBytes;
        // Twice the measured growth leaves a reserve for records that grow more than the last ones.
        factor = earlierPassedBytes < 1 ? MAX_FACTOR : Math.min(MAX_FACTOR, 2 * earlierGrownBytes / earlierPassedBytes);
        collectedBytes = bytes;
        passedBytes = 0;
    }

    /** The heap after the last collection. */
    long collectedBytes() {
        return collectedBytes;
    }

    /** The used heap without what has been garbage so far. */
    long keptBytes(long usedBytes) {
        return Math.min(usedBytes, collectedBytes + (long) (factor * passedBytes));
    }

    /** The bytes of records that fit in {@code freeBytes}. */
    long recordBytes(long freeBytes) {
        return (long) (freeBytes / Math.max(1, factor));
    }
}
