import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.MessageListener;

/** Four listeners of Spring Kafka print the number of each record, for a target that takes 5 ms. The argument is the broker's address. */
public final class SlowListener {
    public static void main(String[] arguments) {
        ContainerProperties properties = new ContainerProperties("backlog");
        properties.setMessageListener((MessageListener<byte[], byte[]>) record -> {
            LockSupport.parkNanos(5_000_000);
            System.out.println("written " + new String(record.value(), 0, 8));
        });
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "group.id", "slow", "auto.offset.reset", "earliest");
        var consumers = new DefaultKafkaConsumerFactory<>(settings, ByteArrayDeserializer::new, ByteArrayDeserializer::new);
        var container = new ConcurrentMessageListenerContainer<>(consumers, properties);
        container.setConcurrency(4);
        container.start();
    }
}
