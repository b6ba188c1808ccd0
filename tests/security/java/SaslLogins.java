import java.io.FileInputStream;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.AuthenticationException;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * SaslLogins TOPIC FILE...: produces with each client.properties in turn, and prints "FILE ok" or "FILE refused". With
 * reauthentications=N in a file, it goes on until its connections have re-authenticated that often.
 */
public class SaslLogins {
    public static void main(String[] args) throws Exception {
        for (int i = 1; i < args.length; i++) {
            Properties properties = new Properties();
            properties.load(new FileInputStream(args[i]));
            int wanted = Integer.parseInt(properties.getProperty("reauthentications", "0"));
            try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
                do {
                    producer.send(new ProducerRecord<>(args[0], args[i])).get();
                    Thread.sleep(wanted > 0 ? 50 : 0);
                } while (reauthentications(producer) < wanted);
                System.out.println(args[i] + " ok");
            } catch (ExecutionException e) {
                if (!(e.getCause() instanceof AuthenticationException)) throw e;
                System.out.println(args[i] + " refused");
            }
        }
    }

    private static double reauthentications(KafkaProducer<?, ?> producer) {
        return producer.metrics().entrySet().stream()
            .filter(metric -> metric.getKey().name().equals("successful-reauthentication-total"))
            .mapToDouble(metric -> (Double) metric.getValue().metricValue())
            .sum();
    }
}
