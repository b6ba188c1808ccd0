import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Prints a topic's records at both isolation levels, and creates it if it is missing. Arguments: address, topic, partitions. */
public class ReadAll {
    public static void main(String[] args) throws Exception {
        String address = args[0], topic = args[1];
        int count = Integer.parseInt(args[2]);
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", address))) {
            if (!admin.listTopics().names().get().contains(topic)) {
                admin.createTopics(List.of(new NewTopic(topic, count, (short) 1).configs(Map.of("retention.ms", "-1")))).all().get();
            }
        }
        var partitions = IntStream.range(0, count).mapToObj(index -> new TopicPartition(topic, index)).toList();
        for (String isolation : List.of("read_uncommitted", "read_committed")) {
            Map<String, Object> config = Map.of("bootstrap.servers", address, "isolation.level", isolation, "auto.offset.reset", "earliest");
            try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                consumer.assign(partitions);
                var ends = consumer.endOffsets(partitions);
                long deadline = System.nanoTime() + Duration.ofMinutes(2).toNanos();
                while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                    if (System.nanoTime() - deadline > 0) {
                        throw new IllegalStateException("the consumer does not reach " + ends);
                    }
                    for (var it : consumer.poll(Duration.ofMillis(100))) {
                        System.out.println(isolation + " " + it.partition() + " " + it.offset() + " " + it.timestamp() + " " + it.key()[0]);
                    }
                }
            }
        }
    }
}
