import com.sun.management.HotSpotDiagnosticMXBean;
import java.lang.management.ManagementFactory;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;

/**
 * Fills `entries` with cycles, shared objects, weak references and a chain, and dumps the heap. It then prints the bytes that the
 * collector frees when the field is cleared. The arguments are the seed, the links of the chain and the dump.
 */
public class SeededHeap {
    static Map<String, Entry> entries = new HashMap<>();
    static final List<byte[]> shared = new ArrayList<>();

    static class Link {
        Link next;
    }

    static class Entry {
        Entry peer;
        byte[] payload;
        WeakReference<byte[]> cached;
        Link chain;
        short flags;
    }

    static void fill(Random random, int links) {
        List<Entry> all = new ArrayList<>();
        for (int number = 4_000 + random.nextInt(2_000); number > 0; number--) {
            Entry entry = new Entry();
            entry.payload = new byte[random.nextInt(400)];
            entry.cached = new WeakReference<>(new byte[random.nextInt(400)]);
            if (random.nextInt(8) == 0) {
                shared.add(entry.payload);
            }
            all.add(entry);
            entries.put("key" + number, entry);
        }
        all.forEach(entry -> entry.peer = all.get(random.nextInt(all.size())));
        for (Entry first = all.get(0); links > 0; links--) {
            Link link = new Link();
            link.next = first.chain;
            first.chain = link;
        }
    }

    static long usedAfterCollection() throws InterruptedException {
        // A cleared reference stays alive until the JVM has handled it, which a marker from a later collection shows.
        System.gc();
        var handled = new ReferenceQueue<Object>();
        var marker = new WeakReference<>(new Object(), handled);
        System.gc();
        handled.remove();
        marker.clear();
        System.gc();
        return Runtime.getRuntime().totalMemory() - Runtime.getRuntime().freeMemory();
    }

    public static void main(String[] arguments) throws Exception {
        fill(new Random(Long.parseLong(arguments[0])), Integer.parseInt(arguments[1]));
        ManagementFactory.getPlatformMXBean(HotSpotDiagnosticMXBean.class).dumpHeap(arguments[2], false);
        long before = usedAfterCollection();
        entries = null;
        System.out.println(before - usedAfterCollection());
    }
}
