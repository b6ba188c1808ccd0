import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import javax.management.ObjectName;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.BufferExhaustedException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Producers under the option memory, in Java 8: `CHECK[,CHECK...] PROPERTY=VALUE...`. They write to the topic "out". */
public final class Producing {
    private static final int MIB = 1 << 20;
    /** One such record fills a batch of the default size. */
    private static final int RECORD_BYTES = 16_000;
    private static final Properties SETTINGS = new Properties();

    public static void main(String[] args) {
        Arrays.stream(args).skip(1).map(it -> it.split("=", 2)).forEach(it -> SETTINGS.put(it[0], it[1]));
        try {
            for (String name : args[0].split(",")) {
                System.out.println("proved: " + Producing.class.getDeclaredMethod(name).invoke(null));
            }
        } catch (ReflectiveOperationException e) {
            e.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    static String stalled() throws Exception {
        long limit = bean("MemoryLimitBytes");
        List<Stalled> all = new ArrayList<>();
        long bytes = 0;
        for (int i = 0; i < 4; i++) {
            all.add(new Stalled());
            bytes += all.get(i).fill();
            check(bytes > 0.9 * limit && bytes < 1.25 * limit, (i + 1) + " producers hold " + bytes);
        }
        check(bean("ProducerBytes") >= bytes && bean("ProducerWaits") >= 4, "the MBean has " + bean("ProducerBytes"));
        check(metric(all.get(0).producer, "buffer-exhausted-total") == 1, "Kafka's metric does not count the failure");
        sendFromThreads();
        for (Stalled each : all) {
            each.resume();
            each.producer.close();
        }
        return "four stalled producers hold " + bytes + " bytes together and lose nothing, while another sends batches of any size";
    }

    /** Some records exceed what the stalled producers leave. */
    private static void sendFromThreads() throws Exception {
        try (KafkaProducer<byte[], byte[]> producer = producer()) {
            List<FutureTask<Object>> tasks = new ArrayList<>();
            for (int bytes : new int[] {100, RECORD_BYTES, 100_000, 900_000}) {
                tasks.add(new FutureTask<>(() -> {
                    List<Future<?>> sent = new ArrayList<>();
                    for (int i = 0; i < 10; i++) {
                        sent.add(producer.send(record(bytes)));
                    }
                    return awaitAll(sent);
                }));
                new Thread(tasks.get(tasks.size() - 1)).start();
            }
            awaitAll(tasks);
        }
    }

    static String idle() throws Exception {
        long limit = bean("MemoryLimitBytes");
        List<Stalled> all = new ArrayList<>();
        while (all.size() < 3) {
            Stalled next = new Stalled();
            all.add(next);
            // The producer before it keeps its claim for a moment.
            while (next.fill() < 0.9 * limit) {
                Thread.sleep(100);
            }
            next.resume();
            check(bean("ProducerBytes") <= limit + MIB / 8, "the producers hold " + bean("ProducerBytes"));
        }
        all.forEach(it -> it.producer.close());
        return "a burst gets the whole limit, and the buffers that idle producers have cached are dropped for it";
    }

    /** The futures of such records take several times the size of their batches. */
    static String smallRecords() throws Exception {
        long limit = bean("MemoryLimitBytes");
        Stalled stalled = new Stalled();
        // Java 8 frees what its start has left only after the finalizers. They run while the last send waits.
        System.gc();
        long records = stalled.fill(20) / 20;
        long fullBytes = liveBytes();
        stalled.resume();
        long bytes = fullBytes - liveBytes() + bean("ProducerBytes");
        check(records > limit / 250 && bytes < 1.25 * limit, records + " small records take " + bytes + " bytes of the heap");
        stalled.stall();
        check(stalled.fill() > 0.9 * limit, "the objects of acknowledged records are still charged");
        stalled.resume();
        stalled.producer.close();
        return "records of 20 bytes take " + bytes + " bytes of the heap with their futures";
    }

    private static long liveBytes() {
        System.gc();
        return Runtime.getRuntime().totalMemory() - Runtime.getRuntime().freeMemory();
    }

    static String nonBlocking() throws Exception {
        for (int maxBlockMs : new int[] {0, 200}) {
            Stalled stalled = new Stalled(maxBlockMs);
            long bytes = stalled.fill();
            check(bytes > 30 * MIB, "with max.block.ms=" + maxBlockMs + ", a send fails after " + bytes + " bytes");
            stalled.resume();
            stalled.producer.close();
        }
        return "a producer that cannot wait keeps its whole buffer.memory";
    }

    static String callback() throws Exception {
        int records = (int) (2 * bean("MemoryLimitBytes") / RECORD_BYTES);
        try (KafkaProducer<byte[], byte[]> producer = producer()) {
            List<Future<?>> sent = new ArrayList<>();
            producer.send(record(1), (metadata, failure) -> {
                // Only a send that has failed is done before this callback returns.
                do {
                    sent.add(producer.send(record(RECORD_BYTES)));
                } while (sent.size() < records && !sent.get(sent.size() - 1).isDone());
            }).get();
            awaitAll(sent);
            check(sent.size() == records, "the callback has sent " + sent.size() + " records");
        }
        return "a callback sends twice the limit without a wait";
    }

    static String pipeline() throws Exception {
        try (KafkaConsumer<byte[], byte[]> consumer = consumer();
                KafkaProducer<byte[], byte[]> producer = producer("linger.ms", "20")) {
            TopicPartition source = new TopicPartition("out", 0);
            consumer.assign(Collections.singleton(source));
            long end = consumer.endOffsets(consumer.assignment()).get(source);
            check(end > 100, "the topic has only " + end + " records");
            List<Future<?>> sent = new ArrayList<>();
            while (sent.size() < end) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(100))) {
                    sent.add(producer.send(new ProducerRecord<>("out", 1, null, record.value())));
                }
            }
            awaitAll(sent);
        }
        return "a consumer and a producer on one thread copy several times their limit";
    }

    static String forcedClose() throws Exception {
        KafkaProducer<byte[], byte[]> producer = producer();
        CountDownLatch closed = new CountDownLatch(1);
        try {
            while (true) {
                producer.send(record(RECORD_BYTES), (metadata, failure) -> {
                    if (closed.getCount() > 0 && metric(producer, "requests-in-flight") > 1) {
                        closed.countDown();
                        producer.close(Duration.ZERO);
                    }
                });
            }
        } catch (IllegalStateException | KafkaException e) {
            check(closed.getCount() == 0, e.toString());
        }
        for (int i = 0; i < 50 && bean("ProducerBytes") > 0; i++) {
            Thread.sleep(100);
        }
        check(bean("ProducerBytes") == 0, "a closed producer is charged " + bean("ProducerBytes") + " bytes");
        // Until here, the producer must not be collected.
        producer.close();
        return "a producer that is closed with batches in flight leaves the whole limit to the others";
    }

    /** The application's own data shrinks as the producer's buffers grow. */
    static String movedTable() throws Exception {
        List<byte[]> table = table(55);
        Stalled stalled = new Stalled();
        while (!table.isEmpty()) {
            stalled.sent.add(stalled.producer.send(new ProducerRecord<>("out", 0, null, table.remove(table.size() - 1))));
            check(!stalled.sent.get(stalled.sent.size() - 1).isDone(), "a send fails while " + table.size() + " records remain");
        }
        stalled.resume();
        stalled.producer.close();
        return "a table of 55 % of the heap moves into a stalled producer without a failed send";
    }

    /** No batch is freed until the last send has returned. */
    static String burstBesideACache() throws Exception {
        List<byte[]> table = table(76);
        Stalled stalled = new Stalled();
        for (byte[] value : table.subList(0, table.size() / 8)) {
            stalled.sent.add(stalled.producer.send(new ProducerRecord<>("out", 0, null, value)));
        }
        stalled.resume();
        stalled.producer.close();
        return "a burst beside " + table.size() + " cached records fails no send";
    }

    private static List<byte[]> table(int percent) {
        List<byte[]> table = new ArrayList<>();
        while (table.size() < Runtime.getRuntime().maxMemory() / 100 * percent / RECORD_BYTES) {
            table.add(new byte[RECORD_BYTES]);
        }
        return table;
    }

    static String statusBesideOtherConsumers() throws Exception {
        Class.forName("old.clients.consumer.internals.Fetcher");
        SETTINGS.put("group.id", "shared");
        SETTINGS.put("key.deserializer", ByteArrayDeserializer.class);
        SETTINGS.put("value.deserializer", ByteArrayDeserializer.class);
        Class.forName("org.apache.kafka.clients.consumer.KafkaShareConsumer").getConstructor(Properties.class).newInstance(SETTINGS);
        bean("MemoryLimitBytes");
        return (String) ManagementFactory.getPlatformMBeanServer().getAttribute(new ObjectName("weir:type=Agent"), "Status");
    }

    /** Prints the bytes that a stalled producer has accepted, and tries again for each line of the input. */
    static String onDemand() throws Exception {
        Stalled stalled = new Stalled();
        while (true) {
            System.out.println(stalled.fill());
            int command = System.in.read();
            if (command < 0) {
                stalled.resume();
                return "done";
            } else if (command == 'r') {
                System.in.read();
                stalled.resume();
                stalled.stall();
            }
        }
    }

    private static KafkaConsumer<byte[], byte[]> consumer() {
        Properties settings = new Properties();
        settings.putAll(SETTINGS);
        settings.put("auto.offset.reset", "earliest");
        return new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private static KafkaProducer<byte[], byte[]> producer(String... more) {
        Properties settings = new Properties();
        settings.putAll(SETTINGS);
        settings.put("delivery.timeout.ms", "600000");
        for (int i = 0; i < more.length; i += 2) {
            settings.put(more[i], more[i + 1]);
        }
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private static ProducerRecord<byte[], byte[]> record(int bytes) {
        return new ProducerRecord<>("out", 0, null, new byte[bytes]);
    }

    private static Object awaitAll(List<? extends Future<?>> futures) throws Exception {
        for (Future<?> future : futures) {
            future.get();
        }
        return null;
    }

    private static double metric(KafkaProducer<?, ?> producer, String name) {
        return producer.metrics().entrySet().stream().filter(it -> it.getKey().name().equals(name))
            .mapToDouble(it -> (Double) it.getValue().metricValue()).sum();
    }

    private static long bean(String attribute) throws Exception {
        ObjectName name = new ObjectName("weir:type=Agent");
        while (!ManagementFactory.getPlatformMBeanServer().isRegistered(name)) {
            Thread.sleep(100);
        }
        return (Long) ManagementFactory.getPlatformMBeanServer().getAttribute(name, attribute);
    }

    private static void check(boolean condition, String message) {
        if (!condition) {
            throw new AssertionError(message);
        }
    }

    /** A producer whose network thread is blocked in a callback, so that it frees no batch. */
    private static final class Stalled {
        final KafkaProducer<byte[], byte[]> producer;
        final List<Future<?>> sent = new ArrayList<>();
        CountDownLatch resumed;

        Stalled() throws Exception {
            this(1000);
        }

        Stalled(int maxBlockMs) throws Exception {
            producer = producer("max.block.ms", Integer.toString(maxBlockMs));
            stall();
        }

        void stall() throws Exception {
            CountDownLatch blocked = new CountDownLatch(1);
            CountDownLatch latch = new CountDownLatch(1);
            resumed = latch;
            // A send fails until the metadata has arrived.
            while (producer.send(record(1), (metadata, failure) -> block(failure == null, blocked, latch)).isDone()) {
                Thread.sleep(10);
            }
            blocked.await();
        }

        private static void block(boolean isSent, CountDownLatch blocked, CountDownLatch resumed) {
            try {
                if (isSent) {
                    blocked.countDown();
                    resumed.await();
                }
            } catch (InterruptedException e) {
                throw new IllegalStateException(e);
            }
        }

        long fill() throws Exception {
            return fill(RECORD_BYTES);
        }

        /** Sends until the buffer is exhausted, and returns the bytes that it holds. */
        long fill(int recordBytes) throws Exception {
            while (true) {
                Future<?> future = producer.send(record(recordBytes));
                if (future.isDone()) {
                    try {
                        throw new AssertionError("a stalled producer has sent " + future.get());
                    } catch (ExecutionException e) {
                        check(e.getCause() instanceof BufferExhaustedException, e.toString());
                        return (long) sent.size() * recordBytes;
                    }
                }
                sent.add(future);
            }
        }

        void resume() throws Exception {
            resumed.countDown();
            awaitAll(sent);
            sent.clear();
        }
    }
}
