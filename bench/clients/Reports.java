import java.io.ByteArrayOutputStream;
import java.io.FileReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingDeque;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.sink.SinkConnector;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.sink.SinkTask;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/**
 * The applications and connectors of reports.py. Each imitates how the program of one public report keeps its records.
 * The property `bound` stands for a change of that program which limits its collection to so many entries.
 */
public final class Reports {
    private static final int BOUND = Integer.getInteger("bound", Integer.MAX_VALUE);

    /** The system that receives the records, at a limited rate. The process ends when each record has arrived. */
    static final class Target {
        private static final long BYTES_PER_SECOND = Long.getLong("rate");
        private static final BitSet arrived = new BitSet();
        private static int missing = Integer.getInteger("records");
        private static long freeAt = System.nanoTime();

        /** A value begins with its number, in eight digits. */
        static synchronized void write(String value) {
            freeAt = Math.max(freeAt, System.nanoTime() - 50_000_000) + value.length() * 1_000_000_000L / BYTES_PER_SECOND;
            LockSupport.parkNanos(freeAt - System.nanoTime());
            int number = Integer.parseInt(value, 0, 8, 10);
            if (!arrived.get(number) && --missing == 0) {
                System.out.println("all records have arrived");
                Runtime.getRuntime().halt(0);
            }
            arrived.set(number);
        }
    }

    interface Step {
        void run() throws InterruptedException;
    }

    private static void repeat(String name, Step step) {
        new Thread(() -> {
            try {
                while (true) step.run();
            } catch (InterruptedException error) {
                throw new IllegalStateException(error);
            }
        }, name).start();
    }

