package weir.agent.application.memory;

import java.util.function.LongSupplier;
import weir.agent.core.Options;
import weir.agent.gc.Collector;
import weir.agent.gc.Heap;

/**
 * Sizes an application's memory=auto from the JVM's own collections. It never starts one.
 *
 * <p>Only a full collection raises the estimate of the application's own data. The others leave old garbage, which would keep the fetches
 * of a healthy application small.
 */
final class FreeHeap {
    private final Heap heap = new Heap();
    private long ownBytes = Collector.usedBytes();
    private long limitBytes = shareBytes(heap.capacityBytes(), ownBytes);

    /** Two thirds of what is free, because the consumers can exceed a soft limit by half. */
    static long shareBytes(long ceilingBytes, long ownBytes) {
        return Math.max(Math.max(Options.MIN_MEMORY_BYTES, ceilingBytes / 50), (ceilingBytes - Math.max(0, ownBytes)) / 3 * 2);
    }

    long limitBytes(LongSupplier fetchedBytes) {
        for (Heap.Sample sample : heap.takeSamples()) {
            ownBytes = sample.isFull ? sample.liveBytes - fetchedBytes.getAsLong() : Math.min(ownBytes, sample.liveBytes);
            limitBytes = shareBytes(heap.capacityBytes(), ownBytes);
        }
        return limitBytes;
    }
}
