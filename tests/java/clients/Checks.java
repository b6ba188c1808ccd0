import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.ConcurrentModificationException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;
import javax.management.ObjectName;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.errors.InvalidGroupIdException;
import org.apache.kafka.common.errors.RecordDeserializationException;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.*;

/**
 * An application of Kafka's public API: `CHECK[,CHECK...] NAME=VALUE...`. Each check prints a line that starts with "proved: ".
 * Those in the first half hold for Kafka's own consumer too.
 */
public final class Checks {
    private static final Duration SHORT = Duration.ofMillis(50);
    private static final Duration LONG = Duration.ofMinutes(2);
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
    static String produce() {
        topic = "checks." + System.nanoTime();
        first = new TopicPartition(topic, 0);
        second = new TopicPartition(topic, 1);
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(PROPERTIES, new StringSerializer(), new StringSerializer())) {
            for (int i = 0; i < 20; i++) {
                ProducerRecord<String, String> record = new ProducerRecord<>(topic, i / 10, 4_000_000_000_000L + i % 10, "k" + i % 10, value(i % 10));
                if (i % 10 == 5) {
                    record.headers().add("é", "v".getBytes(UTF_8)).add("empty", null);
                }
                producer.send(record);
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
                equal(List.of(record.offset(), record.timestamp(), record.key()), List.of((long) i, 4_000_000_000_000L + i, "k" + i));
                equal(record.value(), value(i));
                equal(record.serializedValueSize(), i == 3 ? -1 : value(i).length());
                equal(record.headers().toArray().length, i == 5 ? 2 : 0);
            }
            equal(new String(records.get(5).headers().lastHeader("é").value(), UTF_8), "v");
            equal(records.get(5).headers().lastHeader("empty").value(), null);
            equal(List.of(consumer.position(first), consumer.currentLag(first).getAsLong()), List.of(10L, 0L));
            equal(consumer.endOffsets(List.of(second)), Map.of(second, 10L));
            equal(consumer.offsetsForTimes(Map.of(second, 4_000_000_000_007L)).get(second).offset(), 7L);
            equal(consumer.partitionsFor(topic).size(), 2);
            equal(consumer.listTopics().get(topic).get(0).inSyncReplicas().length, 1);
            fails(IllegalStateException.class, () -> consumer.seek(second, 0));
            fails(InvalidGroupIdException.class, consumer::commitSync);
        }
        return "records, positions and lookups are exact";
    }

    static String deserializers() {
        try (Consumer<String, String> consumer = open("value.deserializer", FailsAtSix.class)) {
            consumer.assign(List.of(first));
            equal(read(consumer, 6).size(), 6);
            equal(CALLS.get(0), "cluster");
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
                    throw new ArithmeticException();
                }

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                }
            });
            equal(fails(KafkaException.class, () -> read(consumer, 1)).getCause().getClass(), ArithmeticException.class);
            equal(read(consumer, 20).size(), 20);
        }
        return "a listener's exception comes from poll, and the consumer goes on";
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
        try (Consumer<String, String> consumer = open("buffer.memory", 2 << 20, "max.poll.bytes", 1)) {
            consumer.assign(List.of(first));
            for (long offset = 0; offset < 10; offset++) {
                equal(read(consumer, 1).size(), 1);
                equal(consumer.position(first), offset + 1);
            }
            equal(metric(consumer, "buffer-total-bytes"), (double) (2 << 20));
            equal(metric(consumer, "memory-pool-used-max") > 100_000, true);
        }
        equal(fails(KafkaException.class, () -> open("max.poll.bytes", 0)).getCause().getMessage().contains("max.poll.bytes"), true);
        return "buffer.memory sizes the pool, and max.poll.bytes ends a poll after at least one record";
    }

    /** No input makes the library panic, so this calls it as a bug in the Java side would. */
    static String panic() throws Exception {
        try (KafkaConsumer<String, String> consumer = open()) {
            Object session = field(field(consumer, "delegate"), "session");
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

    /** Prints which consumer the properties lead to. */
    static String choice() {
        List<String> seen = new ArrayList<>();
        for (String limit : new String[] {null, "16777216"}) {
            try (Consumer<String, String> consumer = open("buffer.memory", limit)) {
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
            java.util.concurrent.locks.LockSupport.parkNanos(5_000_000);
        }
    }

    private static <T extends RuntimeException> T fails(Class<T> type, Runnable call) {
        try {
            call.run();
        } catch (RuntimeException e) {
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
