// For each properties file, sends a record of 100 kB to a topic and reads it back. Prints "ok" or the exception's class.
// For a certificate, prints its subject as Kafka names a principal. args: topic, files.

import java.io.FileInputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public final class TlsClients {
    static String roundTrip(String topic, Properties properties) throws Exception {
        byte[] value = new byte[100_000];
        new Random().nextBytes(value);
        long offset;
        try (var producer = new KafkaProducer<>(properties, new ByteArraySerializer(), new ByteArraySerializer())) {
            offset = producer.send(new ProducerRecord<>(topic, 0, null, value)).get().offset();
        } catch (ExecutionException error) {
            return error.getCause().getClass().getSimpleName();
        }
        try (var consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, offset);
            return Arrays.equals(consumer.poll(Duration.ofMinutes(2)).iterator().next().value(), value) ? "ok" : "differs";
        }
    }

    public static void main(String[] args) throws Exception {
        System.setOut(new PrintStream(System.out, true, StandardCharsets.UTF_8));
        for (String path : Arrays.copyOfRange(args, 1, args.length)) {
            try (var file = new FileInputStream(path)) {
                if (path.endsWith(".crt")) {
                    var certificate = (X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(file);
                    System.out.println("result: " + certificate.getSubjectX500Principal().getName());
                } else {
                    var properties = new Properties();
                    properties.load(file);
                    System.out.println("result: " + roundTrip(args[0], properties));
                }
            }
        }
    }
}
