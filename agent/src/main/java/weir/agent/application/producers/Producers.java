package weir.agent.application.producers;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.stream.Collectors;
import weir.agent.application.memory.Limit;
import weir.agent.core.Clock;
import weir.agent.core.Members;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;

/** Applies the {@link Quotas} to the BufferPool of each producer. No thread that holds this object's lock waits for a pool's. */
final class Producers implements Handler {
    private final Limit limit;
    private final Quotas quotas = new Quotas();
    private final Map<Object, LimitedPool> pools = new WeakHashMap<>();
    /** The records of the batch that this thread has found full. A batch does not know its pool, but the thread goes there next. */
    private final ThreadLocal<Integer> fullBatchRecords = ThreadLocal.withInitial(() -> 0);
    private long waits;
    private boolean isStopped;

    Producers(Limit limit) {
        this.limit = limit;
    }

    @Override
    public Object handle(Hook hook, Object value, long timeoutMs, Object self, Object size) throws ReflectiveOperationException {
        if (hook == Hook.BATCH_FULL) {
            noteFull(self);
        } else {
            adjust(self, hook == Hook.ALLOCATE ? (Integer) size : 0, timeoutMs);
        }
        return value;
    }

    /** The caller holds the lock of the batch's partition. */
    private void noteFull(Object batch) throws ReflectiveOperationException {
        Object builder = Members.get(batch, "recordsBuilder");
        if (Members.get(builder, "appendStream") != Members.get(builder, "CLOSED_STREAM")) {
            fullBatchRecords.set((Integer) Members.get(batch, "recordCount"));
        }
    }

    /** The caller holds the pool's lock. */
    private synchronized void adjust(Object pool, int wantedBytes, long timeoutMs) throws ReflectiveOperationException {
        LimitedPool limited = pools.get(pool);
        if (isStopped || limited == null && isClosed(pool)) {
            return;
        }
        if (limited == null) {
            limited = new LimitedPool(pool, quotas.open());
            pools.put(pool, limited);
        }
        long nowMs = Clock.nowMs();
        long limitBytes = limit.forProducers();
        long usedBytes = limited.usedBytes(pool);
        quotas.count(limited.quota, usedBytes, limited.cachedBytes(pool));
        if (wantedBytes > 0) {
            quotas.addRecords(limited.quota, fullBatchRecords.get());
            fullBatchRecords.set(0);
        }
        limited.noteTimeout(timeoutMs);
        long batchBytes = limited.inWholeBatches(wantedBytes);
        long quotaBytes = quotas.capacityBytes(limited.quota, batchBytes, limited.hasWaiters(pool), limitBytes, nowMs);
        // The limit would not slow a send that cannot wait, but fail it.
        long bytes = limited.canWait() && !(wantedBytes > 0 && isInCallback()) ? quotaBytes : Quotas.UNLIMITED;
        if (limited.resize(pool, bytes)) {
            quotas.markShort(limited.quota, nowMs);
            waits += wantedBytes > 0 && usedBytes + wantedBytes > bytes ? 1 : 0;
        }
        if (quotas.cachedBytes() > 0 && quotas.usedBytes() + quotas.cachedBytes() > limitBytes) {
            dropCaches(limitBytes);
        }
        limit.claimForProducers(quotas.usedBytes(), quotas.demandBytes(nowMs));
    }

    /** Passes on what others have freed, and a new size of the limit, to the producers that are waiting or idle. */
    void tick() throws ReflectiveOperationException {
        for (LimitedPool limited : openPools()) {
            Object pool = limited.pool();
            limited.lock.lock();
            try {
                if (pool != null) {
                    adjust(pool, 0, 0);
                    forgetIfClosed(pool, limited);
                }
            } finally {
                limited.lock.unlock();
            }
        }
        synchronized (this) {
            if (!isStopped) {
                quotas.retain(pools.values().stream().map(limited -> limited.quota).collect(Collectors.toList()));
                limit.claimForProducers(quotas.usedBytes(), quotas.demandBytes(Clock.nowMs()));
            }
        }
    }

    /** Gives each pool its own size again. */
    void stop() throws ReflectiveOperationException {
        synchronized (this) {
            isStopped = true;
            limit.claimForProducers(0, 0);
        }
        for (LimitedPool limited : openPools()) {
            Object pool = limited.pool();
            limited.lock.lock();
            try {
                if (pool != null) {
                    limited.resize(pool, Quotas.UNLIMITED);
                }
            } finally {
                limited.lock.unlock();
            }
        }
    }

    synchronized long heldBytes() {
        return quotas.usedBytes() + quotas.cachedBytes();
    }

    synchronized long waits() {
        return waits;
    }

    synchronized int count() {
        return pools.size();
    }

    /** Callbacks run on the thread that frees a producer's batches, so it would wait for itself. */
    private static boolean isInCallback() {
        return Thread.currentThread().getName().startsWith("kafka-producer-network-thread");
    }

    private synchronized List<LimitedPool> openPools() {
        return new ArrayList<>(pools.values());
    }

    private static boolean isClosed(Object pool) throws ReflectiveOperationException {
        return (Boolean) Members.get(pool, "closed");
    }

    /** A closed pool allocates nothing more. It may never become empty, because a forced close does not return the batches in flight. */
    private synchronized void forgetIfClosed(Object pool, LimitedPool limited) throws ReflectiveOperationException {
        if (isClosed(pool)) {
            limited.resize(pool, Quotas.UNLIMITED);
            limited.uncache(pool, Long.MAX_VALUE);
            pools.remove(pool);
        }
    }

    /** A producer keeps the buffers of its last burst for ever. A pool that is busy is left for the next call. */
    private void dropCaches(long limitBytes) throws ReflectiveOperationException {
        for (LimitedPool limited : pools.values()) {
            Object pool = limited.pool();
            long excessBytes = heldBytes() - limitBytes;
            if (excessBytes > 0 && pool != null && limited.lock.tryLock()) {
                try {
                    limited.uncache(pool, excessBytes);
                    quotas.count(limited.quota, limited.usedBytes(pool), limited.cachedBytes(pool));
                } finally {
                    limited.lock.unlock();
                }
            }
        }
    }
}
