package weir.agent.gc;

import com.sun.management.GcInfo;
import java.lang.management.GarbageCollectorMXBean;
import java.lang.management.ManagementFactory;
import java.lang.management.MemoryPoolMXBean;
import java.lang.management.MemoryType;
import java.lang.management.MemoryUsage;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.Map;

/** Measures the heap after each collection. It is not thread-safe. */
public final class Heap {
    /** These stop the application and leave no garbage. */
    private static final List<String> FULL_COLLECTORS = Arrays.asList("MarkSweepCompact", "PS MarkSweep", "G1 Old Generation");
    private static final Comparator<Sample> BY_END = Comparator.<Sample>comparingLong(it -> it.endMs).thenComparing(it -> it.isFull);

    /** Whether the application allocates during every collection, as with ZGC. The heap can then fill up before a cycle ends. */
    public final boolean isConcurrent;
    private final List<GarbageCollectorMXBean> collectors = new ArrayList<>(ManagementFactory.getGarbageCollectorMXBeans());
    private final List<MemoryPoolMXBean> pools = new ArrayList<>(ManagementFactory.getMemoryPoolMXBeans());
    private final long[] counts;

    public Heap() {
        // These count pauses within a concurrent cycle, which leave the young garbage in place.
        collectors.removeIf(collector -> collector.getName().endsWith(" Pauses") || collector.getName().equals("G1 Concurrent GC"));
        pools.removeIf(pool -> pool.getType() != MemoryType.HEAP);
        isConcurrent = collectors.stream().anyMatch(collector -> collector.getName().endsWith(" Cycles"));
        counts = collectors.stream().mapToLong(GarbageCollectorMXBean::getCollectionCount).toArray();
    }

    /** What can stay live. A full collection leaves nothing in a survivor space, and the parallel collector resizes those. */
    public long capacityBytes() {
        long bytes = 0;
        for (MemoryPoolMXBean pool : pools) {
            bytes += pool.getName().contains("Survivor") ? 0 : Math.max(0, pool.getUsage().getMax());
        }
        bytes = bytes == 0 ? Runtime.getRuntime().maxMemory() : Math.min(bytes, Runtime.getRuntime().maxMemory());
        // A concurrent collector frees nothing without free pages to copy to.
        return isConcurrent ? bytes - Math.min(bytes / 8, (16 << 20) + bytes / 32) : bytes;
    }

    /** The last collection of each collector that has run since the last call, with the latest at the end. */
    public List<Sample> takeSamples() {
        List<Sample> samples = new ArrayList<>();
        for (int index = 0; index < counts.length; index++) {
            long count = collectors.get(index).getCollectionCount();
            if (count != counts[index]) {
                samples.add(new Sample(collectors.get(index)));
                counts[index] = count;
            }
        }
        samples.sort(BY_END);
        return samples;
    }

    /** The latest collection since the last call, or null. */
    public Sample takeSample() {
        List<Sample> samples = takeSamples();
        return samples.isEmpty() ? null : samples.get(samples.size() - 1);
    }

    /** As {@link #takeSample}, but it also returns a collection from before this object was created. */
    public Sample takeLatestSample() {
        Arrays.fill(counts, 0);
        return takeSample();
    }

    /** The heap at the end of a collector's last collection. */
    public final class Sample {
        public final long liveBytes;
        public final boolean isFull;
        private final long endMs;

        Sample(GarbageCollectorMXBean collector) {
            GcInfo info = ((com.sun.management.GarbageCollectorMXBean) collector).getLastGcInfo();
            long bytes = Long.MAX_VALUE;
            if (info != null) {
                Map<String, MemoryUsage> usage = info.getMemoryUsageAfterGc();
                bytes = pools.stream().map(pool -> usage.get(pool.getName())).mapToLong(it -> it == null ? 0 : it.getUsed()).sum();
            }
            // A concurrent cycle may have freed more since.
            liveBytes = Math.min(bytes, Collector.usedBytes());
            isFull = info != null && FULL_COLLECTORS.contains(collector.getName());
            endMs = info == null ? 0 : info.getEndTime();
        }
    }
}
