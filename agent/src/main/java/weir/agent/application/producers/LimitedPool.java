package weir.agent.application.producers;

import java.lang.ref.WeakReference;
import java.util.Deque;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import weir.agent.core.Members;

/**
 * Makes a BufferPool smaller by withholding some of its available memory. Kafka's own code then waits, sends lingering batches, times out
 * and records its metrics as it does for a full buffer.memory. Callers hold {@link #lock}.
 */
final class LimitedPool {
    private static final String UNALLOCATED = "nonPooledAvailableMemory";
    /** A shorter max.block.ms may end before a healthy broker has acknowledged a batch. */
    private static final long MIN_BLOCK_MS = 1000;

    final Quotas.Quota quota;
    final Lock lock;
    /** It keeps no buffer reachable after the producer has been collected. */
    private final WeakReference<Object> owner;
    private final long totalBytes;
    private final int batchBytes;
    /** The last thread that was already waiting at an attach. Its batch may have any size, so nothing is withheld until it leaves. */
    private Condition earlierWaiter;
    private long withheldBytes;
    /** The longest timeout so far is max.block.ms. Release 4.4 passes 0 to extend a batch, and starts a new batch if that fails. */
    private long maxBlockMs;

    LimitedPool(Object pool, Quotas.Quota quota) throws ReflectiveOperationException {
        this.quota = quota;
        lock = (Lock) Members.get(pool, "lock");
        owner = new WeakReference<>(pool);
        totalBytes = (Long) Members.get(pool, "totalMemory");
        batchBytes = (Integer) Members.get(pool, "poolableSize");
        earlierWaiter = waiters(pool).peekLast();
    }

    /** Null if it has been collected. */
    Object pool() {
        return owner.get();
    }

    void noteTimeout(long timeoutMs) {
        maxBlockMs = Math.max(maxBlockMs, timeoutMs);
    }

    boolean canWait() {
        return maxBlockMs >= MIN_BLOCK_MS;
    }

    /** Release 4.4 can allocate a batch in chunks of batch.size. */
    long inWholeBatches(int bytes) {
        return batchBytes == 0 ? bytes : ((long) bytes + batchBytes - 1) / batchBytes * batchBytes;
    }

    long cachedBytes(Object pool) throws ReflectiveOperationException {
        return (long) cache(pool).size() * batchBytes;
    }

    long usedBytes(Object pool) throws ReflectiveOperationException {
        return totalBytes - withheldBytes - unallocatedBytes(pool) - cachedBytes(pool);
    }

    boolean hasWaiters(Object pool) throws ReflectiveOperationException {
        return !waiters(pool).isEmpty();
    }

    /** Returns whether the size is below buffer.memory. A pool that uses more shrinks in later calls, as its buffers return. */
    boolean resize(Object pool, long bytes) throws ReflectiveOperationException {
        if (earlierWaiter != null && !waiters(pool).contains(earlierWaiter)) {
            earlierWaiter = null;
        }
        long excessBytes = (earlierWaiter == null ? Math.max(0, totalBytes - bytes) : 0) - withheldBytes;
        if (excessBytes != 0) {
            uncache(pool, excessBytes - unallocatedBytes(pool));
            long takenBytes = Math.min(excessBytes, unallocatedBytes(pool));
            Members.set(pool, UNALLOCATED, unallocatedBytes(pool) - takenBytes);
            withheldBytes += takenBytes;
            if (takenBytes < 0 && hasWaiters(pool)) {
                waiters(pool).peekFirst().signal();
            }
        }
        return bytes < totalBytes;
    }

    /** Drops at least these bytes of the free list, or all of it. The pool keeps its size. */
    void uncache(Object pool, long bytes) throws ReflectiveOperationException {
        Deque<?> cache = cache(pool);
        for (long leftBytes = bytes; leftBytes > 0 && !cache.isEmpty(); leftBytes -= batchBytes) {
            Members.set(pool, UNALLOCATED, unallocatedBytes(pool) + batchBytes);
            cache.pollLast();
        }
    }

    private static long unallocatedBytes(Object pool) throws ReflectiveOperationException {
        return (Long) Members.get(pool, UNALLOCATED);
    }

    private static Deque<?> cache(Object pool) throws ReflectiveOperationException {
        return (Deque<?>) Members.get(pool, "free");
    }

    @SuppressWarnings("unchecked")
    private static Deque<Condition> waiters(Object pool) throws ReflectiveOperationException {
        return (Deque<Condition>) Members.get(pool, "waiters");
    }
}
