import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The calls of test_retries.py, which describes the input and the output. */
public class Calls {
    private final Properties config = new Properties();
    private KafkaProducer<String, String> producer;
    private KafkaConsumer<String, String> consumer;

    Calls(String bootstrap, String name) {
        config.putAll(Map.of("bootstrap.servers", bootstrap, "client.id", name));
    }

    private KafkaProducer<String, String> producer() {
        if (producer == null) {
            producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        }
        return producer;
    }

    private synchronized void call(String name, String operation) throws Exception {
        switch (operation) {
            case "produce" -> producer().send(new ProducerRecord<>("t", "x")).get();
            case "consume" -> {
                config.putAll(Map.of("group.id", name, "auto.offset.reset", "earliest", "enable.auto.commit", "false"));
                consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
                consumer.subscribe(List.of("t"));
                consumer.poll(Duration.ofMinutes(2)).iterator().next();
            }
            case "commit" -> consumer.commitSync();
            case "create" -> {
                try (Admin admin = Admin.create(config)) {
                    admin.createTopics(List.of(new NewTopic(UUID.randomUUID().toString(), 1, (short) 1))).all().get();
                }
            }
            default -> {
                if (producer == null) {
                    config.put("transactional.id", name);
                    producer().initTransactions();
                }
                producer.beginTransaction();
                call(name, "produce");
                producer.commitTransaction();
            }
        }
    }

    public static void main(String[] args) {
        Map<String, Calls> clients = new ConcurrentHashMap<>();
        for (Scanner words = new Scanner(System.in); words.hasNext();) {
            String name = words.next();
            String operation = words.next();
            new Thread(() -> {
                try {
                    clients.computeIfAbsent(name, it -> new Calls(args[0], it)).call(name, operation);
                    System.out.println(name + " ok");
                } catch (Exception error) {
                    System.out.println(name + " " + error);
                }
            }).start();
        }
    }
}
