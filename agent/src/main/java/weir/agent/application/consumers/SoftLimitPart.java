package weir.agent.application.consumers;

import java.lang.instrument.Instrumentation;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import weir.agent.application.ClientPart;
import weir.agent.application.memory.Limit;
import weir.agent.core.Options;
import weir.agent.hook.Feature;

/** Sets, changes and removes the soft limit of Kafka's own consumers. */
public final class SoftLimitPart extends ClientPart {
    /** It is set while the limit applies. The doctor and weir-consumer.jar read it. */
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

    public long usedBytes() {
        SoftLimit active = limit.get();
        return active == null ? 0 : active.usedBytes();
    }

    public int consumerCount() {
        SoftLimit active = limit.get();
        return active == null ? 0 : active.consumerCount();
    }

    /** The fetches and the last polls that are in the heap. It does not call Kafka, so any thread may ask. */
    public long countedBytes() {
        SoftLimit active = limit.get();
        return active == null ? 0 : active.countedBytes();
    }

    @Override
    protected boolean isWanted(Options options) {
        return shared.bytes() > 0;
    }

    @Override
    protected void start(Options options) throws Exception {
        limit.compareAndSet(null, new SoftLimit(shared));
        limit.get().rebalance();
        System.setProperty(APPLIED, Long.toString(shared.bytes()));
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
            }
        }
    }

    @Override
    protected String workingState() {
        return "soft limit of " + shared.bytes() + " bytes";
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        SoftLimit active = limit.get();
        if (active != null) {
            active.tick();
            System.setProperty(APPLIED, Long.toString(shared.bytes()));
        }
    }

    @Override
    protected void describe(List<String> lines) {
        SoftLimit active = limit.get();
        if (active != null) {
            lines.add("  fetched bytes=" + active.usedBytes() + " consumers=" + active.consumerCount());
            if (Arrays.stream(jvm.getAllLoadedClasses()).anyMatch(type -> type.getName().endsWith(SHARE_CONSUMER))) {
                lines.add("  not limited: share consumers");
            }
        }
        super.describe(lines);
        describeUnlimited(lines);
    }
}
