package weir.agent.nio;

import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import weir.agent.nio.Jdk.BufferCache;

/** Keeps the current thread's cache of temporary buffers within two windows. A buffer that is in use is never in a cache. */
final class Cache {
    static ThreadLocal<?> caches;
    static Field buffers;
    static Field start;
    static Method free;

    private Cache() {}

    /** Runs before a thread takes a temporary buffer, and after it has returned one. */
    static void trim() {
        long limitBytes = 2L * Window.sizeBytes;
        try {
            while (limitBytes > 0 && cachedBytes() > limitBytes) {
                // Reflection may move a virtual thread to another carrier. Nothing between this look-up and the removal can.
                BufferCache cache = (BufferCache) caches.get();
                if (!cache.isEmpty()) {
                    release(cache.removeFirst());
                }
            }
        } catch (IllegalAccessException | RuntimeException | VirtualMachineError e) {
            // The caller's I/O must not fail for this. Its next I/O trims again.
        }
    }

    private static void release(ByteBuffer buffer) throws IllegalAccessException {
        try {
            free.invoke(null, buffer);
        } catch (InvocationTargetException e) {
            // Up to JDK 21, direct I/O caches slices, which only the garbage collector can free.
        }
    }

    private static long cachedBytes() throws IllegalAccessException {
        Object cache = caches.get();
        ByteBuffer[] ring = (ByteBuffer[]) buffers.get(cache);
        int first = start.getInt(cache);
        long bytes = 0;
        for (int i = 0; i < ring.length; i++) {
            ByteBuffer buffer = ring[(first + i) % ring.length];
            if (buffer == null) {
                break;
            }
            bytes += buffer.capacity();
        }
        return bytes;
    }
}
