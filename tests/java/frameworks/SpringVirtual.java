import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.springframework.core.task.SimpleAsyncTaskExecutor;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.MessageListener;

/** Three listeners on the executor that `spring.threads.virtual.enabled` selects, and then another task: `BOOTSTRAP TOPIC RECORDS`. */
public final class SpringVirtual {
    public static void main(String[] args) throws Exception {
        SimpleAsyncTaskExecutor executor = new SimpleAsyncTaskExecutor();
        executor.setVirtualThreads(true);
        CountDownLatch left = new CountDownLatch(Integer.parseInt(args[2]));
        ContainerProperties properties = new ContainerProperties(args[1]);
        properties.setListenerTaskExecutor(executor);
        properties.setMessageListener((MessageListener<String, String>) record -> left.countDown());
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "group.id", "spring", "auto.offset.reset", "earliest");
        ConcurrentMessageListenerContainer<String, String> container = new ConcurrentMessageListenerContainer<>(
            new DefaultKafkaConsumerFactory<>(config, StringDeserializer::new, StringDeserializer::new), properties);
        container.setConcurrency(3);
        container.start();
        left.await();
        executor.submit(() -> System.out.println("another virtual thread ran; clients " + container.metrics().size())).get();
        container.stop();
    }
}
