package weir.agent.application.consumers;

import java.lang.instrument.Instrumentation;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import weir.agent.application.ClientPart;
import weir.agent.application.memory.Limit;
import weir.agent.core.Options;
import weir.agent.core.Text;
import weir.agent.hook.Feature;

/** Sets, changes and removes the soft limit of Kafka's own consumers. The option memory takes precedence over -Dweir.memory. */
public final class SoftLimitPart extends ClientPart {
    private static final String LIMIT = "weir.memory";
    /** It is set while the limit applies. The doctor reads it, and so does the own copy of this part in an older weir-consumer.jar. */
    public static final String APPLIED = "weir.memory.soft.bytes";
    private static final String SHARE_CONSUMER = ".clients.consumer.internals.ShareConsumerImpl";

    private final Instrumentation jvm;
    private final Limit shared;
    private final AtomicReference<SoftLimit> limit = new AtomicReference<>();

    public SoftLimitPart(Instrumentation jvm, Limit shared) {
        super("consumers", jvm, Feature.CONSUMERS);
        this.jvm = jvm;
        this.shared = shared;
    }

    /** As {@link SoftLimitMXBean#getUsedBytes}. */
    public long usedBytes() {
        SoftLimit active = limit.get();
        return active == null ? 0 : active.getUsedBytes();
    }

    /** The fetches and the last polls that are in the heap. It does not call Kafka, so any thread may ask. */
    public long countedBytes() {
        SoftLimit active = limit.get();
        return active == null ? 0 : active.countedBytes();
    }

    @Override
    protected boolean isWanted(Options options) {
        return shared.bytes() > 0 || System.getProperty(LIMIT) != null;
    }

    @Override
    protected void start(Options options) throws Exception {
        String size = shared.bytes() > 0 ? null : System.getProperty(LIMIT);
        long propertyBytes = size == null ? 0 : Options.parseSize(size);
        if (size != null && propertyBytes < Options.MIN_MEMORY_BYTES) {
            throw new UnsupportedOperationException("invalid -D" + LIMIT + "=" + Text.escape(size) + ": use at least 2MiB, such as 32MiB");
        }
        if (limit.get() == null && System.getProperty(APPLIED) != null) {
            return;
        }
        limit.compareAndSet(null, new SoftLimit(shared));
        limit.get().setPropertyBytes(propertyBytes);
        System.setProperty(APPLIED, Long.toString(Math.max(shared.bytes(), propertyBytes)));
        patcher.install();
        boundary.open(limit.get());
    }

    @Override
    protected void stop() throws Exception {
        SoftLimit ended = limit.getAndSet(null);
        try {
            patcher.remove();
        } finally {
            if (ended != null) {
                System.clearProperty(APPLIED);
                shared.claimForFetches(0, 0);
                ended.unregisterBean();
            }
        }
    }

    @Override
    protected String workingState() {
        SoftLimit active = limit.get();
        return "soft limit of "
            + (active == null ? System.getProperty(APPLIED) + " bytes, applied by weir-consumer.jar" : active.getLimitBytes() + " bytes");
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        SoftLimit active = limit.get();
        if (active != null) {
            active.tick();
            System.setProperty(APPLIED, Long.toString(active.getLimitBytes()));
        }
    }

    @Override
    protected void describe(List<String> lines) {
        SoftLimit active = limit.get();
        if (active != null) {
            lines.add("  fetched bytes=" + active.getUsedBytes() + " consumers=" + active.getConsumers());
            if (Arrays.stream(jvm.getAllLoadedClasses()).anyMatch(type -> type.getName().endsWith(SHARE_CONSUMER))) {
                lines.add("  not limited: share consumers");
            }
        }
        super.describe(lines);
        describeUnlimited(lines);
    }
}
