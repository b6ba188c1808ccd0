import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Copies the records that one topic has now to another topic. It uses only Kafka's own clients. */
public final class Copy {
    public static void main(String[] args) throws Exception {
        if (args.length != 3) {
            System.err.println("usage: Copy.java BOOTSTRAP_SERVER SOURCE TARGET");
            System.exit(2);
        }
        String server = args[0], source = args[1], target = args[2];
        Map<String, Object> reading = Map.of(
            "bootstrap.servers", server, "isolation.level", "read_committed", "auto.offset.reset", "earliest", "allow.auto.create.topics", false);
        AtomicReference<Exception> failure = new AtomicReference<>();
        long copied = 0;

        try (var consumer = new KafkaConsumer<>(reading, new ByteArrayDeserializer(), new ByteArrayDeserializer());
             var producer = new KafkaProducer<>(Map.of("bootstrap.servers", server), new ByteArraySerializer(), new ByteArraySerializer())) {
            List<TopicPartition> partitions = consumer.partitionsFor(source).stream().map(it -> new TopicPartition(source, it.partition())).toList();
            if (partitions.isEmpty()) {
                throw new IllegalArgumentException("the topic " + source + " does not exist");
            }
            consumer.assign(partitions);
            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);

            while (failure.get() == null && partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    var copy = new ProducerRecord<>(target, null, record.timestamp(), record.key(), record.value(), record.headers());
                    producer.send(copy, (metadata, error) -> failure.compareAndSet(null, error));
                    copied++;
                }
            }
        }
        if (failure.get() != null) {
            throw failure.get();
        }
        System.out.println("copied " + copied + " records");
    }
}
