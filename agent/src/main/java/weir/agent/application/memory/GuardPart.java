package weir.agent.application.memory;

import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.LongSupplier;
import weir.agent.MemoryProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.hook.Hook;

/** Turns the {@link Guard} on and off, with the option hold. */
public final class GuardPart extends Part {
    private final Limit limit;
    private final LongSupplier fetchedBytes;
    private final AtomicReference<Guard> guard = new AtomicReference<>();

    public GuardPart(Limit limit, LongSupplier fetchedBytes) {
        super("guard");
        this.limit = limit;
        this.fetchedBytes = fetchedBytes;
    }

    public boolean isHolding() {
        Guard active = guard.get();
        return active != null && active.isHolding();
    }

    public long heldMs() {
        Guard active = guard.get();
        return active == null ? 0 : active.heldMs();
    }

    public long collectionMs() {
        Guard active = guard.get();
        return active == null ? 0 : active.collectionMs();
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
        } else if (guard.get() == null || guard.get().maxHoldMs != options.holdMs()) {
            guard.set(new Guard(limit, fetchedBytes, options.holdMs()));
            Boundary.of(Feature.GUARD).open(guard.get());
            MemoryProbe.active = new GuardedProbe();
        }
    }

    @Override
    protected void stop() {
        MemoryProbe.active = new MemoryProbe();
        Boundary.of(Feature.GUARD).close();
        limit.guardFetches(Long.MAX_VALUE);
        guard.set(null);
    }

    @Override
    protected String state() {
        Guard active = guard.get();
        if (active == null) {
            return "off, because it needs the option memory in an application";
        } else if (!active.canMeasure()) {
            return "off, because this collector cannot measure the heap within 5 % of the time; G1, Parallel and Serial can";
        }
        return "consumers deliver less while the heap stays full";
    }

    @Override
    protected void tick() {
        if (guard.get() != null) {
            guard.get().tick();
        }
    }

    @Override
    protected void check() {
        Boundary.of(Feature.GUARD).check();
    }

    @Override
    protected void describe(List<String> lines) {
        Guard active = guard.get();
        String row = active == null ? null : active.row();
        if (row != null) {
            lines.add("  " + row);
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
