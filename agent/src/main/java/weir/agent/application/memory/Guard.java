package weir.agent.application.memory;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.function.LongSupplier;
import weir.agent.core.Clock;
import weir.agent.gc.Collector;
import weir.agent.gc.Heap;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;

/**
 * Applies the {@link HoldPolicy} to this JVM's heap. A forced collection runs on the thread that needs its result, so a poll is late and
 * not empty. Its lock is held meanwhile, which costs nothing because the collection stops all threads.
 */
final class Guard implements Handler {
    final long maxHoldMs;
    private final Limit limit;
    private final LongSupplier fetchedBytes;
    /** It is null until the first poll or status, because the management classes must not be loaded at the JVM's startup. */
    private Heap heap;
    /** It is null until the first poll, and with a collector that cannot measure the heap. */
    private HoldPolicy policy;
    private long grantedBytes = Long.MAX_VALUE;
    private boolean hasWarned;

    Guard(Limit limit, LongSupplier fetchedBytes, long maxHoldMs) {
        this.limit = limit;
        this.fetchedBytes = fetchedBytes;
        this.maxHoldMs = maxHoldMs;
    }

    @Override
    public synchronized Object handle(Hook hook, Object value, long bytes, Object consumer, Object argument) {
        if (policy == null && !canMeasure()) {
            return value;
        } else if (policy == null) {
            policy = new HoldPolicy(heap.capacityBytes(), Collector.usedBytes(), maxHoldMs);
        }
        if (hook == Hook.DELIVERED) {
            policy.delivered(bytes);
            return value;
        }
        try {
            measure();
        } catch (OutOfMemoryError e) {
            // A hold must not end because the heap is too full to be measured.
        }
        return grantedBytes;
    }

    /** Runs on the agent's thread. It prints outside the lock, because the application may send its standard error to Kafka. */
    void tick() {
        String heapText;
        boolean hasTimedOut;
        synchronized (this) {
            if (isHolding()) {
                measure();
            }
            if (heldMs() == 0) {
                return;
            }
            heapText = policy.heapText();
            hasTimedOut = policy.hasTimedOut(Clock.nowMs());
        }
        if (!hasWarned) {
            warn("the heap is nearly full of something other than fetches (" + heapText + "), probably of records that the "
                + "application keeps, so its consumers wait until it frees memory");
            hasWarned = true;
        }
        if (hasTimedOut) {
            // The warning comes first, because the heap may run out right after the hold.
            warn("the heap has stayed full for " + maxHoldMs / 1000 + " s (" + heapText + "), so the consumers continue, and the heap "
                + "may run out");
            synchronized (this) {
                policy.giveUp(Clock.nowMs());
            }
        }
    }

    /** Whether this JVM's collector has full collections. */
    synchronized boolean canMeasure() {
        heap = heap == null ? new Heap() : heap;
        return !heap.isConcurrent;
    }

    synchronized boolean isHolding() {
        return policy != null && policy.isHolding();
    }

    synchronized long heldMs() {
        return policy == null ? 0 : policy.heldMs(Clock.nowMs());
    }

    synchronized long collectionMs() {
        return policy == null ? 0 : policy.collectionMs();
    }

    /** Null until the first poll. */
    synchronized String row() {
        return policy == null ? null : policy.row(Clock.nowMs());
    }

    private void measure() {
        report();
        long startMs = Clock.nowMs();
        if (policy.wantsCollection(Collector.usedBytes(), startMs)) {
            try {
                heap.collectFully();
            } finally {
                policy.forced(startMs, Clock.nowMs());
            }
            report();
        }
        grantedBytes = policy.grantBytes(Collector.usedBytes(), Clock.nowMs());
        limit.guardFetches(policy.fetchLimitBytes());
    }

    private void report() {
        Heap.Sample sample = heap.takeSample();
        if (sample != null) {
            policy.collected(sample.liveBytes, fetchedBytes.getAsLong(), heap.capacityBytes());
        }
    }

    private static void warn(String text) {
        System.err.println("weir-agent: " + text + "; to see what holds the heap, run: weir doctor capture --pid " + ownPid()
            + " -o evidence && weir doctor evidence");
    }

    /** RuntimeMXBean.getName would look up the host's name. */
    private static String ownPid() {
        try {
            return Files.readSymbolicLink(Paths.get("/proc/self")).toString();
        } catch (IOException e) {
            return "PID";
        }
    }
}
