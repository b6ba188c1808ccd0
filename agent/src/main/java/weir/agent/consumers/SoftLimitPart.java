package weir.agent.consumers;

import java.lang.instrument.Instrumentation;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import weir.agent.FetchProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;
import weir.agent.core.Text;

/** Turns the soft limit of Kafka's own consumers on and off. weir-consumer.jar has a relocated copy of this part. */
public final class SoftLimitPart extends Part {
    private static final String LIMIT = "weir.memory";
    /** It is set while the part of either jar applies the limit, so that the other does not. */
    private static final String APPLIED = "weir.memory.soft.bytes";
    private static final long MIN_LIMIT_BYTES = 2 << 20;

    private final Patcher patcher;
    private final AtomicReference<SoftLimit> limit = new AtomicReference<>();

    public SoftLimitPart(Instrumentation jvm) {
        super("consumers");
        patcher = new Patcher(jvm, FetcherPatch::appliesTo, FetcherPatch::new, this::giveUp);
    }

    /** Whether either jar applies the soft limit. */
    public static boolean isApplied() {
        return System.getProperty(APPLIED) != null;
    }

    @Override
    protected String start(Options options) throws Exception {
        // An earlier failure may have left idle patches.
        stop();
        String size = System.getProperty(LIMIT);
        if (size == null) {
            return "off";
        }
        long bytes = Options.parseSize(size);
        if (bytes < MIN_LIMIT_BYTES) {
            throw new UnsupportedOperationException("invalid -D" + LIMIT + "=" + Text.escape(size) + ": use at least 2MiB, such as 32MiB");
        }
        if (isApplied()) {
            return "soft limit of " + System.getProperty(APPLIED) + " bytes, applied by weir-consumer.jar";
        }
        SoftLimit started = new SoftLimit(bytes, this::giveUp);
        limit.set(started);
        System.setProperty(APPLIED, Long.toString(bytes));
        FetchProbe.listener = started::handle;
        patcher.install();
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
            ended.unregisterBean();
        }
        return ended != null;
    }

    @Override
    protected void tick() {
        // Failures are reported where they happen, because weir-consumer.jar has no thread for this part.
    }

    @Override
    protected void describe(List<String> lines) {
        SoftLimit active = limit.get();
        if (active != null) {
            lines.add("  fetched bytes=" + active.getUsedBytes() + " consumers=" + active.getConsumers());
        }
    }
}
