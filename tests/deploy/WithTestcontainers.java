// Uses an image through Testcontainers' KafkaContainer, as an application's test does. Its argument is the image's name.

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.testcontainers.containers.Container.ExecResult;
import org.testcontainers.containers.ExecConfig;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.Network;
import org.testcontainers.images.builder.Transferable;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

public class WithTestcontainers {
    private static final Duration TIMEOUT = Duration.ofMinutes(2);

    /**
     * KafkaContainer runs its start script as soon as the file exists, which fails with any image if the copy is not complete
     * (issue 11682 of testcontainers-java). Here the script gets its name only after the copy.
     */
    private static final class AtomicallyStarted extends KafkaContainer {
        AtomicallyStarted(DockerImageName image) {
            super(image);
        }

        @Override
        public void copyFileToContainer(Transferable content, String path) {
            super.copyFileToContainer(content, path + ".part");
            try {
                ExecResult result = execInContainer(ExecConfig.builder().user("0").command(new String[] {"mv", path + ".part", path}).build());
                check(result.getExitCode() == 0, "mv succeeds: " + result);
            } catch (IOException | InterruptedException e) {
                throw new IllegalStateException(e);
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        DockerImageName image = DockerImageName.parse(arguments[0]).asCompatibleSubstituteFor("apache/kafka");
        try (Network network = Network.newNetwork();
             KafkaContainer kafka = new AtomicallyStarted(image).withNetwork(network).withListener("kafka:19092").withStartupTimeout(TIMEOUT);
             GenericContainer<?> neighbour = new GenericContainer<>(image).withNetwork(network).withCommand("sleep", "infinity")) {
            kafka.start();
            check(run(kafka, "pgrep", "--list-name", "^(weir|java)$").matches("\\d+ weir\n"), "weir and no JVM runs");
            System.out.println("proved: KafkaContainer starts weir and sees that it is ready");

            produce(kafka.getBootstrapServers());
            check(consume(kafka.getBootstrapServers()).equals("first"), "the group reads the record");
            System.out.println("proved: a group reads a transaction's record through the mapped port");

            neighbour.start();
            String topics = run(neighbour, "/opt/kafka/bin/kafka-topics.sh", "--bootstrap-server", "kafka:19092", "--list");
            check(topics.lines().anyMatch("orders"::equals), "the topic is in " + topics);
            System.out.println("proved: kafka-topics.sh in another container uses the listener of withListener");
            System.out.print(kafka.getLogs());
        }
        System.exit(0);
    }

    private static void produce(String bootstrap) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "transactional.id", "writer");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("orders", "first"));
            producer.commitTransaction();
        }
    }

    private static String consume(String bootstrap) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", "readers", "auto.offset.reset", "earliest",
            "isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            return consumer.poll(TIMEOUT).iterator().next().value();
        }
    }

    private static String run(GenericContainer<?> container, String... command) throws Exception {
        ExecResult result = container.execInContainer(command);
        check(result.getExitCode() == 0, command[0] + " succeeds: " + result);
        return result.getStdout();
    }

    private static void check(boolean condition, String expected) {
        if (!condition) {
            throw new AssertionError("expected: " + expected);
        }
    }
}
