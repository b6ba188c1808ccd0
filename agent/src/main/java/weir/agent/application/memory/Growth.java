package weir.agent.application.memory;

/** Measures by how much the heap has grown between its last collections, for each byte that the consumers have delivered. It is pure. */
final class Growth {
    /** It applies until the first measurement. Parsed records can take about ten times their size. */
    private static final int MAX_FACTOR = 16;

    private long collectedBytes;
    private long passedBytes;
    private long lastPollBytes;
    /** The application may not have parsed the last poll before a collection yet. */
    private long unparsedBytes;
    /** Each collection halves these sums. */
    private double earlierGrownBytes;
    private double earlierPassedBytes;
    private double factor = MAX_FACTOR;

    Growth(long usedBytes) {
        collectedBytes = usedBytes;
    }

    void passed(long bytes) {
        passedBytes += bytes;
        lastPollBytes = bytes;
    }

    /** An application that also frees records hides how large they are. So once it {@code keepsRecords}, the factor never falls. */
    void collected(long bytes, boolean keepsRecords) {
        earlierGrownBytes = earlierGrownBytes / 2 + Math.max(0, bytes - collectedBytes);
        earlierPassedBytes = earlierPassedBytes / 2 + passedBytes;
        if (passedBytes > 0) {
            // Twice the measured growth leaves a reserve for records that grow more than the last ones.
            factor = Math.max(keepsRecords ? factor : 0, Math.min(MAX_FACTOR, 2 * earlierGrownBytes / earlierPassedBytes));
        }
        collectedBytes = bytes;
        unparsedBytes = Math.min(passedBytes, lastPollBytes);
        passedBytes = 0;
    }

    /** The heap after the last collection. */
    long collectedBytes() {
        return collectedBytes;
    }

    /** The used heap without what has been garbage so far. */
    long keptBytes(long usedBytes) {
        return Math.min(usedBytes, collectedBytes + (long) (factor * (unparsedBytes + passedBytes)));
    }

    /** The bytes of records that fit in {@code freeBytes}. */
    long recordBytes(long freeBytes) {
        return (long) (freeBytes / Math.max(1, factor));
    }
}
