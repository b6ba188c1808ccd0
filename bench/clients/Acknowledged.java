import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.IntegerSerializer;

/**
 * The producer of durability.py: Kafka's own, with default settings. Its records have 1 KiB, and keys that spread them over all partitions.
 *
 * <p>The argument is the bootstrap server. Each line of input has a topic, a number of records, and the records per second or 0 for no
 * limit. Once those records are acknowledged, it prints a JSON object with their rate and their latencies.
 */
public final class Acknowledged {
    private static final byte[] VALUE = new byte[1024];

    public static void main(String[] args) throws Exception {
        var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", args[0]), new IntegerSerializer(), new ByteArraySerializer());
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            int count = Integer.parseInt(words[1]), rate = Integer.parseInt(words[2]);
            producer.partitionsFor(words[0]);
            long[] latencies = new long[count];
            var next = new AtomicInteger();
            long began = System.nanoTime();
            for (int key = 0; key < count; key++) {
                while (rate > 0 && System.nanoTime() - began < key * 1_000_000_000L / rate) LockSupport.parkNanos(200_000);
                long sent = System.nanoTime();
                producer.send(new ProducerRecord<>(words[0], key, VALUE), (metadata, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        Runtime.getRuntime().halt(1);
                    }
                    latencies[next.getAndIncrement()] = System.nanoTime() - sent;
                });
            }
            producer.flush();
            double seconds = (System.nanoTime() - began) / 1e9;
            Arrays.sort(latencies);
            System.out.println("{\"rate\": " + count / seconds + ", \"p50_ms\": " + latencies[count / 2] / 1e6
                + ", \"p99_ms\": " + latencies[(int) (count * 0.99)] / 1e6 + "}");
        }
        Runtime.getRuntime().halt(0);
    }
}
