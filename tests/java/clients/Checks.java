import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.management.ManagementFactory;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.ByteBuffer;
import java.security.KeyStore;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collection;
import java.util.ConcurrentModificationException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import javax.management.ObjectName;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.errors.InvalidGroupIdException;
import org.apache.kafka.common.errors.RecordDeserializationException;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.security.oauthbearer.internals.secured.BasicOAuthBearerToken;
import org.apache.kafka.common.serialization.*;

/**
 * An application of Kafka's public API: `CHECK[,CHECK...] NAME=VALUE...`. Each check prints a line that starts with "proved: ".
 * Those before `limits` hold for Kafka's own consumer too.
 */
public final class Checks {
    private static final Duration SHORT = Duration.ofMillis(50);
    private static final Duration LONG = Duration.ofMinutes(2);
    private static final long START_MS = System.currentTimeMillis();
    private static final List<String> CALLS = new ArrayList<>();
    private static final Map<String, Object> PROPERTIES = new HashMap<>();

    private static String topic;
    private static TopicPartition first;
    private static TopicPartition second;

    public static void main(String[] args) throws Exception {
        for (int i = 1; i < args.length; i++) {
            PROPERTIES.put(args[i].split("=", 2)[0], args[i].split("=", 2)[1]);
        }
        for (String name : args[0].split(",")) {
            CALLS.clear();
            System.out.println("proved: " + Checks.class.getDeclaredMethod(name).invoke(null));
        }
    }

