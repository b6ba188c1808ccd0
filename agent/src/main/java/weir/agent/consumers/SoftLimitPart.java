package weir.agent.consumers;

import java.lang.instrument.Instrumentation;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import weir.agent.FetchProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;
import weir.agent.core.Text;
import weir.agent.memory.Limit;

/** Sets, changes and removes the soft limit of Kafka's own consumers. The option memory takes precedence over -Dweir.memory. */
public final class SoftLimitPart extends Part {
    private static final String LIMIT = "weir.memory";
    /** It is set while the limit applies. The doctor reads it, and so does the own copy of this part in an older weir-consumer.jar. */
    public static final String APPLIED = "weir.memory.soft.bytes";

    private final Limit shared;
    private final Patcher patcher;
    private final AtomicReference<SoftLimit> limit = new AtomicReference<>();

    public SoftLimitPart(Instrumentation jvm, Limit shared) {
        super("consumers");
        this.shared = shared;
        patcher = new Patcher(jvm, FetcherPatch::appliesTo, FetcherPatch::new, this::giveUp);
    }

    /** As {@link SoftLimitMXBean#getUsedBytes}. */
    public long usedBytes() {
        SoftLimit active = limit.get();
        return active == null ? 0 : active.getUsedBytes();
    }

    @Override
    protected String start(Options options) throws Exception {
        String size = shared.bytes() > 0 ? null : System.getProperty(LIMIT);
        long propertyBytes = size == null ? 0 : Options.parseSize(size);
        if (size != null && propertyBytes < Options.MIN_MEMORY_BYTES) {
            throw new UnsupportedOperationException("invalid -D" + LIMIT + "=" + Text.escape(size) + ": use at least 2MiB, such as 32MiB");
        }
        long bytes = Math.max(shared.bytes(), propertyBytes);
        SoftLimit running = limit.get();
        if (running == null || bytes == 0) {
            // An earlier failure may have left idle patches.
            stop();
            if (bytes == 0) {
                return "off";
            } else if (System.getProperty(APPLIED) != null) {
                return "soft limit of " + System.getProperty(APPLIED) + " bytes, applied by weir-consumer.jar";
            }
        }
        SoftLimit started = running == null ? new SoftLimit(shared, this::giveUp) : running;
        started.setPropertyBytes(propertyBytes);
        System.setProperty(APPLIED, Long.toString(bytes));
        if (running == null) {
            limit.set(started);
            FetchProbe.listener = started::handle;
            patcher.install();
        }
        return "soft limit of " + bytes + " bytes";
    }

    @Override
    protected void stop() throws Exception {
        release();
        patcher.remove();
    }

    /** It runs on Kafka's threads, also inside a class loader, so it leaves the classes patched. */
    private void giveUp(String reason) {
        if (release()) {
            reportFailure(reason);
        }
    }

    /** Returns whether the limit was on. */
    private boolean release() {
        SoftLimit ended = limit.getAndSet(null);
        if (ended != null) {
            FetchProbe.listener = null;
            System.clearProperty(APPLIED);
            shared.claimForFetches(0, 0);
            ended.unregisterBean();
        }
        return ended != null;
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        SoftLimit active = limit.get();
        if (active != null) {
            active.tick();
        }
    }

    @Override
    protected void describe(List<String> lines) {
        SoftLimit active = limit.get();
        if (active != null) {
            lines.add("  fetched bytes=" + active.getUsedBytes() + " consumers=" + active.getConsumers());
        }
    }
}
