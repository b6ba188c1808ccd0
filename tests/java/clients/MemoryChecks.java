// Checks of what consumers share, and of their defaults. Arguments: the checks' names, the bootstrap servers and a topic whose one
// partition has at least 12 MB in records of 10 kB, each in a batch of its own.

import java.io.File;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import javax.management.ObjectName;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public class MemoryChecks {
    static final int MIB = 1 << 20;
    static String bootstrap;
    static TopicPartition partition;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[1];
        partition = new TopicPartition(arguments[2], 0);
        for (String name : arguments[0].split(",")) {
            System.out.println("proved: " + MemoryChecks.class.getDeclaredMethod(name).invoke(null));
        }
    }

    /** It also holds for Kafka's consumer. */
    static String pollSizes() throws Exception {
        try (var consumer = assigned()) {
            for (int round = 0; round < 6; round++) {
                int count = poll(consumer);
                check(count <= 104, count + " records in a poll");
                Thread.sleep(100);
            }
        }
        return "a poll returns no more than one fetch of a partition";
    }

    static String defaultMemory() throws Exception {
        for (Object[] shared : new Object[][] {{}, {"buffer.memory", 524_288}, {"buffer.memory", 32 * MIB, "value.serializer", "any"}}) {
            try (var consumer = assigned(shared)) {
                poll(consumer);
                until(() -> metric(consumer, "memory-pool-prefetched") > 0);
                Thread.sleep(500);
                check(metric(consumer, "memory-pool-used-max") < 2.5 * MIB, "the peak is " + metric(consumer, "memory-pool-used-max"));
            }
        }
        try (var consumer = assigned("buffer.memory", 32 * MIB)) {
            poll(consumer);
            until(() -> metric(consumer, "memory-pool-prefetched") > 4 * MIB);
        }
        return "only a consumer's own buffer.memory makes it prefetch more than one fetch, and a producer's is no error";
    }

    static String leaks() throws Exception {
        leak(8);
        until(() -> {
            System.gc();
            return attribute("Consumers") == 0 && threads() == 0;
        });
        return "consumers share threads, and are freed once they are unreachable, even with a listener that refers to them";
    }

    static void leak(int count) throws Exception {
        List<Object> all = new ArrayList<>();
        long first = 0;
        while (all.size() < count) {
            var consumer = open("group.id", "leak" + all.size());
            consumer.subscribe(List.of(partition.topic()), new ConsumerRebalanceListener() {
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    consumer.commitSync();
                }

                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                }
            });
            poll(consumer);
            all.add(consumer);
            first = first == 0 ? threads() : first;
        }
        System.gc();
        check(attribute("Consumers") == count && first > 0 && threads() < first + count / 2 && all.size() == count, threads() + " threads");
    }

    static String processLimit() throws Exception {
        System.setProperty("weir.memory", "lots");
        try {
            open();
            check(false, "an invalid limit was accepted");
        } catch (KafkaException e) {
            check(e.getCause().getMessage().contains("weir.memory"), e.toString());
        }
        System.setProperty("weir.memory", "4MiB");
        List<KafkaConsumer<byte[], byte[]>> idle = new ArrayList<>();
        while (idle.size() < 12) {
            var consumer = assigned("max.poll.records", 1);
            poll(consumer);
            consumer.pause(idle.size() % 2 == 0 ? List.of(partition) : List.of());
            idle.add(consumer);
        }
        try (var consumer = assigned("buffer.memory", 2 * MIB)) {
            while (consumer.position(partition) < 1200) {
                int count = poll(consumer);
                check(count <= 5, count + " records exceed the consumer's share of the copies");
            }
            check(metric(consumer, "buffer-total-bytes") == 2 * MIB && metric(consumer, "process-memory-limit") == 4 * MIB, "the metrics");
            check(metric(consumer, "process-memory-used") > 0 && attribute("Consumers") == 13, "the use");
        }
        idle.forEach(KafkaConsumer::close);
        check(attribute("LimitBytes") == 4 * MIB && attribute("PeakBytes") > MIB / 2 && attribute("PeakBytes") <= 4 * MIB, "the peak");
        until(() -> attribute("UsedBytes") == 0);
        return "weir.memory bounds all consumers, idle and paused ones starve nobody, and the MBean and the metrics show it";
    }

    static KafkaConsumer<byte[], byte[]> open(Object... pairs) {
        Map<String, Object> all = new HashMap<>(Map.of("bootstrap.servers", bootstrap, "auto.offset.reset", "earliest"));
        for (int i = 0; i < pairs.length; i += 2) {
            all.put((String) pairs[i], pairs[i + 1]);
        }
        return new KafkaConsumer<>(all, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    static KafkaConsumer<byte[], byte[]> assigned(Object... pairs) {
        var consumer = open(pairs);
        consumer.assign(List.of(partition));
        return consumer;
    }

    static int poll(KafkaConsumer<?, ?> consumer) {
        int count = consumer.poll(Duration.ofMinutes(1)).count();
        check(count > 0, "no records within a minute");
        return count;
    }

    static double metric(KafkaConsumer<?, ?> consumer, String name) {
        var found = consumer.metrics().values().stream().filter(metric -> metric.metricName().name().equals(name)).findAny();
        return (Double) found.orElseThrow().metricValue();
    }

    static long attribute(String name) throws Exception {
        return (Long) ManagementFactory.getPlatformMBeanServer().getAttribute(new ObjectName("weir:type=Memory"), name);
    }

    static long threads() {
        long count = 0;
        for (File task : new File("/proc/self/task").listFiles()) {
            try {
                count += Files.readString(task.toPath().resolve("comm")).startsWith("weir-consumer") ? 1 : 0;
            } catch (java.io.IOException ended) {
                continue;
            }
        }
        return count;
    }

    static void until(Callable<Boolean> condition) throws Exception {
        for (long end = System.nanoTime() + Duration.ofMinutes(1).toNanos(); !condition.call(); Thread.sleep(20)) {
            check(System.nanoTime() < end, "the condition did not hold within a minute");
        }
    }

    static void check(boolean condition, String seen) {
        if (!condition) {
            throw new AssertionError(seen);
        }
    }
}
