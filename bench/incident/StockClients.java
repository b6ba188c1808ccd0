package weirtest;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.zip.CRC32;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The incident's load from Kafka's own clients, with default timeouts. Prints a line for each client.
 *
 * Arguments: bootstrap server, JAAS config, producers, bytes of a value, consumers, fetch size, partitions of the history, records to read.
 */
public final class StockClients {
    private StockClients() {}

    public static void main(String[] arguments) {
        Map<String, Object> common = Map.of("bootstrap.servers", arguments[0], "security.protocol", "SASL_PLAINTEXT",
            "sasl.mechanism", "PLAIN", "sasl.jaas.config", arguments[1]);
        byte[] value = new byte[Integer.parseInt(arguments[3])];
        new Random(0).nextBytes(value);
        Executor threads = work -> new Thread(work).start();
        List<CompletableFuture<String>> clients = new ArrayList<>();
        for (int n = 0; n < Integer.parseInt(arguments[2]); n++) {
            int partition = n;
            clients.add(CompletableFuture.supplyAsync(() -> produce(new HashMap<>(common), partition, value), threads));
        }
        for (int n = 0; n < Integer.parseInt(arguments[4]); n++) {
            TopicPartition partition = new TopicPartition("history", n % Integer.parseInt(arguments[6]));
            clients.add(CompletableFuture.supplyAsync(
                () -> consume(new HashMap<>(common), partition, arguments[5], Integer.parseInt(arguments[7])), threads));
        }
        clients.forEach(client -> System.out.println(client.join()));
    }

    private static String produce(Map<String, Object> config, int partition, byte[] value) {
        // The JDK copies the rest of the batch for each write, so a small send buffer costs seconds of CPU time.
        config.putAll(Map.of("max.request.size", 100 << 20, "buffer.memory", 100 << 20, "send.buffer.bytes", -1));
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.send(new ProducerRecord<>("large", partition, null, value)).get();
            return "producer " + metric(producer.metrics(), "request-latency-max") + " " + metric(producer.metrics(), "record-retry-total");
        } catch (InterruptedException | ExecutionException error) {
            throw new IllegalStateException(error);
        }
    }

    private static String consume(Map<String, Object> config, TopicPartition partition, String fetchBytes, int count) {
        config.putAll(Map.of("fetch.max.bytes", fetchBytes, "max.partition.fetch.bytes", fetchBytes, "auto.offset.reset", "none"));
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            CRC32 checksum = new CRC32();
            while (consumer.position(partition) < count) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofSeconds(1))) {
                    if (record.offset() < count) {
                        checksum.update(record.value());
                    }
                }
            }
            // A request that times out closes its connection.
            return "consumer " + metric(consumer.metrics(), "fetch-latency-max") + " " + metric(consumer.metrics(), "connection-close-total")
                + " " + partition.partition() + " " + checksum.getValue();
        }
    }

    private static long metric(Map<MetricName, ? extends Metric> metrics, String name) {
        return metrics.values().stream().filter(it -> it.metricName().name().equals(name))
            .mapToLong(it -> ((Number) it.metricValue()).longValue()).max().orElseThrow();
    }
}
