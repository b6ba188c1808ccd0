import java.lang.management.ManagementFactory;
import java.lang.management.MemoryType;
import java.lang.reflect.InvocationTargetException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Properties;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import javax.management.ObjectName;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's own consumers under a soft limit of 32 MiB, in Java 8: `CHECK[,CHECK...] PROPERTY=VALUE...`. */
public final class SoftChecks {
    private static final int MIB = 1 << 20;
    private static final long LIMIT = 32 * MIB;
    /** The topic "backlog" has 2 MiB in each partition, "empty" has nothing, and "packed" has 100 tiny records and then 120 of 200 kB. */
    private static final int PARTITIONS = 16;
    private static final int RECORDS = 128;
    private static final Properties SETTINGS = new Properties();

    public static void main(String[] args) throws Exception {
        Arrays.stream(args).skip(1).map(it -> it.split("=", 2)).forEach(it -> SETTINGS.put(it[0], it[1]));
        try {
            for (String name : args[0].split(",")) {
                System.out.println("proved: " + SoftChecks.class.getDeclaredMethod(name).invoke(null));
            }
        } catch (InvocationTargetException e) {
            e.getCause().printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    static String backlog() throws Exception {
        long peak = peakHeap();
        check(peak <= 1.5 * LIMIT, "the live heap reached " + peak);
        return "16 consumers read a backlog in order and in turns of its partitions, with a live heap of " + peak / MIB + " MiB";
    }

    static String unlimited() throws Exception {
        long peak = peakHeap();
        check(peak > 4 * LIMIT, "the live heap reached only " + peak);
        return "without a limit, the live heap of 16 consumers reaches " + peak / MIB + " MiB";
    }

    /** One thread takes small polls from each consumer, so responses arrive faster than they are read. */
    private static long peakHeap() throws Exception {
        List<Reader> readers = new ArrayList<>();
        for (int i = 0; i < 16; i++) {
            readers.add(new Reader("backlog", PARTITIONS, "max.poll.records", "8"));
        }
        long peak = 0;
        for (int total = 0, measured = 0; total < readers.size() * PARTITIONS * RECORDS;) {
            for (Reader reader : readers) {
                total += reader.poll(1);
                // One turn of each partition is less than half of the records.
                if (reader.count >= PARTITIONS * RECORDS * 5 / 8) {
                    check(Arrays.stream(reader.offsets).allMatch(it -> it > 0), "a partition starves: " + Arrays.toString(reader.offsets));
                }
            }
            if (total >= measured + 2048) {
                measured = total;
                peak = Math.max(peak, liveHeap());
            }
        }
        readers.forEach(Reader::close);
        return peak;
    }

    /** As of the collection's end, because the consumers' threads allocate again at once. */
    private static long liveHeap() {
        System.gc();
        return ManagementFactory.getMemoryPoolMXBeans().stream().filter(it -> it.getType() == MemoryType.HEAP)
            .mapToLong(it -> it.getCollectionUsage().getUsed()).sum();
    }

    static String neighbours() throws Exception {
        List<Reader> others = new ArrayList<>();
        for (int i = 0; i < 49; i++) {
            others.add(new Reader("empty", 1));
        }
        while (others.stream().anyMatch(it -> it.metric("fetch-total") == 0)) {
            others.forEach(it -> it.poll(1));
        }
        for (int i = 0; i < 8; i++) {
            new Reader("backlog", 4).read(4 * RECORDS).close();
        }
        Reader leaked = new Reader("backlog", 1, "max.poll.records", "1").read(1);
        Reader paused = new Reader("backlog", 1, "max.poll.records", "1").read(1);
        paused.consumer.pause(paused.consumer.assignment());
        others.add(paused);

        // Without a limit, a fetch has 15 batches of each partition, which is 7.5 MiB.
        Reader busy = new Reader("backlog", 8, "max.poll.records", "10000");
        for (int round = 0; !(busy.metric("fetch-size-max") > 7.4 * MIB); round++) {
            check(round < 30, "the largest fetch has " + busy.metric("fetch-size-max"));
            others.forEach(it -> it.poll(0));
            busy.read(busy.count + 8 * RECORDS).rewind();
        }
        check((Long) bean("Consumers") == 52, "the MBean counts " + bean("Consumers"));
        others.addAll(Arrays.asList(leaked, busy));
        others.forEach(Reader::close);
        return "a busy consumer keeps its fetch size beside 49 idle ones, and closed, paused and leaked ones";
    }

    /** One partition after another is paused with unread records, which would keep their whole responses on the heap. */
    static String paused() throws Exception {
        List<Reader> readers = new ArrayList<>();
        for (int i = 0; i < 4; i++) {
            readers.add(new Reader("backlog", PARTITIONS, "max.poll.records", "3"));
        }
        long base = liveHeap();
        for (int partition = 0; partition < PARTITIONS; partition++) {
            for (Reader reader : readers) {
                while (reader.offsets[partition] <= partition * RECORDS / PARTITIONS) {
                    reader.poll(100);
                }
                reader.consumer.pause(Collections.singleton(new TopicPartition("backlog", partition)));
            }
        }
        readers.forEach(it -> it.poll(0));
        long heap = liveHeap() - base;
        long used = (Long) bean("FetchedBytes");
        check(heap <= 1.25 * LIMIT && used > 0 && Math.abs(heap - used) <= LIMIT / 4, "the live heap is " + heap + ", and FetchedBytes " + used);
        for (Reader reader : readers) {
            reader.consumer.resume(reader.consumer.assignment());
            reader.read(PARTITIONS * RECORDS);
        }
        awaitRelease(readers);
        readers.forEach(Reader::close);
        return "consumers that pause partitions hold " + heap / MIB + " MiB, and nothing once they are idle";
    }

    static String polls() throws Exception {
        Reader reader = new Reader("packed", 1).read(1);
        long bytes = (reader.count - 100) * 200_000L;
        check(Math.abs(bytes - LIMIT / 2) < MIB, "the first poll has " + bytes + " bytes");
        reader.read(220).close();
        return "a poll ends when its decompressed records reach half of the share";
    }

    /** The topic "block" has one snappy block of 4 MB. */
    static String unsubscribed() throws Exception {
        Reader reader = new Reader("block", 1, "max.poll.records", "1").read(1);
        check((Long) bean("FetchedBytes") > 4_000_000, "FetchedBytes is " + bean("FetchedBytes"));
        reader.consumer.unsubscribe();
        while ((Long) bean("FetchedBytes") > 100_000) {
            Thread.sleep(100);
        }
        reader.close();
        return "a decompressed snappy block counts until its consumer unsubscribes";
    }

    /** It needs a limit of 2 MiB. */
    static String overflow() {
        List<Reader> readers = new ArrayList<>();
        for (int i = 0; i < 4; i++) {
            Reader reader = new Reader("backlog", PARTITIONS, "max.poll.records", "1");
            readers.add(reader);
            while (reader.consumer.paused().size() < PARTITIONS) {
                reader.consumer.pause(reader.consumer.poll(Duration.ofMillis(100)).partitions());
            }
        }
        readers.forEach(Reader::close);
        return "every partition is read, although their batches do not fit";
    }

    /** The clients connect until the input ends. Their ids tell the server in which protocol to respond. */
    static String connect() throws Exception {
        for (String id : Arrays.asList("to-tls", "to-http", "to-ssh")) {
            SETTINGS.put("client.id", id);
            Admin.create(SETTINGS).listTopics();
            new KafkaProducer<>(SETTINGS, new ByteArraySerializer(), new ByteArraySerializer());
            Reader reader = new Reader("empty", 1);
            new Thread(() -> reader.read(1)).start();
        }
        System.in.read();
        return "done";
    }

    static String minBytes() throws Exception {
        new Reader("backlog", PARTITIONS, "fetch.min.bytes", "" + 12 * MIB, "fetch.max.wait.ms", "600000", "request.timeout.ms", "700000")
            .read(4 * RECORDS).close();
        return "a fetch.min.bytes above the share does not wait for fetch.max.wait.ms";
    }

    /** The first fetch is the only one of its size, so it shows that the limit has reached the request. */
    static String limited() throws Exception {
        Reader reader = new Reader("backlog", PARTITIONS, "max.poll.records", "10000").read(1);
        check(reader.count <= RECORDS / 2, "the first poll has " + reader.count + " records");
        reader.read(PARTITIONS * RECORDS);
        awaitRelease(Collections.singletonList(reader));
        check(reader.metric("fetch-size-max") > 2 * MIB, "the largest fetch has " + reader.metric("fetch-size-max"));
        List<Object> attributes = Arrays.asList(bean("MemoryLimitBytes"), bean("Consumers"));
        check(attributes.equals(Arrays.asList(LIMIT, 1L)), "the MBean has " + attributes);
        reader.close();
        check(bean("Consumers").equals(0L) && bean("FetchedBytes").equals(0L), "the MBean counts a closed consumer");
        return "fetches start small and grow, and the MBean shows the limit";
    }

    static String unchanged() throws Exception {
        Reader reader = new Reader("backlog", PARTITIONS, "max.poll.records", "10000").read(PARTITIONS * RECORDS);
        check(reader.metric("fetch-size-max") > 14 * MIB, "the largest fetch has " + reader.metric("fetch-size-max"));
        check(bean("Consumers").equals(0L), "the MBean counts the consumer");
        reader.close();
        return "fetches have Kafka's size";
    }

    static String refused() {
        try {
            new Reader("empty", 1, "buffer.memory", "16777216").close();
        } catch (KafkaException e) {
            check(e.getCause().getMessage().startsWith("buffer.memory is set, but"), e.getCause().toString());
            new Reader("empty", 1, "buffer.memory", "16777216", "value.serializer", "any").close();
            return "buffer.memory refuses the fallback, unless it is a producer's";
        }
        throw new AssertionError("buffer.memory was accepted");
    }

    /** Keeps a consumer open while the test runs the agent's commands, and reads the backlog for each line of the input. */
    static String onDemand() throws Exception {
        Reader reader = new Reader("backlog", PARTITIONS, "max.poll.records", "10000");
        do {
            reader.rewind();
            int before = reader.count;
            int firstPoll = reader.read(before + 1).count - before;
            reader.read(before + PARTITIONS * RECORDS);
            System.out.println(firstPoll);
        } while (System.in.read() >= 0);
        return "done";
    }

    /** With group.protocol=consumer, a short poll can return before it looks at its fetches. */
    private static void awaitRelease(List<Reader> idle) throws Exception {
        for (int round = 0; (Long) bean("FetchedBytes") > 4096; round++) {
            check(round < 6000, "idle consumers hold " + bean("FetchedBytes"));
            idle.forEach(it -> it.poll(10));
        }
    }

    private static Object bean(String attribute) throws Exception {
        ObjectName name = new ObjectName("weir:type=Agent");
        while (!ManagementFactory.getPlatformMBeanServer().isRegistered(name)) {
            Thread.sleep(20);
        }
        return ManagementFactory.getPlatformMBeanServer().getAttribute(name, attribute);
    }

    private static void check(boolean condition, String message) {
        if (!condition) {
            throw new AssertionError(message);
        }
    }

    /** A consumer that checks the order of its records. With group.protocol, it reads a whole topic as the member of a group. */
    private static final class Reader {
        final KafkaConsumer<byte[], byte[]> consumer;
        final long[] offsets;
        int count;

        Reader(String topic, int partitions, String... settings) {
            Properties properties = new Properties();
            properties.putAll(SETTINGS);
            properties.put("auto.offset.reset", "earliest");
            properties.put("check.crcs", "false");
            for (int i = 0; i < settings.length; i += 2) {
                properties.put(settings[i], settings[i + 1]);
            }
            if (properties.containsKey("group.protocol")) {
                properties.put("group.id", UUID.randomUUID().toString());
                properties.put("enable.auto.commit", "false");
            }
            consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            offsets = new long[partitions];
            if (properties.containsKey("group.protocol") && partitions == PARTITIONS) {
                consumer.subscribe(Collections.singleton(topic));
            } else {
                consumer.assign(IntStream.range(0, partitions).mapToObj(it -> new TopicPartition(topic, it)).collect(Collectors.toList()));
            }
        }

        int poll(int timeoutMs) {
            int before = count;
            for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(timeoutMs))) {
                check(record.offset() == offsets[record.partition()]++, "a record is out of order");
                count++;
            }
            return count - before;
        }

        Reader read(int total) {
            while (count < total) {
                poll(100);
            }
            return this;
        }

        void rewind() {
            consumer.assignment().forEach(it -> consumer.seek(it, 0));
            Arrays.fill(offsets, 0);
        }

        double metric(String name) {
            return consumer.metrics().entrySet().stream().filter(it -> it.getKey().name().equals(name))
                .mapToDouble(it -> (Double) it.getValue().metricValue()).findFirst().getAsDouble();
        }

        void close() {
            consumer.close(Duration.ZERO);
        }
    }
}
