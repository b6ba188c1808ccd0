package weir.agent.application.memory;

import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Map;
import java.util.WeakHashMap;
import weir.agent.application.memory.GuardPolicy.Collection;
import weir.agent.core.Clock;
import weir.agent.gc.Collector;
import weir.agent.gc.Heap;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;

/** Applies the {@link GuardPolicy} to this JVM's heap. It runs on the application's threads. */
final class Guard implements Handler {
    /** Whatever the policy says, the consumers together deliver a thousandth of the heap in each minute. */
    private static final double TRICKLE_MS_PER_HEAP = 1000 * 60_000.0;
    private static final long MAX_SAVED_TRICKLE_MS = 300_000;

    private final Limit limit;
    private final Runnable beforeCollection;
    /** Each consumer that has been held has its own part of the trickle, so a backlog does not stop a quiet consumer beside it. */
    private final Map<Object, Trickle> trickles = new WeakHashMap<>();
    /** These are null until the first poll, because the application may load its caches before it. */
    private Heap heap;
    private CollectionBudget budget;
    private GuardPolicy policy;
    private boolean hasWarned;

    Guard(Limit limit, Runnable beforeCollection) {
        this.limit = limit;
        this.beforeCollection = beforeCollection;
    }

    @Override
    public Object handle(Hook hook, Object value, long bytes, Object consumer, Object argument) {
        if (hook == Hook.GRANT) {
            return grantBytes(consumer);
        }
        delivered(consumer, bytes);
        return value;
    }

    private synchronized long grantBytes(Object consumer) {
        try {
            long nowMs = Clock.nowMs();
            if (policy == null) {
                heap = new Heap();
                budget = new CollectionBudget(nowMs - ManagementFactory.getRuntimeMXBean().getUptime());
                policy = new GuardPolicy(budget, heap.capacityBytes(), Collector.usedBytes(), heap.isConcurrent());
            } else if (!policy.isCollecting()) {
                measure(false, nowMs);
            }
            long bytes = policy.grantBytes(Collector::usedBytes, nowMs);
            limit.setFreeBytes(policy.freeBytes());
            if (policy.takeCollection()) {
                startCollection(nowMs);
            }
            if (policy.isHolding() && !hasWarned) {
                warn();
            }
            Trickle trickle = bytes > 0 ? trickles.get(consumer) : trickles.computeIfAbsent(consumer, key -> new Trickle(nowMs));
            return trickle == null ? bytes : trickle.grantBytes(bytes, nowMs);
        } catch (VirtualMachineError e) {
            // A poll could not allocate its records either.
            return 0;
        }
    }

    private synchronized void delivered(Object consumer, long bytes) {
        if (policy != null) {
            policy.delivered(bytes);
            Trickle trickle = trickles.get(consumer);
            if (trickle != null && trickle.isInUse) {
                trickle.spentUntilMs += bytes / trickleBytesPerMs();
            }
        }
    }

    synchronized boolean isHolding() {
        return policy != null && policy.isHolding();
    }

    synchronized long heldMs() {
        return policy == null ? 0 : policy.heldMs();
    }

    synchronized long collectionMs() {
        return policy == null ? 0 : budget.totalMs();
    }

    /** Null before the first poll. */
    synchronized String row() {
        return policy == null ? null : "collected bytes=" + policy.liveBytes() + " ceiling=" + policy.ceilingBytes() + " holding="
            + policy.isHolding() + " held_ms=" + policy.heldMs() + " forced=" + budget.count() + " forced_ms=" + budget.totalMs();
    }

    private void measure(boolean isForced, long nowMs) {
        Heap.Sample sample = heap.takeSample();
        if (sample != null) {
            Collection kind = isForced ? Collection.FORCED : sample.isFull ? Collection.FULL : Collection.PARTIAL;
            policy.collected(kind, sample.liveBytes, heap.capacityBytes(), nowMs);
        }
    }

    /** A concurrent collection can take longer than a poll's timeout, so it has its own thread. */
    private void startCollection(long nowMs) {
        try {
            Thread thread = new Thread(this::collect, "weir-agent-gc");
            thread.setDaemon(true);
            thread.start();
        } catch (VirtualMachineError e) {
            policy.endCollection(0, nowMs);
        }
    }

    private void collect() {
        long startMs = Clock.nowMs();
        long durationMs = 0;
        try {
            beforeCollection.run();
            boolean hasRun = heap.collect();
            durationMs = Clock.nowMs() - startMs;
            synchronized (this) {
                measure(hasRun, Clock.nowMs());
            }
        } catch (VirtualMachineError e) {
            // It must not reach the application's handler of uncaught exceptions.
            durationMs = Clock.nowMs() - startMs;
        } catch (RuntimeException | LinkageError e) {
            Boundary.of(Feature.GUARD).fail(e);
        } finally {
            synchronized (this) {
                policy.endCollection(durationMs, Clock.nowMs());
            }
        }
    }

    private void warn() {
        System.err.println("weir-agent: the heap is nearly full of something other than fetches (" + (policy.liveBytes() >> 20) + " of "
            + (policy.capacityBytes() >> 20) + " MiB after the last collection), probably of records that the application keeps, so its "
            + "consumers deliver less until it frees memory; to see what holds the heap, run: weir doctor capture --pid " + ownPid()
            + " -o evidence && weir doctor evidence");
        hasWarned = true;
    }

    /** RuntimeMXBean.getName would look up the host's name. */
    private static String ownPid() {
        try {
            return Files.readSymbolicLink(Paths.get("/proc/self")).toString();
        } catch (IOException e) {
            return "PID";
        }
    }

    private double trickleBytesPerMs() {
        return policy.capacityBytes() / TRICKLE_MS_PER_HEAP / Math.max(1, trickles.size());
    }

    /** One consumer's part of the trickle. */
    private final class Trickle {
        double spentUntilMs;
        boolean isInUse;

        Trickle(long nowMs) {
            spentUntilMs = nowMs - MAX_SAVED_TRICKLE_MS;
        }

        long grantBytes(long policyBytes, long nowMs) {
            isInUse = policyBytes == 0;
            spentUntilMs = Math.max(spentUntilMs, nowMs - MAX_SAVED_TRICKLE_MS);
            return isInUse ? (long) Math.max(0, (nowMs - spentUntilMs) * trickleBytesPerMs()) : policyBytes;
        }
    }
}