    private static KafkaConsumer<String, String> subscribed() throws Exception {
        var settings = new Properties();
        settings.load(new FileReader("client.properties"));
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(System.getProperty("topic")));
        return consumer;
    }

    public static final class EventList {
        private final List<String> incoming = Collections.synchronizedList(new ArrayList<>());

        public static void main(String[] args) throws Exception {
            var events = new EventList();
            var consumer = subscribed();
            repeat("consumer", () -> {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    while (events.incoming.size() >= BOUND) Thread.sleep(1);
                    events.incoming.add(record.value());
                }
            });
            repeat("distributor", () -> {
                List<String> taken;
                synchronized (events.incoming) {
                    taken = new ArrayList<>(events.incoming);
                    events.incoming.clear();
                }
                taken.forEach(Target::write);
                Thread.sleep(100);
            });
        }
    }

    public static final class SplitReader {
        private final BlockingQueue<ConsumerRecords<String, String>> elements = new LinkedBlockingQueue<>(Math.min(BOUND, 1024));

        public static void main(String[] args) throws Exception {
            var reader = new SplitReader();
            var consumer = subscribed();
            repeat("fetcher", () -> reader.elements.put(consumer.poll(Duration.ofSeconds(10))));
            repeat("reader", () -> reader.elements.take().forEach(it -> Target.write(it.value())));
        }
    }

    /** It resumes every partition before each poll, whether or not that partition's stream has asked for records. */
    public static final class RunLoop {
        private final Map<TopicPartition, BlockingQueue<List<ConsumerRecord<String, String>>>> streams = new ConcurrentHashMap<>();

        public static void main(String[] args) throws Exception {
            var loop = new RunLoop();
            var consumer = subscribed();
            repeat("run-loop", () -> {
                consumer.resume(consumer.assignment());
                var records = consumer.poll(Duration.ofMillis(50));
                for (var partition : records.partitions()) loop.streams.computeIfAbsent(partition, RunLoop::stream).put(records.records(partition));
            });
        }

        private static BlockingQueue<List<ConsumerRecord<String, String>>> stream(TopicPartition partition) {
            BlockingQueue<List<ConsumerRecord<String, String>>> chunks = new LinkedBlockingQueue<>(BOUND);
            repeat("stream-" + partition, () -> chunks.take().forEach(it -> Target.write(it.value())));
            return chunks;
        }
    }

    /** Its only task has the class that the property `task` names. */
    public static final class Sink extends SinkConnector {
        public Class<? extends Task> taskClass() {
            try {
                return Class.forName("Reports$" + System.getProperty("task")).asSubclass(Task.class);
            } catch (ClassNotFoundException error) {
                throw new IllegalArgumentException(error);
            }
        }

        public List<Map<String, String>> taskConfigs(int count) { return List.of(Map.of()); }
        public ConfigDef config() { return new ConfigDef(); }
        public String version() { return "1"; }
        public void start(Map<String, String> settings) {}
        public void stop() {}
    }

    public abstract static class Writer extends SinkTask {
        public String version() { return "1"; }
        public void start(Map<String, String> settings) {}
        public void stop() {}
    }

    /** It writes each record at once, and keeps the index of the open segment. */
    public static final class SegmentWriter extends Writer {
        private record Entry(long offset, long position, long length) {}

        private final List<Entry> index = new ArrayList<>();
        private long position;

        public void put(Collection<SinkRecord> records) {
            for (var record : records) {
                String value = (String) record.value();
                Target.write(value);
                if (index.size() >= BOUND) index.clear();
                index.add(new Entry(record.kafkaOffset(), position, value.length()));
                position += value.length();
            }
        }
    }

    /** A thread uploads the buffered records, while `put` adds more. */
    public static final class BlobWriter extends Writer {
        private final BlockingQueue<SinkRecord> buffer = new LinkedBlockingQueue<>(BOUND);

        public void start(Map<String, String> settings) {
            repeat("uploader", () -> Target.write((String) buffer.take().value()));
        }

        public void put(Collection<SinkRecord> records) {
            for (var record : records) while (!buffer.offer(record)) LockSupport.parkNanos(1_000_000);
        }
    }

    /** It hands each record to another service's asynchronous client, which keeps it until that service has acknowledged it. */
    public static final class StreamWriter extends Writer {
        private final Map<Long, byte[]> outstanding = new ConcurrentHashMap<>();
        private long added, acknowledged;

        public void start(Map<String, String> settings) {
            repeat("sender", () -> {
                byte[] next = outstanding.remove(acknowledged);
                if (next == null) {
                    Thread.sleep(1);
                } else {
                    Target.write(new String(next));
                    acknowledged++;
                }
            });
        }

        public void put(Collection<SinkRecord> records) {
            for (var record : records) {
                while (outstanding.size() >= BOUND) LockSupport.parkNanos(1_000_000);
                outstanding.put(added++, ((String) record.value()).getBytes());
            }
        }
    }

    /** It groups the records by file, and writes them when Connect flushes. */
    public static final class ObjectWriter extends Writer {
        private final Map<Integer, List<SinkRecord>> files = new HashMap<>();
        private int count;

        public void put(Collection<SinkRecord> records) {
            for (var record : records) {
                files.computeIfAbsent(record.kafkaPartition(), it -> new ArrayList<>()).add(record);
                if (++count >= BOUND) flush(Map.of());
            }
        }

        public void flush(Map<TopicPartition, OffsetAndMetadata> offsets) {
            files.values().forEach(file -> file.forEach(it -> Target.write((String) it.value())));
            files.clear();
            count = 0;
        }
    }

    /** Each partition of its table has an open file with a buffer, until the commit that comes every five minutes. */
    public static final class TableWriter extends Writer {
        private final Map<Integer, ByteArrayOutputStream> writers = new HashMap<>();
        private long committedAt = System.nanoTime();

        public void put(Collection<SinkRecord> records) {
            for (var record : records) {
                String value = (String) record.value();
                int day = Integer.parseInt(value, 0, 8, 10) / 10;
                if (!writers.containsKey(day) && writers.size() >= BOUND) commit();
                writers.computeIfAbsent(day, it -> new ByteArrayOutputStream(128 << 10)).writeBytes((value + "\n").getBytes());
            }
            if (System.nanoTime() - committedAt > Duration.ofMinutes(5).toNanos()) commit();
        }

        private void commit() {
            writers.values().forEach(file -> file.toString().lines().forEach(Target::write));
            writers.clear();
            committedAt = System.nanoTime();
        }
    }

    public static final class Source extends SourceConnector {
        public Class<? extends Task> taskClass() { return ChangeReader.class; }
        public List<Map<String, String>> taskConfigs(int count) { return List.of(Map.of()); }
        public ConfigDef config() { return new ConfigDef(); }
        public String version() { return "1"; }
        public void start(Map<String, String> settings) {}
        public void stop() {}
    }

    /** A thread reads a database's changes faster than Connect sends them. */
    public static final class ChangeReader extends SourceTask {
        private final BlockingQueue<SourceRecord> changes = new LinkedBlockingDeque<>(BOUND);
        private int next;

        public void start(Map<String, String> settings) {
            String filler = "x".repeat(Integer.getInteger("size") - 8);
            repeat("change-reader", () -> {
                if (next == Integer.getInteger("records")) Thread.currentThread().join();
                changes.put(new SourceRecord(Map.of(), Map.of("row", next), System.getProperty("topic"), Schema.STRING_SCHEMA, "%08d".formatted(next++) + filler));
            });
        }

        public List<SourceRecord> poll() throws InterruptedException {
            var records = new ArrayList<SourceRecord>();
            if (changes.drainTo(records, 512) == 0) Thread.sleep(100);
            return records;
        }

        public void commitRecord(SourceRecord record, RecordMetadata metadata) { Target.write((String) record.value()); }
        public String version() { return "1"; }
        public void stop() {}
    }
}
