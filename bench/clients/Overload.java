import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

/**
 * The loads of overload.py, from Kafka's own clients with default settings. It prints one JSON object for each line of input:
 *
 * <pre>
 * read BOOTSTRAP TOPIC PARTITIONS                starts a consumer for each partition, which reads it again and again
 * produce BOOTSTRAP TOPIC PRODUCERS BYTES RATE   starts producers that share RATE records per second; 0 is as fast as possible
 * mark                                           reports the figures since the last mark
 * stop                                           closes all clients, and drops the records that they have buffered
 * </pre>
 */
public final class Overload {
    private static final long PAUSE_NS = 2_000_000;

    private final List<Thread> threads = new ArrayList<>();
    private final List<Runnable> closers = new ArrayList<>();
    private volatile boolean stopped;
    // The monitor of this object guards the rest.
    private final List<Long> latencies = new ArrayList<>();
    /** For each producer, when its unacknowledged records were due. */
    private final List<Set<Long>> pending = new ArrayList<>();
    private final Map<String, Long> bytes = new HashMap<>();
    private long errors, markedNs = System.nanoTime();

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var load = new Overload();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            switch (words[0]) {
                case "read" -> load.startReaders(words[1], words[2], Integer.parseInt(words[3]));
                case "produce" -> load.startProducers(
                    words[1], words[2], Integer.parseInt(words[3]), Integer.parseInt(words[4]), Double.parseDouble(words[5]));
                case "mark" -> { }
                case "stop" -> {
                    load.stop();
                    load = new Overload();
                    System.gc();
                }
                default -> throw new IllegalArgumentException(line);
            }
            System.out.println(words[0].equals("mark") ? load.mark() : "{}");
        }
        Runtime.getRuntime().halt(0);
    }

    private void start(Runnable work) {
        var thread = new Thread(work);
        threads.add(thread);
        thread.start();
    }

    private void stop() throws InterruptedException {
        stopped = true;
        closers.forEach(Runnable::run);
        for (var thread : threads) thread.join();
    }

    /** Returns when every consumer has got records. */
    private void startReaders(String bootstrap, String topic, int partitions) throws InterruptedException {
        var reading = new CountDownLatch(partitions);
        for (int index = 0; index < partitions; index++) {
            var partition = new TopicPartition(topic, index);
            var consumer = new KafkaConsumer<>(
                Map.<String, Object>of("bootstrap.servers", bootstrap), new ByteBufferDeserializer(), new ByteBufferDeserializer());
            closers.add(consumer::wakeup);
            start(() -> {
                try (consumer) {
                    var assigned = List.of(partition);
                    consumer.assign(assigned);
                    consumer.seekToBeginning(assigned);
                    long end = consumer.endOffsets(assigned).get(partition);
                    for (boolean isFirst = true; !stopped; ) {
                        long size = 0;
                        for (var record : consumer.poll(Duration.ofSeconds(1))) size += record.serializedValueSize();
                        count(topic, size);
                        if (isFirst && size > 0) {
                            isFirst = false;
                            reading.countDown();
                        }
                        if (size > 0 && consumer.position(partition) >= end) consumer.seek(partition, 0);
                    }
                } catch (WakeupException expected) {
                    // The load has been stopped.
                }
            });
        }
        if (!reading.await(2, TimeUnit.MINUTES)) throw new IllegalStateException("a reader of " + topic + " gets no records");
    }

    /** The load begins when every producer has written to every partition, so that connecting is no part of it. */
    private void startProducers(String bootstrap, String topic, int count, int size, double rate) throws Exception {
        var producers = new ArrayList<KafkaProducer<byte[], byte[]>>();
        var first = new ArrayList<Future<?>>();
        for (int number = 0; number < count; number++) {
            var settings = Map.<String, Object>of("bootstrap.servers", bootstrap);
            producers.add(new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer()));
        }
        for (var producer : producers) {
            closers.add(() -> producer.close(Duration.ZERO));
            for (var info : producer.partitionsFor(topic)) first.add(producer.send(new ProducerRecord<>(topic, info.partition(), null, new byte[1])));
        }
        for (var future : first) future.get();
        byte[] value = new byte[size];
        new Random(0).nextBytes(value);
        for (var producer : producers) start(() -> produce(producer, topic, value, rate / count));
    }

    private void produce(KafkaProducer<byte[], byte[]> producer, String topic, byte[] value, double rate) {
        var own = new TreeSet<Long>();
        synchronized (this) {
            pending.add(own);
        }
        for (long began = System.nanoTime(), sent = 0; !stopped; sent++) {
            // A latency counts from the time when its record was due, so a blocked send() does not hide the wait of later records.
            long due = rate == 0 ? System.nanoTime() : began + (long) (sent * 1e9 / rate);
            while (System.nanoTime() < due) LockSupport.parkNanos(Math.max(due - System.nanoTime(), PAUSE_NS));
            synchronized (this) {
                own.add(due);
            }
            try {
                producer.send(new ProducerRecord<>(topic, value), (metadata, error) -> complete(own, due, value.length, error));
            } catch (RuntimeException error) {
                if (!stopped) throw error;
            }
        }
    }

    private synchronized void complete(Set<Long> own, long due, int size, Exception error) {
        own.remove(due);
        latencies.add(System.nanoTime() - due);
        if (error == null) count("acknowledged", size);
        else if (!stopped && errors++ == 0) error.printStackTrace();
    }

    private synchronized void count(String name, long size) {
        bytes.merge(name, size, Long::sum);
    }

    /** A record that is still unacknowledged counts with its age. */
    private synchronized String mark() {
        long now = System.nanoTime();
        for (var own : pending) for (long due : own) latencies.add(now - due);
        if (latencies.isEmpty()) latencies.add(0L);
        latencies.sort(null);
        var json = new StringBuilder("{\"errors\": " + errors + ", \"p99_ms\": " + latencies.get((int) (latencies.size() * 0.99)) / 1e6);
        bytes.forEach((name, size) -> json.append(", \"" + name + "\": " + size / 1048576.0 / ((now - markedNs) / 1e9)));
        latencies.clear();
        bytes.clear();
        errors = 0;
        markedNs = now;
        return json + "}";
    }
}
