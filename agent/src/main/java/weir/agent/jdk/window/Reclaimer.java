package weir.agent.jdk.window;

import java.lang.reflect.Constructor;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import weir.agent.core.Internals;

/**
 * Frees the cached buffers of other threads, without a garbage collection and without a lock in their I/O.
 *
 * <p>It works like read-copy-update. First a thread's cache is replaced with an empty one. A thread refers to its cache only within a few
 * methods, and looks it up again in each. So once a later stack trace shows none of them, the old cache has no other user, and is freed.
 * A buffer that is in use is in neither cache.
 */
final class Reclaimer {
    /** The classes that refer to a cache. A carrier's trace shows only a Continuation in place of the frames of its virtual thread. */
    private static final Pattern CACHE_USERS = Pattern.compile(
        "sun\\.nio\\.ch\\.(Util|WeirCache)(\\$.*)?|jdk\\.internal\\.(misc\\.TerminatingThreadLocal|vm\\.Continuation)");
    private final Class<?> cacheClass = Injection.jdkClass("Util$BufferCache");
    private final Constructor<?> newCache = cacheClass.getDeclaredConstructor();
    private final Method isEmpty = Internals.method(cacheClass, "isEmpty");
    private final Method removeFirst = Internals.method(cacheClass, "removeFirst");
    private final Method free = Internals.method(Injection.jdkClass("Util"), "free", ByteBuffer.class);
    /** The caches that are replaced but not yet freed: at most one for each thread. */
    private final Map<Thread, Object> retired = new IdentityHashMap<>();
    private volatile long freedBytes;

    Reclaimer() throws ReflectiveOperationException {
        newCache.setAccessible(true);
    }

    long freedBytes() {
        return freedBytes;
    }

    /** Frees the caches if they hold what an allocation lacks. Otherwise a JVM that keeps failing would also keep pausing. */
    synchronized void freeFor(long wantedBytes, DirectMemory memory) throws ReflectiveOperationException {
        freeRetired();
        long missingBytes = wantedBytes - (memory.limitBytes - memory.usedBytes());
        if (missingBytes > 0 && new ThreadCaches().totalBytes() >= missingBytes) {
            freeIdle();
        }
    }

    /** Frees the cache of each thread that is not using it at this moment. */
    synchronized void freeIdle() throws ReflectiveOperationException {
        Map<ThreadCaches.Slot, Object> emptyCaches = new HashMap<>();
        List<ThreadCaches.Slot> slots = new ThreadCaches().slots();
        for (ThreadCaches.Slot slot : slots) {
            emptyCaches.put(slot, newCache.newInstance());
        }
        if (!slots.isEmpty()) {
            // This safepoint also makes the fields of the empty caches visible to all threads.
            Map<Thread, StackTraceElement[]> traces = Thread.getAllStackTraces();
            for (ThreadCaches.Slot slot : slots) {
                if (!retired.containsKey(slot.thread) && !mayUseCache(slot.thread, traces)) {
                    retired.put(slot.thread, slot.replace(emptyCaches.get(slot)));
                }
            }
        }
        freeRetired();
    }

    /** Frees the replaced caches that their threads have left. */
    synchronized void freeRetired() throws ReflectiveOperationException {
        if (retired.isEmpty()) {
            return;
        }
        Map<Thread, StackTraceElement[]> traces = Thread.getAllStackTraces();
        for (Iterator<Thread> threads = retired.keySet().iterator(); threads.hasNext();) {
            Thread thread = threads.next();
            if (!mayUseCache(thread, traces)) {
                drain(retired.get(thread));
                threads.remove();
            }
        }
    }

    private void drain(Object cache) throws ReflectiveOperationException {
        while (!(Boolean) isEmpty.invoke(cache)) {
            ByteBuffer buffer = (ByteBuffer) removeFirst.invoke(cache);
            free.invoke(null, buffer);
            freedBytes += buffer.capacity();
        }
    }

    private static boolean mayUseCache(Thread thread, Map<Thread, StackTraceElement[]> traces) {
        StackTraceElement[] frames = traces.get(thread);
        if (frames == null) {
            return thread.isAlive();
        }
        for (StackTraceElement frame : frames) {
            if (frame.getClassName().equals("java.nio.Bits") && frame.getMethodName().equals("reserveMemory")) {
                // Util has finished with the cache when it allocates a buffer.
                return false;
            } else if (CACHE_USERS.matcher(frame.getClassName()).matches()) {
                return true;
            }
        }
        return false;
    }
}
