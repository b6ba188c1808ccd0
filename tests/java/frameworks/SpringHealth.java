import java.util.Map;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.event.NonResponsiveConsumerEvent;
import org.springframework.kafka.listener.ContainerProperties;
import org.springframework.kafka.listener.KafkaMessageListenerContainer;
import org.springframework.kafka.listener.MessageListener;

/** Prints each change of what health indicators read from a Spring listener container: `BOOTSTRAP TOPIC`. */
public final class SpringHealth {
    public static void main(String[] args) throws Exception {
        ContainerProperties properties = new ContainerProperties(args[1]);
        properties.setMessageListener((MessageListener<String, String>) record -> { });
        properties.setMonitorInterval(1);
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "group.id", "spring", "auto.offset.reset", "earliest");
        KafkaMessageListenerContainer<String, String> container = new KafkaMessageListenerContainer<>(
            new DefaultKafkaConsumerFactory<>(config, StringDeserializer::new, StringDeserializer::new), properties);
        container.setApplicationEventPublisher(event -> {
            if (event instanceof NonResponsiveConsumerEvent) {
                System.out.println("not responsive");
            }
        });
        container.start();
        for (String last = ""; ; Thread.sleep(50)) {
            boolean isConnected = container.metrics().values().stream().flatMap(metrics -> metrics.values().stream())
                .anyMatch(metric -> metric.metricName().name().equals("connection-count") && (double) metric.metricValue() > 0);
            String state = (container.isRunning() && container.isInExpectedState() ? "running " : "stopped ") + (isConnected ? "UP" : "DOWN");
            if (!state.equals(last)) {
                System.out.println(state);
            }
            last = state;
        }
    }
}
