// A Spring Kafka container whose twelve members read the topics of its arguments.

import java.util.Map;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.ConcurrentMessageListenerContainer;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.MessageListener;

public class SpringMembers {
    public static void main(String[] topics) {
        var consumers = new DefaultKafkaConsumerFactory<>(
            Map.of("bootstrap.servers", Meter.SERVERS, "group.id", Meter.GROUP, "auto.offset.reset", "earliest"),
            new StringDeserializer(), new StringDeserializer());
        var properties = new ContainerProperties(topics);
        properties.setMessageListener((MessageListener<String, String>) record -> Meter.count(record.value()));
        var container = new ConcurrentMessageListenerContainer<>(consumers, properties);
        container.setConcurrency(12);
        container.start();
    }
}
