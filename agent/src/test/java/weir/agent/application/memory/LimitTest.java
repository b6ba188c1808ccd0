package weir.agent.application.memory;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.lang.management.GarbageCollectorMXBean;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import weir.agent.gc.Collector;

/** An application's memory=auto, in a real heap of 128 MiB. */
final class LimitTest {
    private static final int MIB = 1 << 20;
    private final List<byte[]> live = new ArrayList<>();
    private final Limit limit = new Limit();

    @Test
    void autoFollowsTheCollectionsOfTheJvmAndLeavesTheProducersAlone() {
        limit.resize(Runtime.getRuntime().maxMemory(), true);
        long emptyBytes = fetchLimitAfterCollection(0);
        assertEquals(2 * (Runtime.getRuntime().maxMemory() - Collector.usedBytes()) / 3.0, emptyBytes, 2 * MIB);
        while (live.size() < 90 * 256) {
            live.add(new byte[4080]);
        }
        long collections = collections();
        limit.followHeap(() -> 0);
        assertEquals(collections, collections());
        assertEquals(emptyBytes - 60 * MIB, fetchLimitAfterCollection(0), 2 * MIB);
        assertEquals(emptyBytes - 40 * MIB, fetchLimitAfterCollection(30 * MIB), 2 * MIB, "fetches are not the application's own data");
        assertEquals(Long.MAX_VALUE, limit.forProducers());
        live.clear();
        assertEquals(emptyBytes, fetchLimitAfterCollection(0), 2 * MIB);
    }

    private long fetchLimitAfterCollection(long fetchedBytes) {
        Collector.collectFully();
        limit.followHeap(() -> fetchedBytes);
        return limit.forFetches();
    }

    private static long collections() {
        return ManagementFactory.getGarbageCollectorMXBeans().stream().filter(it -> it.getName().contains("Old"))
            .mapToLong(GarbageCollectorMXBean::getCollectionCount).sum();
    }
}
