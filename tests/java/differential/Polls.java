import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Prints what each poll returns, and when: `SCENARIO BOOTSTRAP_SERVERS TOPIC`. */
public final class Polls {
    private static final Duration TIMEOUT = Duration.ofMinutes(1);
    private static final boolean HAS_NEXT_OFFSETS =
        List.of(ConsumerRecords.class.getMethods()).stream().anyMatch(method -> method.getName().equals("nextOffsets"));

    private static String servers;
    private static String topic;

    public static void main(String[] args) throws Exception {
        servers = args[1];
        topic = args[2];
        Polls.class.getDeclaredMethod(args[0]).invoke(null);
    }

    /** Reads each partition to its end from each offset. */
    static void transactions() {
        for (String isolation : List.of("read_committed", "read_uncommitted")) {
            for (int maxRecords : List.of(1, 2, 500)) {
                try (KafkaConsumer<byte[], byte[]> consumer = open(Map.of("isolation.level", isolation, "max.poll.records", maxRecords))) {
                    consumer.endOffsets(partitions(consumer)).forEach((partition, end) -> {
                        consumer.assign(List.of(partition));
                        for (long start = 0; start < end; start++) {
                            consumer.seek(partition, start);
                            List<String> polls = new ArrayList<>();
                            while (consumer.position(partition) < end) {
                                polls.add(poll(consumer) + " position " + consumer.position(partition));
                            }
                            System.out.println(isolation + " " + maxRecords + " of " + partition + " from " + start + "\t" + polls);
                        }
                    });
                }
            }
        }
    }

    /** Polls a backlog that one fetch brings. */
    static void backlog() throws InterruptedException {
        try (KafkaConsumer<byte[], byte[]> consumer = open(Map.of("max.poll.records", 5000))) {
            List<TopicPartition> partitions = partitions(consumer);
            long left = consumer.endOffsets(partitions).values().stream().mapToLong(end -> end).sum();
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            // weir's consumer fetches without a poll, and a poll would return the part of the response that has arrived.
            while (metric(consumer, "buffer-total-bytes") > 0 && !(metric(consumer, "fetch-size-max") > 0)) {
                Thread.sleep(10);
            }
            List<Integer> sizes = new ArrayList<>();
            for (; left > 0; left -= sizes.get(sizes.size() - 1)) {
                sizes.add(consumer.poll(TIMEOUT).count());
            }
            System.out.println("sizes\t" + sizes);
        }
    }

    /** The value of a metric of the whole consumer, or 0 if there is no such metric. */
    private static double metric(KafkaConsumer<?, ?> consumer, String name) {
        return consumer.metrics().values().stream().filter(metric -> metric.metricName().name().equals(name))
            .mapToDouble(metric -> (double) metric.metricValue()).max().orElse(0);
    }

    private static String poll(KafkaConsumer<byte[], byte[]> consumer) {
        long startNs = System.nanoTime();
        ConsumerRecords<byte[], byte[]> records = consumer.poll(TIMEOUT);
        if (System.nanoTime() - startNs >= TIMEOUT.toNanos()) {
            throw new AssertionError("a poll of " + consumer.assignment() + " returned only at its timeout");
        }
        List<Long> offsets = new ArrayList<>();
        for (ConsumerRecord<byte[], byte[]> record : records) {
            offsets.add(record.offset());
        }
        return offsets + " of " + records.partitions() + (HAS_NEXT_OFFSETS ? " next " + records.nextOffsets() : "");
    }

    private static List<TopicPartition> partitions(KafkaConsumer<?, ?> consumer) {
        List<TopicPartition> partitions = new ArrayList<>();
        for (PartitionInfo info : consumer.partitionsFor(topic)) {
            partitions.add(new TopicPartition(topic, info.partition()));
        }
        return partitions;
    }

    private static KafkaConsumer<byte[], byte[]> open(Map<String, Object> settings) {
        Map<String, Object> properties = new HashMap<>(settings);
        properties.putAll(Map.of("bootstrap.servers", servers, "fetch.max.wait.ms", 10));
        return new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }
}
