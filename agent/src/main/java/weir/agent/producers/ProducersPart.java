package weir.agent.producers;

import java.lang.instrument.Instrumentation;
import java.util.List;
import weir.agent.ProducerProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;
import weir.agent.core.Text;
import weir.agent.memory.Limit;

/** Turns the limit on the producers' buffers on and off. */
public final class ProducersPart extends Part {
    private final Limit limit;
    private final Patcher pools;
    private final Patcher batches;
    /** Null while the part is off. */
    private volatile Producers producers;
    /** A producer's thread sets it, and the next tick stops the part, because that needs the lock of every pool. */
    private volatile Throwable failure;
    private boolean hasWarned;

    public ProducersPart(Instrumentation jvm, Limit limit) {
        super("producers");
        this.limit = limit;
        pools = new Patcher(jvm, BufferPoolPatch::appliesTo, BufferPoolPatch::new, null);
        batches = new Patcher(jvm, BatchPatch::appliesTo, BatchPatch::new, null);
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

    /** Frees the buffers of all acknowledged batches. */
    public void dropCaches() {
        Producers active = producers;
        if (active != null) {
            attempt(() -> active.dropCaches(0));
        }
    }

    @Override
    protected String start(Options options) throws Exception {
        if (limit.bytes() == 0) {
            stop();
            return "off";
        }
        if (producers == null) {
            Producers started = new Producers(limit);
            producers = started;
            failure = null;
            ProducerProbe.poolListener = (pool, request) -> attempt(() -> started.adjust(pool, (int) request[0], request[1]));
            ProducerProbe.batchListener = batch -> attempt(() -> started.noteFull(batch));
            pools.install();
            batches.install();
        }
        return "sharing the limit of " + limit.bytes() + " bytes";
    }

    private interface Action {
        void run() throws ReflectiveOperationException;
    }

    private void attempt(Action action) {
        try {
            action.run();
        } catch (Throwable e) {
            if (!Part.isExhaustion(e)) {
                failure = e;
            }
        }
    }

    @Override
    protected void stop() throws Exception {
        Producers ended = producers;
        ProducerProbe.poolListener = null;
        ProducerProbe.batchListener = null;
        producers = null;
        try {
            if (ended != null) {
                ended.stop();
            }
        } finally {
            pools.remove();
            batches.remove();
        }
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        if (producers != null) {
            pools.check();
            batches.check();
            if (failure != null) {
                throw new UnsupportedOperationException("unrecognized Kafka release: " + Text.reason(failure));
            }
            producers.tick();
            // A producer's thread must not print this, because the application may send its standard error to Kafka.
            if (!hasWarned && producers.waits() > 0) {
                hasWarned = true;
                System.err.println("weir-agent: a producer has waited for the limit of " + limit.bytes() + " bytes before its "
                    + "buffer.memory was full; if sends fail with BufferExhaustedException, raise the option memory or max.block.ms");
            }
        }
    }

    @Override
    protected void describe(List<String> lines) {
        Producers active = producers;
        if (active != null) {
            lines.add("  buffered bytes=" + active.heldBytes() + " producers=" + active.count() + " waits=" + active.waits());
        }
    }
}
