package weir.agent.application.producers;

import java.lang.instrument.Instrumentation;
import java.util.List;
import weir.agent.application.ClientPart;
import weir.agent.application.memory.Limit;
import weir.agent.core.Options;
import weir.agent.hook.Feature;

/** Turns the limit on the producers' buffers on and off. Only an explicit size has one, because a wait can fail a send. */
public final class ProducersPart extends ClientPart {
    private final Limit limit;
    /** Null while the part is off. */
    private volatile Producers producers;
    private boolean hasWarned;

    public ProducersPart(Instrumentation jvm, Limit limit) {
        super("producers", jvm, Feature.PRODUCERS);
        this.limit = limit;
    }

    /** The buffers that the producers use or cache, and the objects of their records. */
    public long heldBytes() {
        Producers active = producers;
        return active == null ? 0 : active.heldBytes();
    }

    /** The allocations that have had to wait for the limit. */
    public long waits() {
        Producers active = producers;
        return active == null ? 0 : active.waits();
    }

    @Override
    protected boolean isWanted(Options options) {
        return limit.bytes() > 0 && !limit.isAuto();
    }

    @Override
    protected void start(Options options) throws Exception {
        if (producers == null) {
            producers = new Producers(limit);
            patcher.install();
            boundary.open(producers);
        }
    }

    @Override
    protected void stop() throws Exception {
        Producers ended = producers;
        producers = null;
        try {
            if (ended != null) {
                ended.stop();
            }
        } finally {
            patcher.remove();
        }
    }

    @Override
    protected String workingState() {
        return "sharing the limit of " + limit.bytes() + " bytes";
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        producers.tick();
        // A producer's thread must not print this, because the application may send its standard error to Kafka.
        if (!hasWarned && producers.waits() > 0) {
            hasWarned = true;
            System.err.println("weir-agent: a producer has waited for the limit of " + limit.bytes() + " bytes before its "
                + "buffer.memory was full; if sends fail with BufferExhaustedException, raise the option memory or max.block.ms");
        }
    }

    @Override
    protected void describe(List<String> lines) {
        Producers active = producers;
        if (active != null) {
            lines.add("  buffered bytes=" + active.heldBytes() + " producers=" + active.count() + " waits=" + active.waits());
        }
        super.describe(lines);
        describeUnlimited(lines);
    }
}
