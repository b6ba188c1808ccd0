import io.vertx.core.Vertx;
import io.vertx.kafka.client.consumer.KafkaReadStream;
import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Closes Vert.x consumers while they commit, and counts how that ends: `BOOTSTRAP TOPIC ROUNDS`.
 *
 * <p>A call after `close` makes Vert.x start a second thread for the consumer. If that thread is inside the consumer when the first one
 * closes it, `close` throws ConcurrentModificationException. Vert.x drops that exception, and never completes its future.
 */
public final class VertxClose {
    public static void main(String[] args) throws Exception {
        Vertx vertx = Vertx.vertx();
        for (boolean commitsLate : new boolean[] {false, true}) {
            Map<String, Integer> outcomes = new TreeMap<>();
            for (int round = 0; round < Integer.parseInt(args[2]); round++) {
                outcomes.merge(close(vertx, args[0], args[1], commitsLate, round), 1, Integer::sum);
            }
            System.out.println((commitsLate ? "late commits " : "no late commit ") + outcomes);
        }
        System.exit(0);
    }

    private static String close(Vertx vertx, String bootstrap, String topic, boolean commitsLate, int round) throws Exception {
        CompletableFuture<String> outcome = new CompletableFuture<>();
        Map<String, Object> properties = new HashMap<>(Map.of("bootstrap.servers", bootstrap, "group.id", "vertx" + System.nanoTime(),
            "auto.offset.reset", "earliest", "enable.auto.commit", round % 2 == 0, "fetch.max.wait.ms", 10));
        KafkaReadStream<String, String> stream = KafkaReadStream.create(vertx,
            new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer()) {
                @Override
                public void close() {
                    try {
                        super.close();
                    } catch (ConcurrentModificationException e) {
                        outcome.complete("dropped");
                        throw e;
                    }
                }
            });
        AtomicBoolean isClosing = new AtomicBoolean();
        stream.pollTimeout(Duration.ofMillis(20)).handler(record -> {
            if (commitsLate || !isClosing.get()) {
                stream.commit();
            }
            if (record.offset() == 1 && !isClosing.getAndSet(true)) {
                LockSupport.parkNanos(round % 20 * 100_000L);
                stream.close().onComplete(result -> outcome.complete(result.succeeded() ? "closed" : result.cause().toString()));
            }
        });
        stream.subscribe(Set.of(topic));
        return outcome.get(1, TimeUnit.MINUTES);
    }
}
