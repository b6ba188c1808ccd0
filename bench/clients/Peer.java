// The Java client's peer for bench/client.py, which describes the commands, and for bench/consumers.py.

import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

public class Peer {
    static final BufferedReader COMMANDS = new BufferedReader(new InputStreamReader(System.in));
    static String bootstrap;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        var release = new Properties();
        release.load(KafkaConsumer.class.getResourceAsStream("/kafka/kafka-version.properties"));
        System.out.println("Java " + release.getProperty("version"));
        for (String line; (line = COMMANDS.readLine()) != null; ) {
            String[] words = line.split(" ", 6);
            switch (words[0]) {
                case "produce" -> produce(words[1], words[2], Integer.parseInt(words[3]), Long.parseLong(words[4]), Path.of(words[5]));
                case "consume" -> consume(words[1], Integer.parseInt(words[2]), Long.parseLong(words[3]));
                case "print" -> print(words[1], Integer.parseInt(words[2]), words[3], words[4]);
                default -> throw new IllegalArgumentException("unknown command: " + line);
            }
        }
    }

    /** Reports a step and waits while the driver reads this process's CPU clock. */
    static void step(String name, long records, long checksum) throws IOException {
        System.out.println(name + " " + records + " " + checksum);
        COMMANDS.readLine();
    }

    static void produce(String topic, String codec, int size, long count, Path path) throws Exception {
        byte[] file = Files.readAllBytes(path);
        byte[][] values = new byte[file.length / size][];
        Arrays.setAll(values, n -> Arrays.copyOfRange(file, n * size, (n + 1) * size));
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "enable.idempotence", true, "compression.type", codec,
            "linger.ms", 10, "batch.size", 262144, "buffer.memory", 32L << 20);
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.send(new ProducerRecord<>(topic, "first".getBytes())).get();
            var delivered = new AtomicLong();
            Callback onDelivery = (metadata, error) -> {
                if (error == null) delivered.lazySet(delivered.get() + 1);
                else error.printStackTrace();
            };
            step("ready", 0, 0);
            for (long sent = 0; sent < count; sent++) producer.send(new ProducerRecord<>(topic, values[(int) (sent % values.length)]), onDelivery);
            producer.flush();
            step("done", delivered.get(), 0);
        }
    }

    /** Values are views of the fetched bytes, not copies. */
    static KafkaConsumer<ByteBuffer, ByteBuffer> consumer(String topic, int partitions, Map<String, Object> more) {
        Map<String, Object> settings = new HashMap<>(more);
        // The default receive buffer is fixed at 64 KiB; the other clients leave it to the kernel.
        settings.putAll(Map.of("bootstrap.servers", bootstrap, "receive.buffer.bytes", -1));
        if (System.getenv("BUFFER_MEMORY") != null) settings.put("buffer.memory", System.getenv("BUFFER_MEMORY"));
        var consumer = new KafkaConsumer<>(settings, new ByteBufferDeserializer(), new ByteBufferDeserializer());
        consumer.partitionsFor(topic);
        consumer.assign(IntStream.range(0, partitions).mapToObj(partition -> new TopicPartition(topic, partition)).toList());
        consumer.assignment().forEach(partition -> consumer.seek(partition, 0));
        return consumer;
    }

    static void consume(String topic, int partitions, long count) throws IOException {
        try (var consumer = consumer(topic, partitions, Map.of())) {
            step("ready", 0, 0);
            long records = 0, checksum = 0;
            while (records < count) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    ByteBuffer value = record.value();
                    checksum += value.remaining() + (value.get(value.position() + value.remaining() / 2) & 0xff);
                    records++;
                }
            }
            step("done", records, checksum);
        }
    }

    static void print(String topic, int partitions, String fetchBytes, String partitionFetchBytes) throws IOException {
        OutputStream out = new BufferedOutputStream(System.out, 65536);
        try (var consumer = consumer(topic, partitions, Map.of("fetch.max.bytes", fetchBytes, "max.partition.fetch.bytes", partitionFetchBytes))) {
            while (!System.out.checkError()) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    ByteBuffer value = record.value();
                    out.write(value.array(), value.arrayOffset() + value.position(), value.remaining());
                    out.write('\n');
                }
            }
        }
    }
}
