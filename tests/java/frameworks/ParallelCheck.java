import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelStreamProcessor;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Confluent's Parallel Consumer with its default options: `BOOTSTRAP TOPIC RECORDS`. It must refuse automatic commits. */
public final class ParallelCheck {
    public static void main(String[] args) throws Exception {
        try {
            processor(args[0], true);
        } catch (RuntimeException e) {
            System.out.println("refused " + e.getMessage());
        }
        CountDownLatch left = new CountDownLatch(Integer.parseInt(args[2]));
        ParallelStreamProcessor<String, String> processor = processor(args[0], false);
        processor.subscribe(List.of(args[1]));
        processor.poll(context -> {
            System.out.println("accepted " + context.value());
            left.countDown();
        });
        left.await();
        processor.closeDrainFirst();
        System.exit(0);
    }

    private static ParallelStreamProcessor<String, String> processor(String bootstrap, boolean commitsAutomatically) {
        Map<String, Object> properties = new HashMap<>(Map.of("bootstrap.servers", bootstrap, "group.id", "parallel",
            "auto.offset.reset", "earliest", "enable.auto.commit", commitsAutomatically));
        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        return ParallelStreamProcessor.createEosStreamProcessor(ParallelConsumerOptions.<String, String>builder().consumer(consumer).build());
    }
}
