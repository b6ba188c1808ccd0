package weir.agent.broker.pool;

import java.util.concurrent.atomic.AtomicLong;
import weir.agent.gc.Collector;
import weir.agent.gc.Footprint;
import weir.agent.gc.Heap;

/**
 * What the JVM's last collection has shown of a broker's heap. It never starts a collection, so any thread may ask.
 *
 * <p>The live heap has two parts. <i>Work</i> is what the agent counts: the buffers of the pools, and large decoded batches and requests.
 * <i>State</i> is the rest, which is Kafka's own. It includes old garbage until the JVM has collected that.
 */
public final class LiveHeap implements Pool.Room {
    public final long maxBytes = Runtime.getRuntime().maxMemory();
    /** Work below this size is never measured and never refused. */
    public final long largeBytes = maxBytes / 16;
    /** The collector and the other threads need the rest. */
    public final long capacityBytes = maxBytes - maxBytes / 32;
    private final AtomicLong workBytes = new AtomicLong();
    /** A collection has run at some time since the last sample, so it has seen at least this much work. */
    private final AtomicLong leastWorkBytes = new AtomicLong();
    private volatile long stateBytes;
    private volatile long leastStateBytes = Long.MAX_VALUE;
    private volatile Footprint footprint = Footprint.EXACT;
    private Heap heap;

    /** Until this is called, the heap seems to be empty. It loads the management classes, so a broker must have started. */
    public synchronized void watch() {
        if (heap == null) {
            footprint = Footprint.ofThisJvm();
            heap = new Heap();
            stateBytes = maxBytes;
            apply(heap.takeLatestSample());
        }
    }

    /** Reads the result of the last collection. Returns whether a full one has run since the last call. */
    public synchronized boolean sample() {
        if (heap == null) {
            return false;
        }
        Heap.Sample latest = heap.takeSample();
        apply(latest);
        return isFull(latest);
    }

    /** Counts work that has been allocated, or with a negative number, work that has become garbage. */
    @Override
    public void addWork(long bytes) {
        leastWorkBytes.accumulateAndGet(workBytes.addAndGet(bytes), Math::min);
    }

    public long stateBytes() {
        return stateBytes;
    }

    public long workBytes() {
        return workBytes.get();
    }

    /** It is negative in a heap that is fuller than its capacity. */
    @Override
    public long freeBytes() {
        return capacityBytes - stateBytes - workBytes();
    }

    /** What would be free if all that the state has grown since its least value were old garbage. A full collection resets that value. */
    @Override
    public long mostFreeBytes() {
        return capacityBytes - Math.min(stateBytes, leastStateBytes) - workBytes();
    }

    public long footprintBytes(long arrayBytes) {
        return footprint.of(arrayBytes);
    }

    private void apply(Heap.Sample latest) {
        long leastBytes = leastWorkBytes.getAndSet(workBytes());
        long collectedBytes = latest == null ? stateBytes : latest.liveBytes - leastBytes;
        stateBytes = Math.max(0, Math.min(collectedBytes, Collector.usedBytes() - workBytes()));
        leastStateBytes = isFull(latest) ? stateBytes : Math.min(leastStateBytes, stateBytes);
    }

    private boolean isFull(Heap.Sample latest) {
        return latest != null && (latest.isFull || heap.isConcurrent);
    }
}
