package weir.jni;

import java.lang.management.ManagementFactory;
import java.lang.ref.Cleaner;
import java.nio.charset.StandardCharsets;
import javax.management.JMException;
import javax.management.ObjectName;
import weir.agent.MemoryProbe;
import weir.agent.core.Options;

/** What the consumers of all class loaders share: the memory limit of the process, and the thread that frees unreachable ones. */
public final class Memory implements MemoryMXBean {
    public static final Memory PROCESS = new Memory();
    public static final Cleaner CLEANER = Cleaner.create();

    private volatile String applied;
    private boolean isRegistered;

    private Memory() {
    }

    /** Makes {@code size}, which may be null, the limit of the consumers that are created from now on. Returns false if it is invalid. */
    public synchronized boolean apply(String size) {
        if (size != null && !size.equals(applied)) {
            long earlier = getConsumers();
            if (!Native.limitMemory(Long.toString(Options.parseSize(size.trim())).getBytes(StandardCharsets.UTF_8))) {
                return false;
            }
            applied = size;
            MemoryProbe.nativeBytes = this::getUsedBytes;
            if (earlier > 0) {
                String setting = MemoryProbe.limitBytes > 0 ? "memory=" : "-Dweir.memory=";
                System.err.println("weir: " + setting + size + " does not apply to the consumers that exist already (" + earlier + ")");
            }
        }
        return true;
    }

    /** The size of one consumer's poll under the limit, a quarter of which is for two copies of each. */
    public long pollShareBytes() {
        return applied == null ? Long.MAX_VALUE : getLimitBytes() / 8 / Math.max(getConsumers(), 1);
    }

    /** Registers the MBean, at the first call only. */
    public synchronized void register() throws JMException {
        if (!isRegistered) {
            isRegistered = true;
            ManagementFactory.getPlatformMBeanServer().registerMBean(this, new ObjectName("weir:type=Memory"));
        }
    }

    @Override
    public long getLimitBytes() {
        return Native.memory(0);
    }

    @Override
    public long getUsedBytes() {
        return Native.memory(1);
    }

    @Override
    public long getPeakBytes() {
        return Native.memory(2);
    }

    @Override
    public long getConsumers() {
        return Native.memory(3);
    }

    @Override
    public long getWaiters() {
        return Native.memory(4);
    }
}
