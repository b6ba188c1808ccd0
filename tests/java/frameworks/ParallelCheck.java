import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelStreamProcessor;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Confluent's Parallel Consumer with its default options: `BOOTSTRAP TOPIC RECORDS`. It must refuse automatic commits.
 * While it waits for records, it prints each change of its health.
 */
public final class ParallelCheck {
    public static void main(String[] args) throws Exception {
        try {
            processor(consumer(args[0], true));
        } catch (RuntimeException e) {
            System.out.println("refused " + e.getMessage());
        }
        CountDownLatch left = new CountDownLatch(Integer.parseInt(args[2]));
        KafkaConsumer<String, String> consumer = consumer(args[0], false);
        ParallelStreamProcessor<String, String> processor = processor(consumer);
        processor.subscribe(List.of(args[1]));
        processor.poll(context -> {
            System.out.println("accepted " + context.value());
            left.countDown();
        });
        for (String last = ""; !left.await(50, TimeUnit.MILLISECONDS);) {
            boolean isConnected = consumer.metrics().values().stream()
                .anyMatch(metric -> metric.metricName().name().equals("connection-count") && (double) metric.metricValue() > 0);
            String state = (processor.isClosedOrFailed() ? "failed " : "running ") + (isConnected ? "UP" : "DOWN");
            if (!state.equals(last)) {
                System.out.println(state);
            }
            last = state;
        }
        processor.closeDrainFirst();
        System.exit(0);
    }

    private static KafkaConsumer<String, String> consumer(String bootstrap, boolean commitsAutomatically) {
        Map<String, Object> properties = new HashMap<>(Map.of("bootstrap.servers", bootstrap, "group.id", "parallel",
            "auto.offset.reset", "earliest", "enable.auto.commit", commitsAutomatically));
        return new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
    }

    private static ParallelStreamProcessor<String, String> processor(KafkaConsumer<String, String> consumer) {
        return ParallelStreamProcessor.createEosStreamProcessor(ParallelConsumerOptions.<String, String>builder().consumer(consumer).build());
    }
}
