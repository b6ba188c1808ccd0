package weir.agent.application.memory;

import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import weir.agent.MemoryProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Text;

/** Sets the {@link Limit} of an application. It starts before the parts that apply the limit. */
public final class MemoryPart extends Part {
    private final Limit limit;
    private final BooleanSupplier isBroker;
    private final LongSupplier poolBytes;
    private volatile Options options;

    /** {@code poolBytes} is the present size of a broker's pool. */
    public MemoryPart(Limit limit, BooleanSupplier isBroker, LongSupplier poolBytes) {
        super("memory");
        this.limit = limit;
        this.isBroker = isBroker;
        this.poolBytes = poolBytes;
    }

    /** What the native consumers of weir-consumer.jar use, outside the heap. */
    public static long nativeBytes() {
        LongSupplier usedBytes = MemoryProbe.nativeBytes;
        return usedBytes == null ? 0 : usedBytes.getAsLong();
    }

    @Override
    protected boolean isWanted(Options options) {
        return options.memoryBytes() > 0 || System.getProperty(MemoryProbe.NATIVE_LIMIT) != null && !MemoryProbe.replacesConsumers;
    }

    @Override
    protected void start(Options options) {
        if (options.memoryBytes() == 0) {
            throw new UnsupportedOperationException("-D" + MemoryProbe.NATIVE_LIMIT + " does not limit Kafka's own consumers; use the "
                + "agent's option memory=" + Text.escape(System.getProperty(MemoryProbe.NATIVE_LIMIT)));
        }
        this.options = options;
        // A broker's own clients, such as those for the metadata of remote segments, must not wait because requests fill its heap.
        boolean isApplication = !isBroker.getAsBoolean();
        resize(isApplication ? options.memoryBytes() : 0, isApplication && options.isMemoryAuto());
    }

    @Override
    protected String state() {
        if (!isBroker.getAsBoolean()) {
            return limit.bytes() + " bytes";
        }
        return (options.isHeapAuto() ? poolBytes.getAsLong() : options.memoryBytes()) + " bytes, which on a broker sets heap";
    }

    @Override
    protected void stop() {
        resize(0, false);
    }

    /** The hard limit of the native consumers is outside the heap, so it does not follow the heap. */
    private void resize(long bytes, boolean isAuto) {
        limit.resize(isAuto ? Runtime.getRuntime().maxMemory() : bytes, isAuto);
        MemoryProbe.limitBytes = bytes;
    }

    @Override
    protected void tick() {
        limit.setNativeBytes(nativeBytes());
    }

    @Override
    protected void describe(List<String> lines) {
        long maxHeapBytes = Runtime.getRuntime().maxMemory();
        if (limit.isAuto()) {
            lines.add("  the limit follows the free heap while a consumer runs");
        }
        if (MemoryProbe.nativeBytes != null) {
            lines.add("  native bytes=" + nativeBytes() + " limit=" + MemoryProbe.limitBytes);
        } else if (!limit.isAuto() && limit.bytes() > maxHeapBytes / 2) {
            lines.add("  the limit exceeds half of this JVM's heap of " + maxHeapBytes + " bytes: use memory=auto");
        }
    }
}
