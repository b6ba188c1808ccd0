import com.sun.management.OperatingSystemMXBean;
import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Reads a topic in rounds, and copies it to a second one if that is named: `BOOTSTRAP SOURCE RECORDS ROUNDS [TARGET]`.
 * It prints the records per CPU-second of the second half of the rounds.
 */
public final class Copier {
    public static void main(String[] arguments) {
        int records = Integer.parseInt(arguments[2]);
        int rounds = Integer.parseInt(arguments[3]);
        var system = (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
                var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            consumer.assign(List.of(new TopicPartition(arguments[1], 0)));
            long startNs = 0;
            for (int round = 0; round < rounds; round++) {
                startNs = round == rounds / 2 ? system.getProcessCpuTime() : startNs;
                consumer.seekToBeginning(consumer.assignment());
                for (int count = 0; count < records; ) {
                    for (var record : consumer.poll(Duration.ofSeconds(1))) {
                        count++;
                        if (arguments.length > 4) {
                            producer.send(new ProducerRecord<>(arguments[4], record.value()));
                        }
                    }
                }
                producer.flush();
            }
            System.out.println(1e9 * records * (rounds - rounds / 2) / (system.getProcessCpuTime() - startNs));
        }
    }
}
