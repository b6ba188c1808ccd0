// Kafka's client in the randomized runs, with the lines of tests/client/peers.py. It consumes, and produces the records of its input.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HexFormat;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public final class Program {
    public static void main(String[] args) {
        Properties properties = new Properties();
        for (int i = 2; i < args.length; i++) properties.put(args[i].split("=", 2)[0], args[i].split("=", 2)[1]);
        if (args[0].equals("both")) new Thread(() -> produce(args[1], properties)).start();
        var consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        System.out.println("client " + (consumer.metrics().keySet().stream().anyMatch(it -> it.name().equals("memory-pool-used")) ? "weir" : "stock"));
        consumer.subscribe(List.of(args[1]));
        while (true) {
            try {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    String place = record.topic() + " " + record.partition() + " " + record.offset();
                    System.out.println("record " + place + " " + record.timestamp() + " - x" + HexFormat.of().formatHex(record.value()));
                }
            } catch (KafkaException error) {
                System.out.println("error " + error);
            }
        }
    }

    static void produce(String topic, Properties properties) {
        var producer = new KafkaProducer<>(properties, new ByteArraySerializer(), new ByteArraySerializer());
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] words = line.split(" ");
            producer.send(new ProducerRecord<>(topic, Integer.valueOf(words[1]), null, words[0].getBytes()), (acked, error) ->
                System.out.println(error == null ? "acked " + words[0] + " " + acked.offset() : "error " + error));
        });
    }
}
