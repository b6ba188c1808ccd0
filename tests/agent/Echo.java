import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** For each line of its input, it produces records, and reads them back in order with a new consumer. The argument is the broker. */
public final class Echo {
    private static final int RECORDS = 300;

    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0], "fetch.max.wait.ms", 10, "max.poll.records", 100);
        TopicPartition partition = new TopicPartition("echo", 0);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            while (input.readLine() != null) {
                List<Future<RecordMetadata>> sent = IntStream.range(0, RECORDS)
                    .mapToObj(number -> producer.send(new ProducerRecord<>("echo", "" + number, "x".repeat(1000)))).toList();
                for (Future<RecordMetadata> result : sent) {
                    result.get();
                }
                int count = 0;
                try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
                    consumer.assign(List.of(partition));
                    consumer.seek(partition, sent.get(0).get().offset());
                    while (count < RECORDS) {
                        for (var record : consumer.poll(Duration.ofSeconds(1))) {
                            if (!record.key().equals("" + count++)) {
                                throw new AssertionError(record.key() + " in place of " + (count - 1));
                            }
                        }
                    }
                }
                System.out.println("echoed " + count);
            }
        }
    }
}