    /** Ten records in each of two partitions. The fourth has no value, the sixth a header, and the last takes 100 kB. */
    static String produce() throws Exception {
        topic = "checks." + System.nanoTime();
        first = new TopicPartition(topic, 0);
        second = new TopicPartition(topic, 1);
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(PROPERTIES, new StringSerializer(), new StringSerializer())) {
            List<Future<?>> sent = new ArrayList<>();
            for (int i = 0; i < 20; i++) {
                ProducerRecord<String, String> record = new ProducerRecord<>(topic, i / 10, START_MS + i % 10, "k" + i % 10, value(i % 10));
                if (i % 10 == 5) {
                    record.headers().add("é", "v".getBytes(UTF_8)).add("empty", null);
                }
                sent.add(producer.send(record));
            }
            for (Future<?> result : sent) {
                result.get();
            }
        }
        return "the producer is unaffected";
    }

    static String records() {
        try (Consumer<String, String> consumer = open("auto.offset.reset", "none", "group.id", null)) {
            consumer.assign(List.of(first));
            equal(fails(NoOffsetForPartitionException.class, () -> read(consumer, 1)).partitions(), Set.of(first));
            consumer.seek(first, 99);
            equal(fails(OffsetOutOfRangeException.class, () -> read(consumer, 1)).offsetOutOfRangePartitions(), Map.of(first, 99L));
            consumer.seekToBeginning(List.of());
            List<ConsumerRecord<String, String>> records = read(consumer, 10);
            for (int i = 0; i < 10; i++) {
                ConsumerRecord<String, String> record = records.get(i);
                equal(List.of(record.offset(), record.timestamp(), record.key()), List.of((long) i, START_MS + i, "k" + i));
                equal(record.value(), value(i));
                equal(record.serializedValueSize(), i == 3 ? -1 : value(i).length());
                equal(record.headers().toArray().length, i == 5 ? 2 : 0);
            }
            equal(new String(records.get(5).headers().lastHeader("é").value(), UTF_8), "v");
            equal(records.get(5).headers().lastHeader("empty").value(), null);
            equal(List.of(consumer.position(first), consumer.currentLag(first).getAsLong()), List.of(10L, 0L));
            equal(consumer.endOffsets(List.of(second)), Map.of(second, 10L));
            equal(consumer.offsetsForTimes(Map.of(second, START_MS + 7)).get(second).offset(), 7L);
            equal(consumer.partitionsFor(topic).size(), 2);
            equal(consumer.listTopics().get(topic).get(0).inSyncReplicas().length, 1);
            fails(IllegalStateException.class, () -> consumer.seek(second, 0));
            fails(InvalidGroupIdException.class, consumer::commitSync);
        }
        return "records, positions and lookups are exact";
    }

    /** Small and large records, some with many headers. Each key and header is its record's value. */
    static String longPolls() throws Exception {
        TopicPartition partition = new TopicPartition(topic + ".long", 0);
        Random random = new Random(1);
        List<String> values = new ArrayList<>();
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(PROPERTIES, new StringSerializer(), new StringSerializer())) {
            for (int i = 0; i < 1000; i++) {
                String value = (i + " ").repeat(random.nextInt(i % 100 == 99 ? 20_000 : i % 10 == 9 ? 1000 : 20));
                ProducerRecord<String, String> record = new ProducerRecord<>(partition.topic(), 0, value, value);
                for (int headers = i == 500 ? 3000 : i % 3; headers > 0; headers--) {
                    record.headers().add("h", value.getBytes(UTF_8));
                }
                values.add(value);
                producer.send(record);
            }
        }
        Map<String, Object> properties = new HashMap<>(PROPERTIES);
        properties.put("auto.offset.reset", "earliest");
        try (Consumer<ByteBuffer, String> consumer = new KafkaConsumer<>(properties, new ByteBufferDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            List<ConsumerRecord<ByteBuffer, String>> records = new ArrayList<>();
            until(() -> {
                consumer.poll(SHORT).forEach(records::add);
                return records.size() == values.size();
            });
            for (int i = 0; i < values.size(); i++) {
                ConsumerRecord<ByteBuffer, String> record = records.get(i);
                String value = values.get(i);
                equal(List.of(record.offset(), UTF_8.decode(record.key()).toString(), record.value()), List.of((long) i, value, value));
                equal(record.headers().toArray().length, i == 500 ? 3000 : i % 3);
                record.headers().forEach(header -> equal(new String(header.value(), UTF_8), value));
            }
        }
        return "the records of long polls are exact, also those whose buffers the application has kept";
    }

    static String clusterListener() {
        try (Consumer<String, String> consumer = open("value.deserializer", FailsAtSix.class)) {
            consumer.assign(List.of(first));
            read(consumer, 6);
            equal(CALLS.get(0), "cluster");
        }
        return "a deserializer learns the cluster id before its first record";
    }

    static String deserializers() {
        try (Consumer<String, String> consumer = open("value.deserializer", FailsAtSix.class)) {
            consumer.assign(List.of(first));
            equal(read(consumer, 6).size(), 6);
            for (int attempt = 0; attempt < 2; attempt++) {
                equal(fails(RecordDeserializationException.class, () -> read(consumer, 1)).offset(), 6L);
                equal(consumer.position(first), 6L);
            }
            consumer.commitSync();
            equal(consumer.committed(Set.of(first)).get(first).offset(), 6L);
            consumer.seek(first, 7);
            equal(read(consumer, 3).get(0).offset(), 7L);
        }
        return "a deserializer's failure follows the records before it and keeps the position";
    }

    static String failingOnce() {
        try (Consumer<String, String> consumer = open("value.deserializer", FailsOnce.class)) {
            consumer.assign(List.of(first, second));
            Map<Integer, Long> next = new HashMap<>(Map.of(0, 0L, 1, 0L));
            until(() -> {
                try {
                    consumer.poll(SHORT).forEach(record -> equal(record.offset(), next.merge(record.partition(), 1L, Long::sum) - 1));
                } catch (RecordDeserializationException e) {
                    // Only the call that failed may be reported: the next one would succeed.
                    equal(CALLS.get(CALLS.size() - 1), "failed in this poll");
                }
                called("polled");
                equal(Map.of(0, consumer.position(first), 1, consumer.position(second)), next);
                return next.equals(Map.of(0, 10L, 1, 10L));
            });
        }
        return "the next poll tries a failed deserializer again, and loses or repeats no record";
    }

    static String noEarlyCommit() {
        for (boolean seeks : new boolean[] {false, true}) {
            try (Consumer<String, String> consumer = open("enable.auto.commit", true, "auto.commit.interval.ms", 10,
                    "value.deserializer", FailsAtSix.class, "max.poll.records", seeks ? 6 : 500)) {
                consumer.assign(List.of(first));
                long unprocessed = read(consumer, 1).get(0).offset();
                if (seeks) {
                    consumer.seek(first, unprocessed + 1);
                }
                // A slow machine can only hide an early commit.
                for (long end = System.nanoTime() + 300_000_000; System.nanoTime() < end;) {
                    OffsetAndMetadata committed = consumer.committed(Set.of(first)).get(first);
                    equal(committed == null ? unprocessed : committed.offset(), unprocessed);
                    LockSupport.parkNanos(30_000_000);
                }
            }
        }
        return "auto commit stays before the records of the last poll, after a deserializer's failure and after a seek";
    }

    static String lazyPositions() {
        String group = "lazy-" + System.nanoTime();
        try (Consumer<String, String> consumer = open("group.id", group, "enable.auto.commit", true)) {
            consumer.assign(List.of(first));
            // Time for a lookup that must not happen.
            equal(consumer.committed(Set.of(first)).get(first), null);
            consumer.endOffsets(List.of(first));
            LockSupport.parkNanos(100_000_000);
            consumer.commitSync(Map.of(first, new OffsetAndMetadata(4)));
        }
        try (Consumer<String, String> consumer = open("group.id", group)) {
            consumer.assign(List.of(first));
            equal(consumer.committed(Set.of(first)).get(first).offset(), 4L);
            consumer.commitSync(Map.of(first, new OffsetAndMetadata(7)));
            equal(read(consumer, 1).get(0).offset(), 7L);
        }
        return "a commit before the first poll sets the position, and close does not overwrite it";
    }

    static String interruptedClose() {
        Consumer<String, String> consumer = open("enable.auto.commit", true);
        consumer.subscribe(List.of(topic));
        read(consumer, 1);
        Thread.currentThread().interrupt();
        fails(InterruptException.class, consumer::close);
        equal(Thread.interrupted(), true);
        fails(IllegalStateException.class, consumer::assignment);
        return "an interrupted close throws, and closes";
    }

    /** Before 4.0. */
    static String emptyGroup() {
        try (Consumer<String, String> consumer = open("group.id", "")) {
            consumer.assign(List.of(first));
            consumer.commitSync(Map.of(first, new OffsetAndMetadata(3)));
            equal(read(consumer, 1).get(0).offset(), 3L);
        }
        return "an empty group.id stores offsets";
    }

    /** With group.protocol=consumer. */
    static String additions() throws Exception {
        try (Consumer<String, String> consumer = open("enable.auto.commit", true, "auto.commit.interval.ms", 3_600_000)) {
            TopicPartition old = first;
            consumer.subscribe(List.of(topic));
            read(consumer, 20);
            produce();
            consumer.subscribe(List.of(old.topic(), topic));
            read(consumer, 20);
            equal(consumer.committed(Set.of(old)).get(old).offset(), 10L);
        }
        fails(KafkaException.class, () -> open("group.id", ""));
        return "an assignment that only adds partitions is preceded by an auto commit";
    }

    static String callbacks() {
        Consumer<String, String> consumer = open("interceptor.classes", Interceptor.class.getName(),
            "partition.assignment.strategy", Assignor.class.getName());
        consumer.subscribe(Pattern.compile(Pattern.quote(topic)), new ConsumerRebalanceListener() {
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                if (!partitions.isEmpty()) {
                    called("assigned " + partitions.size());
                    partitions.forEach(partition -> consumer.seek(partition, 8));
                }
            }

            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                consumer.commitSync();
                called("revoked at " + consumer.committed(Set.of(second)).get(second).offset());
            }
        });
        equal(read(consumer, 4).size(), 4);
        equal(consumer.subscription(), Set.of(topic));
        fails(IllegalStateException.class, () -> consumer.assign(List.of(first)));
        consumer.commitAsync(Map.of(second, new OffsetAndMetadata(1)), (offsets, failure) -> called("callback " + failure));
        until(() -> consumer.poll(SHORT).isEmpty() && CALLS.contains("callback null"));
        consumer.wakeup();
        consumer.close();
        equal(List.copyOf(new java.util.LinkedHashSet<>(CALLS)),
            List.of("user data 42", "assignment", "assigned 2", "consume", "commit 1", "callback null", "commit 2", "revoked at 10", "close"));
        fails(IllegalStateException.class, consumer::assignment);
        consumer.wakeup();
        consumer.close();
        return "assignor, listener, interceptor and commit callback run in order on the polling thread";
    }

    static String listenerFailure() {
        try (Consumer<String, String> consumer = open()) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    if (!CALLS.isEmpty() || !partitions.isEmpty()) {
                        called("assigned " + partitions.size());
                    }
                    if (CALLS.size() == 1) {
                        throw new ArithmeticException();
                    }
                }

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                }
            });
            equal(fails(KafkaException.class, () -> read(consumer, 1)).getCause().getClass(), ArithmeticException.class);
            equal(read(consumer, 20).size(), 20);
            equal(CALLS, PROPERTIES.containsKey("group.protocol") ? List.of("assigned 2") : List.of("assigned 2", "assigned 0"));
        }
        return "a listener's exception comes from poll, the classic protocol calls it again, and the consumer goes on";
    }

    static String threads() {
        try (Consumer<String, String> consumer = open()) {
            consumer.assign(List.of(first));
            consumer.seek(first, 10);
            consumer.wakeup();
            fails(WakeupException.class, () -> consumer.poll(LONG));
            equal(consumer.poll(SHORT).count(), 0);
            Thread polling = Thread.currentThread();
            for (Runnable stop : List.<Runnable>of(consumer::wakeup, polling::interrupt)) {
                CompletableFuture<Void> other = CompletableFuture.runAsync(() -> {
                    until(() -> java.util.Arrays.toString(polling.getStackTrace()).matches("(?s).*(Native|ConsumerNetworkClient)\\.poll.*"));
                    fails(ConcurrentModificationException.class, consumer::assignment);
                    stop.run();
                });
                KafkaException thrown = fails(KafkaException.class, () -> consumer.poll(LONG));
                called(thrown.getClass().getName() + " " + Thread.interrupted());
                other.join();
            }
            equal(CALLS, List.of(WakeupException.class.getName() + " false", InterruptException.class.getName() + " true"));
        }
        return "wakeup and an interrupt end a poll, and a second thread is refused";
    }

    static String metrics() throws Exception {
        ObjectName bean = new ObjectName("kafka.consumer:type=consumer-fetch-manager-metrics,client-id=measured");
        try (Consumer<String, String> consumer = open("client.id", "measured", "max.poll.records", 4)) {
            consumer.assign(List.of(first));
            equal(read(consumer, 4).size(), 4);
            equal(List.of(metric(consumer, "records-lag"), metric(consumer, "records-lead")), List.of(6.0, 4.0));
            read(consumer, 6);
            until(() -> consumer.poll(SHORT).isEmpty() && metric(consumer, "fetch-total") > 0);
            equal(ManagementFactory.getPlatformMBeanServer().getAttribute(bean, "records-consumed-total"), 10.0);
            equal(metric(consumer, "bytes-consumed-total") > 100_000, true);
        }
        equal(ManagementFactory.getPlatformMBeanServer().isRegistered(bean), false);
        return "lag, lead and totals are in metrics() and in JMX";
    }

    static String limits() {
        try (Consumer<String, String> consumer = open("buffer.memory", 2 << 20, "max.poll.bytes", "1B")) {
            consumer.assign(List.of(first));
            for (long offset = 0; offset < 10; offset++) {
                equal(read(consumer, 1).size(), 1);
                equal(consumer.position(first), offset + 1);
            }
            equal(metric(consumer, "buffer-total-bytes"), (double) (2 << 20));
            equal(metric(consumer, "memory-pool-used-max") > 100_000, true);
        }
        try (Consumer<String, String> consumer = open("max.partition.fetch.bytes", 10_000)) {
            consumer.assign(List.of(first));
            equal(read(consumer, 9).size(), 9);
            equal(consumer.position(first), 9L);
            equal(read(consumer, 1).get(0).offset(), 9L);
        }
        equal(fails(KafkaException.class, () -> open("max.poll.bytes", 0)).getCause().getMessage().contains("max.poll.bytes"), true);
        return "buffer.memory sizes the pool, max.poll.bytes ends a poll after at least one record, and a larger record comes alone";
    }

    /** It reads the topic of `longPolls`. A poll has a second round only if enough records have arrived, so this tries until one has. */
    static String closingDeserializer() {
        until(Checks::failsInTheClosingPoll);
        return "a deserializer that polls or closes its consumer causes an exception instead of wrong records";
    }

    /** A deserializer closes its consumer. That fails the same poll if the poll has a further round, and otherwise the next one. */
    private static boolean failsInTheClosingPoll() {
        CALLS.clear();
        TopicPartition partition = new TopicPartition(topic + ".long", 0);
        List<Consumer<String, String>> toClose = new ArrayList<>();
        Deserializer<String> closing = (name, bytes) -> {
            if (!toClose.isEmpty()) {
                Consumer<String, String> own = toClose.remove(0);
                called(fails(IllegalStateException.class, () -> own.poll(SHORT)).getMessage());
                own.close();
                called("closed");
            }
            return "";
        };
        Consumer<String, String> consumer = new KafkaConsumer<>(PROPERTIES, new StringDeserializer(), closing);
        consumer.assign(List.of(partition));
        consumer.seek(partition, 0);
        read(consumer, 1);
        toClose.add(consumer);
        boolean[] isClosingPoll = {true};
        called(fails(IllegalStateException.class, () -> until(() -> {
            isClosingPoll[0] = CALLS.isEmpty();
            consumer.poll(SHORT);
            return false;
        })).getMessage());
        equal(CALLS, List.of("A deserializer must not poll its own consumer.", "closed", "This consumer has already been closed."));
        return isClosingPoll[0];
    }

    /** It reads the topic of `longPolls`. The deserializer fails twice, each time after many large records of a poll. */
    static String lateFailures() {
        TopicPartition partition = new TopicPartition(topic + ".long", 0);
        long[] pollBytes = {0};
        Deserializer<String> failing = (name, bytes) -> {
            if ((pollBytes[0] += bytes.length) > 300_000 && CALLS.size() < 2) {
                called("failure");
                if (CALLS.size() == 1) {
                    throw new OutOfMemoryError();
                }
                throw new IllegalStateException("the registry is unreachable");
            }
            return "";
        };
        Map<String, Object> properties = new HashMap<>(PROPERTIES);
        properties.putAll(Map.of("max.poll.records", 1000, "max.partition.fetch.bytes", 8 << 20));
        try (Consumer<String, String> consumer = new KafkaConsumer<>(properties, new StringDeserializer(), failing)) {
            consumer.assign(List.of(partition));
            long[] next = {0};
            consumer.seek(partition, 0);
            until(() -> {
                pollBytes[0] = 0;
                try {
                    consumer.poll(SHORT).forEach(record -> equal(record.offset(), next[0]++));
                } catch (OutOfMemoryError e) {
                    equal(CALLS.size(), 1);
                }
                equal(consumer.position(partition), next[0]);
                if (next[0] == 1000 && CALLS.size() < 2) {
                    // The polls were too short, because they overtook the fetches.
                    consumer.seek(partition, next[0] = 0);
                }
                return next[0] == 1000;
            });
        }
        return "an Error and an exception late in a long poll lose and repeat no record";
    }

    /** It reads a large record while the heap has no room for the array that the native library copies it into. */
    static String fullHeap() throws Exception {
        TopicPartition partition = new TopicPartition(topic + ".large", 0);
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(PROPERTIES, new StringSerializer(), new StringSerializer())) {
            for (int size : new int[] {1, 1_000_000}) {
                producer.send(new ProducerRecord<>(partition.topic(), 0, null, "x".repeat(size))).get();
            }
        }
        try (Consumer<String, String> consumer = open("max.poll.records", 1)) {
            consumer.assign(List.of(partition));
            read(consumer, 1);
            List<byte[]> ballast = new ArrayList<>(1024);
            fails(OutOfMemoryError.class, () -> {
                while (true) {
                    ballast.add(new byte[128 << 10]);
                }
            });
            ballast.subList(0, 4).clear();
            OutOfMemoryError error = fails(OutOfMemoryError.class, () -> read(consumer, 1));
            ballast.clear();
            equal(error.getStackTrace()[0].getClassName(), "weir.jni.Native");
            equal(read(consumer, 1).get(0).offset(), 1L);
        }
        return "a poll that does not fit in the heap throws the JVM's error, and loses no record";
    }

    static String errors() {
        try (Consumer<String, String> consumer = open("value.deserializer", RunsOutOfHeap.class)) {
            consumer.assign(List.of(first));
            List<Long> offsets = new ArrayList<>();
            until(() -> {
                try {
                    consumer.poll(SHORT).forEach(record -> offsets.add(record.offset()));
                } catch (OutOfMemoryError e) {
                    equal(consumer.position(first), (long) offsets.size());
                }
                return offsets.contains(9L);
            });
            equal(List.of(offsets.size(), CALLS), List.of(10, List.of("error")));
        }
        return "an Error in a deserializer loses no record";
    }

    static String tooLarge() throws Exception {
        TopicPartition partition = new TopicPartition(topic + ".large", 0);
        Map<String, Object> properties = new HashMap<>(PROPERTIES);
        properties.putAll(Map.of("compression.type", "gzip", "max.request.size", 4 << 20));
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
                Consumer<String, String> consumer = open("buffer.memory", 1 << 20)) {
            producer.send(new ProducerRecord<>(partition.topic(), 0, "k", "v".repeat(2 << 20))).get();
            producer.send(new ProducerRecord<>(partition.topic(), 0, "k", "small")).get();
            consumer.assign(List.of(partition));
            for (int attempt = 0; attempt < 2; attempt++) {
                equal(fails(RecordTooLargeException.class, () -> read(consumer, 1)).recordTooLargePartitions(), Map.of(partition, 0L));
            }
            consumer.seek(partition, 1);
            equal(read(consumer, 1).get(0).value(), "small");
        }
        return "a record that cannot fit in buffer.memory stops its partition until a seek";
    }

    static String fullCommitQueue() throws Exception {
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (int i = 0; i < 10_000; i++) {
            offsets.put(new TopicPartition("t", i), new OffsetAndMetadata(1));
        }
        try (ServerSocket silent = silentServer()) {
            Consumer<String, String> consumer = open("bootstrap.servers", address(silent), "default.api.timeout.ms", 600_000,
                "socket.connection.setup.timeout.ms", 600_000);
            for (int i = 0; i < 12; i++) {
                consumer.commitAsync(offsets, (same, failure) -> called(failure.getClass().getSimpleName()));
            }
            equal(CALLS, List.of("RetriableCommitFailedException"));
            consumer.close(Duration.ZERO);
        }
        return "beyond 100,000 waiting offsets, the callback gets a retriable failure and commitAsync does not throw";
    }

    /** Other threads wake each consumer and read its metrics while it closes. */
    static String churn() throws Exception {
        long before = count("/proc/self/fd") + count("/proc/self/task");
        for (int round = 0; round < 20; round++) {
            Consumer<String, String> consumer = open();
            List<Metric> metrics = new ArrayList<>(consumer.metrics().values());
            consumer.assign(List.of(first));
            read(consumer, 1);
            AtomicBoolean isClosed = new AtomicBoolean();
            FutureTask<Void> other = new FutureTask<>(() -> {
                for (boolean isLast = false; !isLast;) {
                    isLast = isClosed.get();
                    consumer.wakeup();
                    metrics.forEach(Metric::metricValue);
                }
            }, null);
            new Thread(other).start();
            consumer.close();
            isClosed.set(true);
            other.get();
        }
        until(() -> count("/proc/self/fd") + count("/proc/self/task") < before + 10);
        return "wakeup and metrics are safe during and after close, which leaves no thread or file";
    }

    /** Creates many topics. */
    static String manyTopics() {
        PROPERTIES.putAll(Map.of("retry.backoff.ms", 5, "retry.backoff.max.ms", 20));
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(PROPERTIES, new StringSerializer(), new StringSerializer());
                Consumer<String, String> consumer = open()) {
            List<TopicPartition> partitions = new ArrayList<>();
            for (int i = 0; i < 201; i++) {
                producer.send(new ProducerRecord<>(topic + "." + i, 0, "k", "v"));
                partitions.add(new TopicPartition(topic + "." + i, 0));
            }
            consumer.assign(partitions);
            read(consumer, 201);
            consumer.assign(partitions.subList(0, 1));
            equal(consumer.metrics().keySet().stream().map(name -> name.tags().getOrDefault("topic", "").replace('_', '.'))
                .collect(Collectors.toSet()), Set.of("", topic + ".0"));
        }
        return "topics that are no longer assigned lose their metrics";
    }

    /** With OAUTHBEARER tokens and sessions of a few seconds. */
    static String busyWithTokens() throws Exception {
        try (Consumer<String, String> consumer = open("session.timeout.ms", 10_000, "heartbeat.interval.ms", 500)) {
            consumer.subscribe(List.of(topic));
            read(consumer, 20);
            Thread.sleep(25_000);
            consumer.commitSync();
        }
        until(() -> Thread.getAllStackTraces().keySet().stream().noneMatch(thread -> thread.getName().startsWith("weir-token")));
        return "a member that is busy for longer than its token lives stays in its group";
    }

    /** It must be the JVM's first use of TLS, which reads the disabled algorithms once. */
    static String tlsRules() throws Exception {
        java.security.Security.setProperty("jdk.tls.disabledAlgorithms", "TLSv1.2, TLS_AES_128_GCM_SHA256");
        PROPERTIES.put("security.protocol", "SSL");
        refused("jdk.tls.disabledAlgorithms", "ssl.enabled.protocols", "TLSv1.2");
        refused("jdk.tls.disabledAlgorithms", "ssl.cipher.suites", "TLS_AES_128_GCM_SHA256");
        refused("use https or nothing", "ssl.endpoint.identification.algorithm", "none");
        refused("trust store is not specified", "ssl.truststore.password", "secret");
        KeyStore empty = KeyStore.getInstance("JKS");
        empty.load(null);
        try (OutputStream out = new FileOutputStream("empty.jks")) {
            empty.store(out, new char[0]);
        }
        System.setProperty("javax.net.ssl.trustStore", "empty.jks");
        refused("no trusted certificate");
        System.setProperty("com.sun.net.ssl.checkRevocation", "true");
        refused("revocation");
        return "TLS settings that weir would apply less strictly than the JVM are refused";
    }

    static String lenientSettings() throws Exception {
        try (ServerSocket silent = silentServer()) {
            open("bootstrap.servers", address(silent), "buffer.memory", 1 << 20, "group.id", null, "session.timeout.ms", 1000,
                "auto.offset.reset", "by_duration:pt1.5s").close();
        }
        return "a session timeout without a group and a fractional by_duration are accepted";
    }

    /** No input makes the library panic, so this calls it as a bug in the Java side would. */
    static String panic() throws Exception {
        try (KafkaConsumer<String, String> consumer = open()) {
            Object session = field(field(consumer, Observed.HAS_DELEGATE ? "delegate" : "weirDelegate"), "session");
            java.lang.reflect.Method call = session.getClass().getDeclaredMethod("call", String.class);
            call.setAccessible(true);
            try {
                call.invoke(session, "unknown");
                throw new AssertionError("no exception");
            } catch (java.lang.reflect.InvocationTargetException e) {
                equal(e.getCause().getClass(), KafkaException.class);
                equal(e.getCause().getMessage().contains("panicked"), true);
            }
            consumer.assign(List.of(first));
            equal(read(consumer, 10).size(), 10);
        }
        return "a panic is a KafkaException, and the consumer goes on";
    }

    /** Before 3.7, the Parallel Consumer, Camel and tracing agents such as Kamon read the private fields of KafkaConsumer itself. */
    static String privateFields() throws Exception {
        try (ServerSocket silent = silentServer();
                Consumer<String, String> consumer = open("bootstrap.servers", address(silent), "group.id", "g", "client.id", "c")) {
            equal(List.of(field(consumer, "groupId"), field(consumer, "clientId")), List.of(java.util.Optional.of("g"), "c"));
            equal(field(consumer, "client").getClass().getSimpleName(), "ConsumerNetworkClient");
            open("bootstrap.servers", address(silent), "group.id", null, "enable.auto.commit", null).close();
            Throwable cause = fails(KafkaException.class, () -> open("bootstrap.servers", address(silent), "group.id", null, "enable.auto.commit", true));
            equal((cause.getCause() == null ? cause : cause.getCause()).getClass().getSimpleName(), "InvalidConfigurationException");
        }
        return "private fields have their values, and automatic commits need a group";
    }

    /** It must run where weir's consumer cannot be used. */
    static String producersMemory() throws Exception {
        try (ServerSocket silent = silentServer()) {
            open("bootstrap.servers", address(silent), "buffer.memory", 524_288).close();
            open("bootstrap.servers", address(silent), "buffer.memory", 32 << 20, "value.serializer", "any").close();
        }
        return "a producer's buffer.memory does not prevent the fallback";
    }

    /** Prints which consumer the properties lead to. */
    static String choice() throws Exception {
        List<String> seen = new ArrayList<>();
        for (String limit : new String[] {null, "16777216"}) {
            try (ServerSocket silent = silentServer();
                    Consumer<String, String> consumer = open("bootstrap.servers", address(silent), "buffer.memory", limit)) {
                seen.add(consumer.metrics().keySet().stream().anyMatch(name -> name.name().equals("buffer-total-bytes")) ? "weir" : "stock");
            } catch (KafkaException e) {
                seen.add(String.valueOf(e.getCause()));
            }
        }
        return String.join(", then ", seen);
    }

    public static final class FailsAtSix implements Deserializer<String>, ClusterResourceListener {
        public void onUpdate(ClusterResource cluster) {
            called(cluster.clusterId() == null ? "no id" : "cluster");
        }

        public String deserialize(String name, byte[] bytes) {
            called("deserialize");
            if (new String(bytes, UTF_8).equals(value(6))) {
                throw new IllegalArgumentException("six");
            }
            return "";
        }
    }

    /** Fails at the first attempt at each value. */
    public static final class FailsOnce implements Deserializer<String> {
        private boolean hasFailed;

        public String deserialize(String name, byte[] bytes) {
            hasFailed = !hasFailed;
            if (hasFailed) {
                called("failed in this poll");
                throw new IllegalStateException("the registry is unreachable");
            }
            return "";
        }
    }

    public static final class RunsOutOfHeap implements Deserializer<String> {
        public String deserialize(String name, byte[] bytes) {
            if (CALLS.isEmpty() && new String(bytes, UTF_8).equals(value(6))) {
                called("error");
                throw new OutOfMemoryError();
            }
            return "";
        }
    }

    public static final class Interceptor implements ConsumerInterceptor<String, String> {
        public void configure(Map<String, ?> properties) {
        }

        public ConsumerRecords<String, String> onConsume(ConsumerRecords<String, String> records) {
            called("consume");
            return records;
        }

        public void onCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {
            called("commit " + offsets.size());
        }

        public void close() {
            called("close");
        }
    }

    public static final class Assignor extends RoundRobinAssignor {
        public String name() {
            return "custom";
        }

        public ByteBuffer subscriptionUserData(Set<String> topics) {
            return ByteBuffer.wrap(new byte[] {42});
        }

        public GroupAssignment assign(Cluster cluster, GroupSubscription group) {
            group.groupSubscription().values().forEach(member -> called("user data " + member.userData().get()));
            return super.assign(cluster, group);
        }

        public void onAssignment(Assignment assignment, ConsumerGroupMetadata group) {
            called(group.generationId() > 0 ? "assignment" : "no generation");
        }
    }

    /** Makes unsigned tokens that live for 8 s. */
    public static final class Tokens implements AuthenticateCallbackHandler {
        public void configure(Map<String, ?> properties, String mechanism, List<AppConfigurationEntry> modules) {
        }

        public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
            if (!(callbacks[0] instanceof OAuthBearerTokenCallback)) {
                throw new UnsupportedCallbackException(callbacks[0]);
            }
            long now = System.currentTimeMillis() / 1000;
            String token = base64("{\"alg\":\"none\"}") + "." + base64("{\"sub\":\"alice\",\"exp\":" + (now + 8) + "}") + ".";
            ((OAuthBearerTokenCallback) callbacks[0]).token(new BasicOAuthBearerToken(token, Set.of(), 1000 * (now + 8), "alice", 1000 * now));
        }

        public void close() {
        }

        private static String base64(String text) {
            return Base64.getUrlEncoder().withoutPadding().encodeToString(text.getBytes(UTF_8));
        }
    }

    /** A plug-in that only Kafka's consumer can run. */
    public static final class Engines extends org.apache.kafka.common.security.ssl.DefaultSslEngineFactory {
    }

    private static KafkaConsumer<String, String> open(Object... overrides) {
        Map<String, Object> properties = new HashMap<>(Map.of("group.id", "checks-" + System.nanoTime(), "auto.offset.reset", "earliest",
            "enable.auto.commit", false, "key.deserializer", StringDeserializer.class, "value.deserializer", StringDeserializer.class));
        properties.putAll(PROPERTIES);
        for (int i = 0; i < overrides.length; i += 2) {
            properties.put((String) overrides[i], overrides[i + 1]);
        }
        properties.values().removeIf(Objects::isNull);
        return new KafkaConsumer<>(properties);
    }

    private static void refused(String reason, Object... overrides) throws IOException {
        try (ServerSocket silent = silentServer()) {
            PROPERTIES.putAll(Map.of("bootstrap.servers", address(silent), "buffer.memory", 1 << 20));
            String message = fails(KafkaException.class, () -> open(overrides)).getCause().getMessage();
            equal(message.contains(reason) ? reason : message, reason);
        }
    }

    /** It never responds. */
    private static ServerSocket silentServer() throws IOException {
        return new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
    }

    private static String address(ServerSocket server) {
        return "127.0.0.1:" + server.getLocalPort();
    }

    private static long count(String directory) {
        return new File(directory).list().length;
    }

    private static String value(int number) {
        return number == 3 ? null : ("v" + number).repeat(number == 9 ? 50_000 : 1);
    }

    private static List<ConsumerRecord<String, String>> read(Consumer<String, String> consumer, int count) {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        until(() -> {
            consumer.poll(SHORT).forEach(records::add);
            return records.size() >= count;
        });
        return records;
    }

    private static double metric(Consumer<?, ?> consumer, String name) {
        return (Double) consumer.metrics().entrySet().stream().filter(entry -> entry.getKey().name().equals(name)).findAny()
            .orElseThrow(() -> new AssertionError("no metric " + name)).getValue().metricValue();
    }

    private static Object field(Object owner, String name) throws ReflectiveOperationException {
        java.lang.reflect.Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return field.get(owner);
    }

    private static void called(String call) {
        CALLS.add(Thread.currentThread().getName().equals("main") ? call : call + " on another thread");
    }

    private static void until(BooleanSupplier condition) {
        long start = System.nanoTime();
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() - start > LONG.toNanos()) {
                throw new AssertionError("timed out after the calls " + CALLS);
            }
            LockSupport.parkNanos(5_000_000);
        }
    }

    private static <T extends Throwable> T fails(Class<T> type, Runnable call) {
        try {
            call.run();
        } catch (RuntimeException | Error e) {
            if (type.isInstance(e)) {
                return type.cast(e);
            }
            throw e;
        }
        throw new AssertionError("no " + type.getName());
    }

    private static void equal(Object got, Object expected) {
        if (!Objects.equals(got, expected)) {
            throw new AssertionError("got " + got + ", expected " + expected);
        }
    }
}
