// A day's Java clients, with default settings. ordinary/clients.py describes the input and the output.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.PrintWriter;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Day {
    static final int POLL_MS = 500, COMMIT_MS = 500, FLUSH_MS = 500, RECORDS_PER_PARTITION = 100;
    static final CompletableFuture<Void> DEPLOYED = new CompletableFuture<>();
    static final CountDownLatch STOPPING = new CountDownLatch(1);
    static final PrintWriter OUT = new PrintWriter(System.out);

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        JsonNode task = new ObjectMapper().readTree(arguments[0]);
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", task.get("bootstrap").asText()));
        if (task.hasNonNull("authority")) {
            config.putAll(Map.of("security.protocol", "SSL", "ssl.truststore.type", "PEM", "ssl.truststore.location", task.get("authority").asText()));
        }
        List<Thread> clients = new ArrayList<>();
        for (JsonNode it : task.get("producers")) clients.add(new Thread(() -> produce(new HashMap<>(config), it)));
        for (JsonNode it : task.get("groups")) {
            for (int n = 0; n < it.get("members").asInt(); n++) {
                int member = n;
                clients.add(new Thread(() -> consume(new HashMap<>(config), it, member)));
            }
        }
        clients.forEach(Thread::start);
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(OUT::flush, 0, FLUSH_MS, TimeUnit.MILLISECONDS);
        System.in.read();
        DEPLOYED.complete(null);
        System.in.readAllBytes();
        STOPPING.countDown();
        for (Thread client : clients) client.join();
        OUT.flush();
        System.exit(0);
    }

    static void produce(Map<String, Object> config, JsonNode it) {
        String topic = it.at("/topic/name").asText();
        JsonNode gaps = it.get("gaps_ms");
        byte[] randomHalf = new byte[it.get("record_bytes").asInt() / 2];
        config.put("compression.type", it.get("codec").asText());
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            int partitions = producer.partitionsFor(topic).size(), turn = 0;
            report("connected", topic, "producer");
            DEPLOYED.join();
            do {
                for (int number = 0; number < it.get("records").asInt(); number++) {
                    ThreadLocalRandom.current().nextBytes(randomHalf);
                    byte[] value = Arrays.copyOf(randomHalf, 2 * randomHalf.length);
                    long began = System.nanoTime();
                    producer.send(new ProducerRecord<>(topic, (turn + number / RECORDS_PER_PARTITION) % partitions, null, value), (stored, error) -> {
                        if (error == null) report("produced", topic, (System.nanoTime() - began) / 1000);
                        else fail(topic, "produce", error);
                    });
                }
            } while (!stopsWithin(gaps.get(turn++ % gaps.size()).asLong()));
        }
    }

    static void consume(Map<String, Object> config, JsonNode it, int member) {
        String topic = it.at("/topic/name").asText();
        boolean autoCommit = it.get("auto_commit").asBoolean();
        long bytesPerSecond = it.get("bytes_per_s").asLong(), pauseMs = it.get("pause_ms").asLong();
        config.putAll(Map.of("group.id", topic, "auto.offset.reset", "earliest", "enable.auto.commit", autoCommit));
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    report("assigned", topic, member);
                }
            });
            long committed = System.currentTimeMillis(), resumed = committed;
            while (!stopsWithin(0)) {
                if (!autoCommit && System.currentTimeMillis() - committed > COMMIT_MS) {
                    commit(consumer, topic);
                    committed = System.currentTimeMillis();
                }
                var records = poll(consumer, topic);
                if (records.isEmpty()) continue;
                long bytes = 0;
                for (var record : records) {
                    report("consumed", topic, member, record.partition(), record.offset(), record.timestamp(), record.value().length);
                    bytes += record.value().length;
                }
                if (bytesPerSecond > 0) stopsWithin(1000 * bytes / bytesPerSecond);
                if (pauseMs > 0 && System.currentTimeMillis() - resumed > it.get("work_ms").asLong()) {
                    stopsWithin(pauseMs);
                    resumed = System.currentTimeMillis();
                }
            }
            if (!autoCommit) commit(consumer, topic);
        }
    }

    static ConsumerRecords<byte[], byte[]> poll(KafkaConsumer<byte[], byte[]> consumer, String topic) {
        try {
            return consumer.poll(Duration.ofMillis(POLL_MS));
        } catch (KafkaException error) {
            fail(topic, "poll", error);
            return ConsumerRecords.empty();
        }
    }

    static void commit(KafkaConsumer<?, ?> consumer, String topic) {
        try {
            consumer.commitSync();
        } catch (KafkaException error) {
            fail(topic, "commit", error);
        }
    }

    static boolean stopsWithin(long ms) {
        try {
            return STOPPING.await(ms, TimeUnit.MILLISECONDS);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    static void fail(String topic, String call, Exception error) {
        report("failed", topic, call, error.getClass().getSimpleName());
    }

    static void report(String name, Object... arguments) {
        StringBuilder line = new StringBuilder(name).append(' ').append(System.currentTimeMillis());
        for (Object it : arguments) line.append(' ').append(it);
        OUT.println(line);
    }
}
