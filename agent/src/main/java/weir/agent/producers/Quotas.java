package weir.agent.producers;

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
        usedBytes = quotas.stream().mapToLong(quota -> quota.usedBytes).sum();
        cachedBytes = quotas.stream().mapToLong(quota -> quota.cachedBytes).sum();
    }

    void count(Quota quota, long newUsedBytes, long newCachedBytes) {
        usedBytes += newUsedBytes - quota.usedBytes;
        cachedBytes += newCachedBytes - quota.cachedBytes;
        quota.usedBytes = newUsedBytes;
        quota.cachedBytes = newCachedBytes;
    }

    /** The size that the producer's pool must have now, or {@link #UNLIMITED}. It always holds the largest batch that is wanted. */
    long capacityBytes(Quota quota, long wantedBytes, boolean hasWaiters, long limitBytes, long nowMs) {
        quota.largestBytes = hasWaiters ? Math.max(quota.largestBytes, wantedBytes) : wantedBytes;
        if (!hasWaiters && (wantedBytes == 0 || !isShort(nowMs) && usedBytes + wantedBytes <= limitBytes)) {
            return UNLIMITED;
        }
        int active = 1;
        for (Quota other : quotas) {
            active += other != quota && (other.usedBytes > 0 || nowMs < other.shortUntilMs) ? 1 : 0;
        }
        long freeBytes = limitBytes;
        for (Quota other : quotas) {
            freeBytes -= other == quota ? 0 : Math.max(other.usedBytes, nowMs < other.shortUntilMs ? limitBytes / active : 0);
        }
        long bytes = Math.max(quota.largestBytes, Math.max(freeBytes, limitBytes / 8 / active));
        return hasWaiters || quota.usedBytes + wantedBytes > bytes ? bytes : UNLIMITED;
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
        private long usedBytes;
        /** The buffers in its free list. */
        private long cachedBytes;
        private long largestBytes;
        private long shortUntilMs = Long.MIN_VALUE;
    }
}
