// Counts the records that a framework delivers. After -Drecords of them, it prints what its consumers cost as JSON, and ends the JVM.

import java.lang.management.ManagementFactory;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import javax.management.JMException;
import javax.management.ObjectName;

public final class Meter {
    static final String SERVERS = System.getProperty("servers"), GROUP = System.getProperty("group");
    private static final int RECORDS = Integer.getInteger("records"), PARTITIONS = Integer.getInteger("partitions");
    private static final int SAMPLES = 4, RECORDS_PER_MS = 10;
    private static final Map<String, Integer> COUNTS = new HashMap<>();
    private static long records, beganNanos, sampleNanos, heapBytes, reportedBytes;

    /** Every record's value begins with the name of its partition and a space. */
    static synchronized void count(String value) {
        COUNTS.merge(value.substring(0, value.indexOf(' ')), 1, Integer::sum);
        if (++records == 1) {
            beganNanos = System.nanoTime();
        }
        if (records % RECORDS_PER_MS == 0) {
            LockSupport.parkNanos(1_000_000);
        }
        if (records % (RECORDS / SAMPLES) == 0) {
            sample();
        }
        if (records == RECORDS) {
            System.out.printf("{\"ms\": %d, \"heap\": %d, \"reported\": %d, \"least\": %d, \"received\": %d, \"fetches\": %d}%n",
                (System.nanoTime() - beganNanos - sampleNanos) / 1_000_000, heapBytes,
                Math.max(reportedBytes, sum("weir:type=Memory", "PeakBytes")), COUNTS.size() < PARTITIONS ? 0 : Collections.min(COUNTS.values()),
                sum("kafka.consumer:type=consumer-metrics,client-id=*", "incoming-byte-total"),
                sum("kafka.consumer:type=consumer-fetch-manager-metrics,client-id=*", "fetch-total"));
            Runtime.getRuntime().halt(0);
        }
    }

    private static void sample() {
        long began = System.nanoTime();
        System.gc();
        heapBytes = Math.max(heapBytes, ManagementFactory.getMemoryPoolMXBeans().stream().filter(it -> it.getCollectionUsage() != null)
            .mapToLong(it -> it.getCollectionUsage().getUsed()).sum());
        reportedBytes = Math.max(reportedBytes, sum("weir:type=Agent", "FetchedBytes"));
        sampleNanos += System.nanoTime() - began;
    }

    private static long sum(String pattern, String attribute) {
        try {
            var server = ManagementFactory.getPlatformMBeanServer();
            long sum = 0;
            for (ObjectName name : server.queryNames(new ObjectName(pattern), null)) {
                sum += ((Number) server.getAttribute(name, attribute)).longValue();
            }
            return sum;
        } catch (JMException e) {
            throw new IllegalStateException(e);
        }
    }
}
