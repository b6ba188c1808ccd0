package weir.agent.broker;

import java.util.List;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.heap.Budget;

/** Sets, changes and removes the limit on a broker's large heap buffers. */
public final class HeapPart extends Part {
    private final Hooks hooks;

    public HeapPart(Hooks hooks) {
        super("heap");
        this.hooks = hooks;
    }

    public Budget budget() {
        return hooks.traffic().budget;
    }

    @Override
    protected String start(Options options) throws Exception {
        if (options.heapBytes() == 0) {
            stop();
            return "off";
        }
        budget().resize(options.heapBytes());
        hooks.acquire(this);
        return options.heapBytes() + " bytes";
    }

    @Override
    protected void stop() throws Exception {
        budget().resize(0);
        hooks.release(this);
    }

    @Override
    protected void tick() {
        if (budget().isOn()) {
            hooks.tick(this);
            budget().tick(hooks::warn);
        }
    }

    @Override
    protected void describe(List<String> lines) {
        if (budget().isOn()) {
            hooks.describe(lines);
            long maxHeapBytes = Runtime.getRuntime().maxMemory();
            if (budget().limitBytes() > maxHeapBytes / 2) {
                lines.add("  the two pools together exceed this JVM's heap of " + maxHeapBytes + " bytes: use a quarter of the heap");
            }
            budget().rows().forEach(row -> lines.add("  " + row));
        }
    }
}
