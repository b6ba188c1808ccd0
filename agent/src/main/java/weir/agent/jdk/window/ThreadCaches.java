package weir.agent.jdk.window;

import java.lang.reflect.Field;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import weir.agent.core.Internals;
import weir.agent.core.Text;

/** A snapshot of the bytes in each thread's cache of temporary buffers. It does not stop the threads. */
public final class ThreadCaches {
    private static final int MAX_GROUPS = 32;
    private static final int MAX_THREADS = 10;
    private final Class<?> cacheClass = Injection.jdkClass("Util$BufferCache");
    private final Field buffers = Internals.field(cacheClass, "buffers");
    private final Field locals = Internals.field(Thread.class, "threadLocals");
    private final Field table = Internals.field(locals.getType(), "table");
    private final Field value = Internals.field(table.getType().getComponentType(), "value");
    private final List<Holder> threads = new ArrayList<>();
    private final List<Slot> slots = new ArrayList<>();

    ThreadCaches() throws ReflectiveOperationException {
        // JDK 25 keeps the cache in a second map.
        Field holder = Internals.optionalField(Thread.class, "holder");
        Field terminating = holder == null ? null : Internals.optionalField(holder.getType(), "terminatingThreadLocals");
        for (Thread thread : allThreads()) {
            add(thread, terminating == null ? locals.get(thread) : terminating.get(holder.get(thread)));
        }
        threads.sort(Holder.LARGEST_FIRST);
    }

    public long totalBytes() {
        return threads.stream().mapToLong(thread -> thread.bytes).sum();
    }

    public Map<String, Long> bytesByGroup() {
        Map<String, Long> bytes = new LinkedHashMap<>();
        groups().forEach(group -> bytes.merge(Text.escape(group.name), group.bytes, Long::sum));
        return bytes;
    }

    /** The places of the caches that hold any bytes. */
    List<Slot> slots() {
        return slots;
    }

    void describe(List<String> lines) {
        lines.add("  cached bytes=" + totalBytes() + " threads=" + threads.size());
        groups().forEach(it -> lines.add("  group bytes=" + it.bytes + " threads=" + it.count + " name=" + Text.escape(it.name)));
        threads.stream().limit(MAX_THREADS).forEach(it -> lines.add("  thread bytes=" + it.bytes + " name=" + Text.escape(it.name)));
    }

    private List<Holder> groups() {
        Map<String, Holder> byName = new HashMap<>();
        for (Holder thread : threads) {
            String name = thread.name.replaceAll("[0-9]+", "N");
            if (byName.size() >= MAX_GROUPS && !byName.containsKey(name)) {
                name = "(others)";
            }
            byName.merge(name, new Holder(name, thread.bytes, 1), (a, b) -> new Holder(a.name, a.bytes + b.bytes, a.count + b.count));
        }
        List<Holder> groups = new ArrayList<>(byName.values());
        groups.sort(Holder.LARGEST_FIRST);
        return groups;
    }

    private void add(Thread thread, Object map) throws IllegalAccessException {
        for (Object entry : elements(table, map)) {
            Object cache = entry == null ? null : value.get(entry);
            long bytes = cacheClass.isInstance(cache) ? cachedBytes(cache) : 0;
            if (bytes > 0) {
                threads.add(new Holder(thread.getName(), bytes, 1));
                slots.add(new Slot(thread, entry, cache));
                return;
            }
        }
    }

    private long cachedBytes(Object cache) throws IllegalAccessException {
        long bytes = 0;
        for (Object buffer : elements(buffers, cache)) {
            bytes += buffer == null ? 0 : ((ByteBuffer) buffer).capacity();
        }
        return bytes;
    }

    /** Another thread's object may be seen before its fields are set. */
    private static Object[] elements(Field array, Object owner) throws IllegalAccessException {
        Object elements = owner == null ? null : array.get(owner);
        return elements == null ? new Object[0] : (Object[]) elements;
    }

    private static Thread[] allThreads() {
        ThreadGroup root = Thread.currentThread().getThreadGroup();
        while (root.getParent() != null) {
            root = root.getParent();
        }
        Thread[] all = new Thread[2 * root.activeCount() + 16];
        return Arrays.copyOf(all, root.enumerate(all));
    }

    /** The entry of a thread's ThreadLocalMap that holds its cache. */
    final class Slot {
        final Thread thread;
        private final Object entry;
        private final Object cache;

        Slot(Thread thread, Object entry, Object cache) {
            this.thread = thread;
            this.entry = entry;
            this.cache = cache;
        }

        /** Returns the old cache, which the thread may still be using. */
        Object replace(Object emptyCache) throws IllegalAccessException {
            value.set(entry, emptyCache);
            return cache;
        }
    }

    private static final class Holder {
        static final Comparator<Holder> LARGEST_FIRST = Comparator.comparingLong(holder -> -holder.bytes);
        final String name;
        final long bytes;
        final int count;

        Holder(String name, long bytes, int count) {
            this.name = name;
            this.bytes = bytes;
            this.count = count;
        }
    }
}
