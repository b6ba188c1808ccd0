package weir.agent.broker;

import java.util.List;
import weir.agent.broker.pool.Budget;
import weir.agent.core.Options;

/** Sets, changes and removes the limit on a broker's large heap buffers. */
public final class HeapPart extends TrafficPart {
    public HeapPart(SharedTraffic traffic) {
        super("heap", traffic);
    }

    public Budget budget() {
        return traffic.get().budget;
    }

    @Override
    protected boolean isWanted(Options options) {
        return options.heapBytes() > 0;
    }

    @Override
    protected void start(Options options) throws Exception {
        // The management classes must not be loaded before the broker has started, and an application does not need them.
        if (traffic.broker.runs()) {
            budget().heap.watch();
        }
        budget().resize(options.heapBytes(), options.isHeapAuto() && traffic.broker.runs());
        traffic.acquire(this);
    }

    @Override
    protected void stop() throws Exception {
        budget().resize(0, false);
        traffic.release(this);
    }

    @Override
    protected String state() {
        return budget().limitBytes() + " bytes";
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        traffic.get().forgetEndedThreads();
        budget().tick(traffic.broker::warn);
    }

    @Override
    protected void describe(List<String> lines) {
        super.describe(lines);
        if (isOn()) {
            long maxHeapBytes = Runtime.getRuntime().maxMemory();
            if (!budget().isAuto() && budget().limitBytes() > maxHeapBytes / 2) {
                lines.add("  the two pools together exceed this JVM's heap of " + maxHeapBytes + " bytes: use memory=auto");
            }
            budget().rows().forEach(row -> lines.add("  " + row));
        }
    }
}
