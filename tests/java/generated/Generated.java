import java.lang.management.ManagementFactory;
import java.lang.management.MemoryType;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import javax.management.ObjectName;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Runs an application of weirtest/applications.py until it has read `goal` records, and prints its figures as JSON. The arguments are the
 * words of its description, and `bootstrap=`, `topic=`, `protocol=` and `goal=`. An instance is one consumer. It is Java 8.
 */
public final class Generated {
    private static final int SAMPLES = 4;
    static final Map<String, String> WORDS = new HashMap<>();
    private static final List<Generated> ALL = new ArrayList<>();
    static final AtomicLong RECORDS = new AtomicLong();
    /** The polls that have returned records, and those that have not although the consumer was in the middle of a fetched batch. */
    static final AtomicLong POLLS = new AtomicLong();
    static final AtomicLong WITHHELD_POLLS = new AtomicLong();
    /** Each step holds the read lock, so that the heap and the MBean can be read in the same state. */
    private static final ReadWriteLock STEPS = new ReentrantReadWriteLock(true);
    /** The consumers stop here until the next sample is taken. */
    static volatile long nextSampleRecords;
    private static volatile long samplingNanos;
    /** What a {@link Service} does with each record. */
    private static Consumer<byte[]> service;

    private final String pattern = WORDS.get("pattern");
    private final List<TopicPartition> partitions =
        IntStream.range(0, number("partitions")).mapToObj(it -> new TopicPartition(WORDS.get("topic"), it)).collect(Collectors.toList());
    private final long[] offsets = new long[partitions.size()];
    private final long[] busyUntilNanos = new long[partitions.size()];
    private final long firstTurnRecords = pattern.equals("idling") ? (long) number("goal") / number("consumers") * ALL.size() : 0;
    private KafkaConsumer<byte[], byte[]> consumer;
    /** The application keeps its records until its next poll. */
    private ConsumerRecords<byte[], byte[]> polled;
    private long closedBytes;
    private long records;
    private volatile int emptyPolls;

    public static void main(String[] args) throws Exception {
        prepare(args);
        long baseBytes = liveHeap();
        long startNanos = now();
        start(null);

        List<List<Long>> samples = new ArrayList<>();
        for (long sample = 1; sample <= SAMPLES; sample++) {
            nextSampleRecords = number("goal") * sample / SAMPLES;
            while (RECORDS.get() < nextSampleRecords) {
                Thread.sleep(5);
            }
            samples.add(sample(baseBytes));
        }
        long ms = (now() - startNanos) / 1_000_000;
        if (WORDS.get("pattern").equals("idling")) {
            nextSampleRecords = Long.MAX_VALUE;
            while (ALL.stream().anyMatch(it -> it.emptyPolls < 5)) {
                Thread.sleep(50);
            }
            samples.add(sample(baseBytes));
        }
        STEPS.writeLock().lock();
        long least = IntStream.range(0, number("hot_partitions"))
            .mapToLong(partition -> ALL.stream().mapToLong(it -> it.offsets[partition]).sum()).min().getAsLong();
        long receivedBytes = ALL.stream().mapToLong(Generated::receivedBytes).sum();
        ALL.forEach(Generated::skipBacklog);
        System.out.printf("{\"ms\": %d, \"records\": %d, \"least_records\": %d, \"received_bytes\": %d, \"samples\": %s, \"emptied\": %s}%n",
            ms, RECORDS.get(), least, receivedBytes, samples, sample(baseBytes));
        Runtime.getRuntime().halt(0);
    }

