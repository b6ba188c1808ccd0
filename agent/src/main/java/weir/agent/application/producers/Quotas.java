package weir.agent.application.producers;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;

/**
 * Divides the producers' part of the limit. It is pure, and not thread-safe.
 *
 * <p>A producer may use what the others do not claim. One that is short claims an even part, and the others shrink to theirs as their
 * batches are acknowledged. An eighth is always divided, so a producer whose broker has stopped does not stop the others.
 */
final class Quotas {
    static final long UNLIMITED = Long.MAX_VALUE;
    /** A producer counts as short for this long, so that it keeps its claim between two waits. */
    private static final long SHORT_MS = 2000;
    /** Kafka keeps a future and a callback for each record until it is acknowledged. They can be several times its size in the batch. */
    private static final int RECORD_OBJECT_BYTES = 160;

    private List<Quota> quotas = new ArrayList<>();
    private long usedBytes;
    private long cachedBytes;
    private long shortUntilMs = Long.MIN_VALUE;

    Quota open() {
        Quota quota = new Quota();
        quotas.add(quota);
        return quota;
    }

    /** Forgets the producers that have been closed or collected. */
    void retain(Collection<Quota> open) {
        quotas = new ArrayList<>(open);
        usedBytes = quotas.stream().mapToLong(Quota::usedBytes).sum();
        cachedBytes = quotas.stream().mapToLong(quota -> quota.cachedBytes).sum();
    }

    /** Buffers that have returned take their share of the records' objects with them. */
    void count(Quota quota, long newBufferBytes, long newCachedBytes) {
        usedBytes -= quota.usedBytes();
        if (newBufferBytes < quota.bufferBytes) {
            quota.objectBytes = (long) ((double) quota.objectBytes * newBufferBytes / quota.bufferBytes);
        }
        quota.bufferBytes = newBufferBytes;
        usedBytes += quota.usedBytes();
        cachedBytes += newCachedBytes - quota.cachedBytes;
        quota.cachedBytes = newCachedBytes;
    }

    /** Their batch may have been acknowledged meanwhile. */
    void addRecords(Quota quota, int records) {
        long bytes = quota.bufferBytes == 0 ? 0 : (long) records * RECORD_OBJECT_BYTES;
        quota.objectBytes += bytes;
        usedBytes += bytes;
    }

    /** The size that the producer's pool must have now, or {@link #UNLIMITED}. It always holds the largest batch that is wanted. */
    long capacityBytes(Quota quota, long wantedBytes, boolean hasWaiters, long limitBytes, long nowMs) {
        quota.largestBytes = hasWaiters ? Math.max(quota.largestBytes, wantedBytes) : wantedBytes;
        if (!hasWaiters && (wantedBytes == 0 || !isShort(nowMs) && usedBytes + wantedBytes <= limitBytes)) {
            return UNLIMITED;
        }
        int active = 1;
        for (Quota other : quotas) {
            active += other != quota && (other.bufferBytes > 0 || nowMs < other.shortUntilMs) ? 1 : 0;
        }
        long freeBytes = limitBytes;
        for (Quota other : quotas) {
            freeBytes -= other == quota ? 0 : Math.max(other.usedBytes(), nowMs < other.shortUntilMs ? limitBytes / active : 0);
        }
        long bytes = Math.max(quota.largestBytes, Math.max(freeBytes, limitBytes / 8 / active) - quota.objectBytes);
        return hasWaiters || quota.bufferBytes + wantedBytes > bytes ? bytes : UNLIMITED;
    }

    /** The producer waits for the limit, and not for its own buffer.memory. */
    void markShort(Quota quota, long nowMs) {
        shortUntilMs = nowMs + SHORT_MS;
        quota.shortUntilMs = shortUntilMs;
    }

    long usedBytes() {
        return usedBytes;
    }

    long cachedBytes() {
        return cachedBytes;
    }

    /** It leaves the fetches less than the producers could need before the next one. */
    long demandBytes(long nowMs) {
        return isShort(nowMs) ? UNLIMITED : 2 * usedBytes;
    }

    private boolean isShort(long nowMs) {
        return nowMs < shortUntilMs;
    }

    /** One producer. */
    static final class Quota {
        /** Its batches, and what its waiting threads have gathered. */
        private long bufferBytes;
        /** The objects of the records in its full batches. */
        private long objectBytes;
        /** The buffers in its free list. */
        private long cachedBytes;
        private long largestBytes;
        private long shortUntilMs = Long.MIN_VALUE;

        private long usedBytes() {
            return bufferBytes + objectBytes;
        }
    }
}
