package weir.agent.heap;

import java.lang.ref.WeakReference;
import java.util.function.LongSupplier;

/** Finds out whether the heap can hold a very large request, without the OutOfMemoryError that can end the JVM. */
final class Headroom {
    /** This part of the heap stays free for the collector and for Kafka. A request that is smaller than it is not checked. */
    private static final int MARGIN_DIVISOR = 16;
    private final Runtime runtime = Runtime.getRuntime();
    private final long marginBytes = runtime.maxMemory() / MARGIN_DIVISOR;
    private final Pool clients;
    private final LongSupplier heldBytes;
    private Long measuredAtNs;
    private long measuredBytes;

    /** {@code heldBytes} is the sum of all pools. */
    Headroom(Pool clients, LongSupplier heldBytes) {
        this.clients = clients;
        this.heldBytes = heldBytes;
    }

    /** False if the request would not fit even beside empty pools. */
    boolean canHold(int bytes) {
        return bytes <= marginBytes || bytes <= freeBytes() || bytes <= measure();
    }

    /** Garbage counts as used. */
    private long freeBytes() {
        return runtime.maxMemory() - marginBytes - runtime.totalMemory() + runtime.freeMemory();
    }

    private synchronized long measure() {
        if (measuredAtNs == null || System.nanoTime() - measuredAtNs >= Pool.HEADROOM_NS) {
            long heldBefore = heldBytes.getAsLong();
            WeakReference<Object> garbage = new WeakReference<>(new Object());
            System.gc();
            // With -XX:+DisableExplicitGC, only the allocation itself can tell.
            measuredBytes = garbage.get() != null ? Long.MAX_VALUE : freeBytes() + Math.max(heldBefore, heldBytes.getAsLong());
            measuredAtNs = System.nanoTime();
            clients.setHeadroom(measuredBytes);
        }
        return measuredBytes;
    }
}