    /** Reads the words, and creates the consumers. */
    static void prepare(String[] args) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Arrays.stream(args).map(it -> it.split("=", 2)).forEach(it -> WORDS.put(it[0], it[1]));
        IntStream.range(0, number("consumers")).forEach(it -> ALL.add(new Generated()));
        ALL.forEach(Generated::open);
    }

    static void start(Consumer<byte[]> onRecord) {
        service = onRecord;
        IntStream.range(0, number("threads")).forEach(it -> new Thread(() -> work(it)).start());
    }

    static int number(String name) {
        return Integer.parseInt(WORDS.get(name));
    }

    static long now() {
        return System.nanoTime() - samplingNanos;
    }

    /** The growth of the live heap, and the bytes that the limit reports. */
    static List<Long> sample(long baseBytes) throws Exception {
        long startNanos = System.nanoTime();
        STEPS.writeLock().lock();
        long heapBytes = liveHeap() - baseBytes;
        long usedBytes = agent("FetchedBytes") + agent("NativeBytes");
        samplingNanos += System.nanoTime() - startNanos;
        STEPS.writeLock().unlock();
        return Arrays.asList(heapBytes, usedBytes);
    }

    /** An attribute of the agent's MBean, or 0 without the agent. */
    static long agent(String attribute) throws Exception {
        if (ManagementFactory.getRuntimeMXBean().getInputArguments().stream().noneMatch(it -> it.startsWith("-javaagent"))) {
            return 0;
        }
        ObjectName name = new ObjectName("weir:type=Agent");
        while (!ManagementFactory.getPlatformMBeanServer().isRegistered(name)) {
            Thread.sleep(50);
        }
        return (Long) ManagementFactory.getPlatformMBeanServer().getAttribute(name, attribute);
    }

    private static long liveHeap() {
        System.gc();
        return ManagementFactory.getMemoryPoolMXBeans().stream().filter(it -> it.getType() == MemoryType.HEAP)
            .mapToLong(it -> it.getCollectionUsage().getUsed()).sum();
    }

    private static void work(int thread) {
        int threads = number("threads");
        Duration timeout = Duration.ofMillis(thread + threads < ALL.size() ? 2 : WORDS.get("pattern").equals("idling") ? 200 : 10);
        while (true) {
            for (int index = thread; index < ALL.size(); index += threads) {
                Generated next = ALL.get(index);
                STEPS.readLock().lock();
                boolean mayRun = RECORDS.get() < nextSampleRecords && RECORDS.get() >= next.firstTurnRecords;
                long workNanos = mayRun ? next.step(timeout) : timeout.toNanos() / 4;
                STEPS.readLock().unlock();
                LockSupport.parkNanos(workNanos);
            }
        }
    }

    private void open() {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", WORDS.get("bootstrap"));
        settings.put("max.poll.records", number("poll_records"));
        settings.put("group.protocol", WORDS.get("protocol"));
        settings.put("check.crcs", false);
        consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.partitionsFor(WORDS.get("topic"));
    }

    /** Polls once, and returns the time for which the thread then works. */
    private long step(Duration timeout) {
        if (consumer.assignment().isEmpty()) {
            consumer.assign(partitions);
            partitions.forEach(it -> consumer.seek(it, offsets[it.partition()]));
        }
        if (service != null && (WORDS.get("pause").equals("early") || WORDS.get("pause").equals("late") && offsets[0] > 0)) {
            consumer.pause(partitions.subList(0, 1));
        }
        polled = null;
        polled = consumer.poll(timeout);
        long recordNanos = number("poll_ms") * 1_000_000L / number("poll_records");
        for (TopicPartition partition : polled.partitions()) {
            for (ConsumerRecord<byte[], byte[]> record : polled.records(partition)) {
                if (record.offset() != offsets[record.partition()]++) {
                    throw new AssertionError("offset " + record.offset() + " of " + partition + " is out of order");
                } else if (service != null) {
                    service.accept(record.value());
                }
            }
            busyUntilNanos[partition.partition()] = now() + polled.records(partition).size() * recordNanos;
        }
        int count = polled.count();
        RECORDS.addAndGet(count);
        emptyPolls = count == 0 ? emptyPolls + 1 : 0;
        if (service != null) {
            return endServicePoll(count);
        }
        followPattern(count);
        return pattern.equals("workers") ? 0 : count * recordNanos;
    }

    /** A service reads its partitions again and again, and each of its polls costs the same time. */
    private long endServicePoll(int count) {
        int batchRecords = number("batch_records");
        for (TopicPartition partition : polled.partitions()) {
            // A fetch at the end of the log would wait for fetch.max.wait.ms.
            if (offsets[partition.partition()] >= (long) number("backlog_batches") * batchRecords / 2) {
                offsets[partition.partition()] = 0;
                consumer.seek(partition, 0);
            }
        }
        if (count > 0) {
            POLLS.incrementAndGet();
        } else if (Arrays.stream(offsets).skip(consumer.paused().size()).anyMatch(it -> it % batchRecords != 0)) {
            WITHHELD_POLLS.incrementAndGet();
        }
        return count > 0 ? number("poll_ms") * 1_000_000L : 0;
    }

    private void followPattern(int count) {
        int periodRecords = number("period_polls") * number("poll_records");
        records += count;
        boolean isPeriodOver = records % periodRecords < count;
        if (pattern.equals("workers") || pattern.equals("aligned")) {
            long aheadOffset = Arrays.stream(offsets, 0, number("hot_partitions")).min().getAsLong() + number("poll_records");
            long nowNanos = now();
            Set<TopicPartition> paused = consumer.paused();
            for (TopicPartition partition : partitions) {
                int index = partition.partition();
                boolean pauses = offsets[index] > 0 && (pattern.equals("workers") ? busyUntilNanos[index] > nowNanos : offsets[index] > aheadOffset);
                if (pauses && !paused.contains(partition)) {
                    consumer.pause(Collections.singleton(partition));
                } else if (!pauses && paused.contains(partition)) {
                    consumer.resume(Collections.singleton(partition));
                }
            }
        } else if (pattern.equals("seeking") && isPeriodOver) {
            int index = (int) (records / periodRecords % number("hot_partitions"));
            offsets[index] = Math.max(0, offsets[index] - number("poll_records"));
            consumer.seek(partitions.get(index), offsets[index]);
        } else if (pattern.equals("restarting") && isPeriodOver) {
            closedBytes = receivedBytes();
            consumer.close(Duration.ZERO);
            polled = null;
            open();
        }
    }

    /** Makes the consumer discard its records. */
    private void skipBacklog() {
        polled = null;
        consumer.assign(partitions);
        consumer.resume(partitions);
        for (TopicPartition partition : partitions) {
            int batches = partition.partition() < number("hot_partitions") ? number("backlog_batches") : 1;
            consumer.seek(partition, (long) batches * number("batch_records"));
        }
        consumer.poll(Duration.ofMillis(10));
    }

    private long receivedBytes() {
        return closedBytes + (long) consumer.metrics().entrySet().stream()
            .filter(it -> it.getKey().name().equals("incoming-byte-total") && it.getKey().group().equals("consumer-metrics"))
            .mapToDouble(it -> (Double) it.getValue().metricValue()).sum();
    }
}
