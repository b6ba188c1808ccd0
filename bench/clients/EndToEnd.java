import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The load of end_to_end.py, from Kafka's own clients with default settings.
 *
 * <p>Arguments: bootstrap server, topics (t0, t1, ...), groups for each topic, members of each group, records per second. For each
 * line of input with a number of seconds, it produces that long, waits until every group has every record, and prints a JSON object.
 */
public final class EndToEnd {
    private static final int RECORD_BYTES = 1024;
    /** The shortest pause of kafka-producer-perf-test. */
    private static final long PAUSE_NS = 2_000_000;
    private static final Semaphore polled = new Semaphore(0);
    private static final AtomicInteger next = new AtomicInteger();
    private static volatile long[] latencies;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        int topics = Integer.parseInt(args[1]), groups = Integer.parseInt(args[2]), members = Integer.parseInt(args[3]);
        int rate = Integer.parseInt(args[4]);
        var assigned = new CountDownLatch(topics * groups * members);
        var names = new ArrayList<String>();
        for (int topic = 0; topic < topics; topic++) {
            String name = "t" + topic;
            names.add(name);
            for (int client = 0; client < groups * members; client++) {
                String group = name + "-" + client / members;
                new Thread(() -> consume(args[0], name, group, members, assigned)).start();
            }
        }
        var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", args[0]), new ByteArraySerializer(), new ByteArraySerializer());
        names.forEach(producer::partitionsFor);
        if (!assigned.await(5, TimeUnit.MINUTES)) throw new IllegalStateException("the groups did not become stable");
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            int count = (int) (Double.parseDouble(line) * rate);
            latencies = new long[count * groups];
            next.set(0);
            long began = System.nanoTime();
            for (int sent = 0; sent < count; sent++) {
                while (System.nanoTime() - began < sent * 1_000_000_000L / rate) LockSupport.parkNanos(PAUSE_NS);
                byte[] value = ByteBuffer.allocate(RECORD_BYTES).putLong(System.nanoTime()).array();
                producer.send(new ProducerRecord<>(names.get(sent % topics), value), (metadata, error) -> {
                    if (error != null) fail(error);
                });
            }
            if (!polled.tryAcquire(latencies.length, 2, TimeUnit.MINUTES)) throw new IllegalStateException("records are missing");
            double seconds = (System.nanoTime() - began) / 1e9;
            Arrays.sort(latencies);
            System.out.println("{\"records\": " + count + ", \"seconds\": " + seconds + ", \"p50_ms\": " + latencies[latencies.length / 2] / 1e6
                + ", \"p99_ms\": " + latencies[(int) (latencies.length * 0.99)] / 1e6 + "}");
        }
        Runtime.getRuntime().halt(0);
    }

    private static void consume(String bootstrap, String topic, String group, int members, CountDownLatch assigned) {
        var settings = Map.<String, Object>of("bootstrap.servers", bootstrap, "group.id", group);
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        int share = consumer.partitionsFor(topic).size() / members;
        consumer.subscribe(List.of(topic));
        while (consumer.assignment().size() != share) consumer.poll(Duration.ofMillis(200));
        consumer.assignment().forEach(consumer::position);
        assigned.countDown();
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            long now = System.nanoTime();
            for (var record : records) latencies[next.getAndIncrement()] = now - ByteBuffer.wrap(record.value()).getLong();
            polled.release(records.count());
        }
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
