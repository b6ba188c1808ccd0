package weir.agent.application.memory;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.List;
import java.util.function.LongSupplier;
import weir.agent.MemoryProbe;
import weir.agent.core.Clock;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.gc.Collector;
import weir.agent.gc.Heap;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;

/**
 * Applies the {@link HoldPolicy} to this JVM's heap, with the option hold.
 *
 * <p>A forced collection runs on the thread that needs its result, so a poll is late and not empty. This object's lock is held meanwhile,
 * which costs nothing because the collection stops all threads. Nothing is printed under that lock, because the application may send its
 * standard error to Kafka.
 */
public final class GuardPart extends Part implements Handler {
    private final Limit limit;
    private final LongSupplier fetchedBytes;
    /** 0 while the guard is off. */
    private volatile long maxHoldMs;
    /** It is null until the first poll or status, because the management classes must not be loaded at the JVM's startup. */
    private Heap heap;
    /** It is null until the first poll, and with a collector that cannot measure the heap. */
    private HoldPolicy policy;
    private long grantedBytes;
    private boolean hasWarned;

    public GuardPart(Limit limit, LongSupplier fetchedBytes) {
        super("guard");
        this.limit = limit;
        this.fetchedBytes = fetchedBytes;
    }

    public synchronized boolean isHolding() {
        return policy != null && policy.isHolding();
    }

    public synchronized long heldMs() {
        return policy == null ? 0 : policy.heldMs(Clock.nowMs());
    }

    public synchronized long collectionMs() {
        return policy == null ? 0 : policy.collectionMs();
    }

    @Override
    public synchronized Object handle(Hook hook, Object value, long bytes, Object consumer, Object argument) {
        if (maxHoldMs == 0 || !canMeasure()) {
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

    @Override
    protected boolean isWanted(Options options) {
        return options.holdMs() > 0;
    }

    @Override
    protected void start(Options options) {
        if (limit.bytes() == 0) {
            stop();
            print(state());
        } else if (maxHoldMs != options.holdMs()) {
            reset(options.holdMs());
            Boundary.of(Feature.GUARD).open(this);
            MemoryProbe.active = new GuardedProbe();
        }
    }

    @Override
    protected void stop() {
        MemoryProbe.active = new MemoryProbe();
        Boundary.of(Feature.GUARD).close();
        reset(0);
    }

    @Override
    protected String state() {
        if (maxHoldMs == 0) {
            return "off, because it needs the option memory in an application";
        } else if (!canMeasure()) {
            return "off, because this collector cannot measure the heap within 5 % of the time; G1, Parallel and Serial can";
        }
        return "consumers deliver less while the heap stays full";
    }

    @Override
    protected void check() {
        Boundary.of(Feature.GUARD).check();
    }

    @Override
    protected synchronized void describe(List<String> lines) {
        if (policy != null) {
            lines.add("  " + policy.row(Clock.nowMs()));
        }
    }

    @Override
    protected void tick() {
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

    private synchronized void reset(long newMaxHoldMs) {
        maxHoldMs = newMaxHoldMs;
        heap = null;
        policy = null;
        grantedBytes = Long.MAX_VALUE;
        hasWarned = false;
        limit.guardFetches(Long.MAX_VALUE);
    }

    /** Whether this JVM's collector has full collections. */
    private synchronized boolean canMeasure() {
        heap = heap == null ? new Heap() : heap;
        return !heap.isConcurrent;
    }

    private void measure() {
        report();
        long startMs = Clock.nowMs();
        if (policy.wantsCollection(Collector.usedBytes(), startMs)) {
            try {
                Collector.collectFully();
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

    /** Leads the polls of Kafka's consumers and of the native ones through the error boundary. */
    private static final class GuardedProbe extends MemoryProbe {
        private static final Long UNLIMITED = Long.MAX_VALUE;

        @Override
        public long grantBytes(Object consumer) {
            return (Long) Boundary.call(Hook.GRANT, UNLIMITED, 0, consumer, null);
        }

        @Override
        public void delivered(Object consumer, long bytes) {
            Boundary.call(Hook.DELIVERED, null, bytes, consumer, null);
        }
    }
}
