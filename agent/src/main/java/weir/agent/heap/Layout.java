package weir.agent.heap;

import java.lang.management.ManagementFactory;
import java.lang.management.MemoryType;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.management.JMException;
import javax.management.openmbean.CompositeData;
import weir.agent.core.Collector;

/** Where the collector can place a large array. Its fields are final, so threads can share it without a lock. */
final class Layout {
    private static final int ARRAY_HEADER_BYTES = 16;
    /** A row of VM.info for a region with a large array or the JVM's archive. The group is its index. */
    private static final Pattern FIXED_REGION = Pattern.compile("(?m)^\\| *(\\d{1,9})\\|[^|]*\\| *\\d+%\\| ?(?:HS|HC|OA|CA|A)\\|");

    /** An array must fit in one generation. */
    final long largestPoolBytes;
    private final long maxBytes;
    /** 0 unless the collector is G1. */
    private final long regionBytes = regionBytes();
    /** Java 8 does not list its regions, and Java 21 moves large arrays before it gives up. */
    private final boolean hasFixedRegions = regionBytes > 0 && System.getProperty("java.specification.version").matches("9|1\\d|20");

    Layout(long maxBytes) {
        this.maxBytes = maxBytes;
        largestPoolBytes = ManagementFactory.getMemoryPoolMXBeans().stream().filter(pool -> pool.getType() == MemoryType.HEAP)
            .mapToLong(pool -> pool.getUsage().getMax()).filter(bytes -> bytes > 0).max().orElse(maxBytes);
    }

    /** G1 gives whole regions to an array of more than half a region. */
    long footprintBytes(long arrayBytes) {
        long bytes = arrayBytes + ARRAY_HEADER_BYTES;
        return regionBytes == 0 || bytes <= regionBytes / 2 ? bytes : (bytes + regionBytes - 1) / regionBytes * regionBytes;
    }

    /** The largest gap between G1's large arrays, once the other objects have filled the lowest gaps. Garbage counts as live. */
    long largestGapBytes() {
        List<Long> gapEnds = new ArrayList<>();
        Matcher region = FIXED_REGION.matcher(hasFixedRegions ? vmInfo() : "");
        while (region.find()) {
            gapEnds.add(Long.parseLong(region.group(1)) * regionBytes);
        }
        if (gapEnds.isEmpty()) {
            return Long.MAX_VALUE;
        }
        long movableBytes = Collector.usedBytes() - gapEnds.size() * regionBytes;
        gapEnds.add(maxBytes);
        long largestBytes = 0;
        long start = 0;
        for (long end : gapEnds) {
            largestBytes = Math.max(largestBytes, end - start - Math.max(0, movableBytes));
            movableBytes -= end - start;
            start = end + regionBytes;
        }
        return largestBytes;
    }

    private static String vmInfo() {
        try {
            return (String) Collector.invoke("DiagnosticCommand", "vmInfo");
        } catch (JMException | RuntimeException e) {
            return "";
        }
    }

    private static long regionBytes() {
        try {
            Object option = Collector.invoke("HotSpotDiagnostic", "getVMOption", "G1HeapRegionSize");
            return Long.parseLong((String) ((CompositeData) option).get("value"));
        } catch (JMException | RuntimeException e) {
            return 0;
        }
    }
}
