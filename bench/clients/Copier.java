import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Reads a topic once for each line of its input, and copies it to a second one if that is named: `BOOTSTRAP SOURCE RECORDS [TARGET]`.
 * It prints the number of records after each round.
 */
public final class Copier {
    public static void main(String[] arguments) {
        int records = Integer.parseInt(arguments[2]);
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
                var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            consumer.assign(List.of(new TopicPartition(arguments[1], 0)));
            for (var input = new Scanner(System.in); input.hasNextLine(); input.nextLine()) {
                consumer.seekToBeginning(consumer.assignment());
                int count = 0;
                while (count < records) {
                    for (var record : consumer.poll(Duration.ofSeconds(1))) {
                        count++;
                        if (arguments.length > 3) {
                            producer.send(new ProducerRecord<>(arguments[3], record.value()));
                        }
                    }
                }
                producer.flush();
                System.out.println(count);
            }
        }
    }
}
