package weir.agent.memory;

import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import weir.agent.MemoryProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;

/** Turns the {@link Guard} on and off. */
public final class GuardPart extends Part {
    private final Limit limit;
    private final Runnable beforeCollection;
    private final AtomicReference<Guard> guard = new AtomicReference<>();

    /** {@code beforeCollection} drops the buffers that Kafka only caches, which would otherwise count as kept records. */
    public GuardPart(Limit limit, Runnable beforeCollection) {
        super("guard");
        this.limit = limit;
        this.beforeCollection = beforeCollection;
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
    protected String start(Options options) {
        if (limit.bytes() == 0) {
            stop();
            return "off";
        }
        if (guard.get() == null) {
            Guard started = new Guard(limit, beforeCollection, this::giveUp);
            guard.set(started);
            MemoryProbe.active = started;
        }
        return "consumers deliver less while the heap stays full";
    }

    @Override
    protected void stop() {
        release();
    }

    private void giveUp(String reason) {
        if (release()) {
            reportFailure(reason);
        }
    }

    /** Returns whether the guard was on. */
    private boolean release() {
        MemoryProbe.active = new MemoryProbe();
        limit.setFreeBytes(Long.MAX_VALUE);
        return guard.getAndSet(null) != null;
    }

    @Override
    protected void tick() {
        // The polls drive the guard.
    }

    @Override
    protected void describe(List<String> lines) {
        Guard active = guard.get();
        String row = active == null ? null : active.row();
        if (row != null) {
            lines.add("  " + row);
        }
    }
}
