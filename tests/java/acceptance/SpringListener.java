// A Spring Kafka application with two listener threads. args: a file of consumer properties, a topic, the number of its records.
// The listener fails once on every hundredth record, so that Spring's error handler seeks back. Prints each value that it accepts.

import java.io.FileReader;
import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.util.backoff.FixedBackOff;

@Configuration(proxyBeanMethods = false)
@EnableKafka
public class SpringListener {
    private static final Set<String> FAILED = ConcurrentHashMap.newKeySet();
    private static String propertiesFile;
    private static CountDownLatch remaining;

    @Bean
    ConcurrentKafkaListenerContainerFactory<String, String> kafkaListenerContainerFactory() throws IOException {
        var properties = new Properties();
        properties.load(new FileReader(propertiesFile));
        Map<String, Object> config = new HashMap<>();
        properties.forEach((name, value) -> config.put((String) name, value));
        var factory = new ConcurrentKafkaListenerContainerFactory<String, String>();
        factory.setConsumerFactory(new DefaultKafkaConsumerFactory<>(config, StringDeserializer::new, StringDeserializer::new));
        factory.setConcurrency(2);
        factory.setCommonErrorHandler(new DefaultErrorHandler(new FixedBackOff(0, 1)));
        return factory;
    }

    @KafkaListener(topics = "${topic}")
    void listen(ConsumerRecord<String, String> record) {
        if (record.offset() % 100 == 50 && FAILED.add(record.value())) {
            throw new IllegalStateException("the first attempt fails");
        }
        System.out.println("accepted " + record.value());
        remaining.countDown();
    }

    public static void main(String[] arguments) throws InterruptedException {
        propertiesFile = arguments[0];
        System.setProperty("topic", arguments[1]);
        remaining = new CountDownLatch(Integer.parseInt(arguments[2]));
        try (var context = new AnnotationConfigApplicationContext(SpringListener.class)) {
            remaining.await();
        }
    }
}
