package weir.agent.jdk.nio;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import weir.agent.jdk.nio.Jdk.BufferCache;
import weir.agent.jdk.nio.Jdk.DirectBuffer;

/** Keeps the current thread's cache of temporary buffers within two windows. A buffer that is in use is never in a cache. */
final class Cache {
    /** The caches that serve calls which the window cannot split. A virtual thread uses that of its carrier. */
    private static final Set<Object> UNTRIMMED = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    static ThreadLocal<?> caches;
    static Field buffers;
    static Field start;
    static Method free;
    /** The error boundary of the window. */
    static Consumer<Throwable> onFault;

    private Cache() {}

    /** The current thread's cache keeps its buffers from now on, as it does without the agent. */
    static void stopTrimming() {
        UNTRIMMED.add(caches.get());
    }

    /** Runs before a thread takes a temporary buffer. A gather takes up to 1,024, so this must not visit the whole cache. */
    static void trimFirst() {
        trim(1);
    }

    /** Runs after a call has returned its temporary buffers. */
    static void trim() {
        trim(Integer.MAX_VALUE);
    }

    private static void trim(int maxBuffers) {
        long limitBytes = 2L * Window.sizeBytes;
        try {
            while (limitBytes > 0 && cachedBytes(maxBuffers) > limitBytes && !UNTRIMMED.contains(caches.get())) {
                // Reflection may move a virtual thread to another carrier. Nothing between this look-up and the removal can.
                BufferCache cache = (BufferCache) caches.get();
                if (!cache.isEmpty()) {
                    free.invoke(null, cache.removeFirst());
                }
            }
        } catch (ReflectiveOperationException | RuntimeException | VirtualMachineError e) {
            // The caller's I/O must not fail for this.
            onFault.accept(e);
        }
    }

    /** Up to JDK 21, direct I/O caches aligned slices, and Util fails to free them. Nothing else refers to a slice's owner. */
    static ByteBuffer owner(ByteBuffer buffer) {
        Object owner = ((DirectBuffer) buffer).attachment();
        return owner instanceof ByteBuffer ? (ByteBuffer) owner : buffer;
    }

    private static long cachedBytes(int maxBuffers) throws IllegalAccessException {
        Object cache = caches.get();
        ByteBuffer[] ring = (ByteBuffer[]) buffers.get(cache);
        int first = start.getInt(cache);
        long bytes = 0;
        for (int i = 0; i < Math.min(ring.length, maxBuffers); i++) {
            ByteBuffer buffer = ring[(first + i) % ring.length];
            if (buffer == null) {
                break;
            }
            bytes += buffer.capacity();
        }
        return bytes;
    }
}
