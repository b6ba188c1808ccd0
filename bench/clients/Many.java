// Many consumers, each on a thread of its own. Arguments: the bootstrap servers, a topic, its partitions, the number of consumers and
// the records that each must read. It prints "idle" after one record of the topic "idle", and begins at the next line of its input. Each
// consumer goes on reading until all have their records, and then it prints "done". Further arguments are consumer properties, as K=V.

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

public class Many {
    static KafkaConsumer<byte[], byte[]> open(String[] arguments, TopicPartition partition) {
        var properties = new HashMap<String, Object>(Map.of("bootstrap.servers", arguments[0], "auto.offset.reset", "earliest"));
        for (int index = 5; index < arguments.length; index++) {
            String[] property = arguments[index].split("=", 2);
            properties.put(property[0], property[1]);
        }
        var consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(List.of(partition));
        return consumer;
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> {
            failure.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        try (var consumer = open(arguments, new TopicPartition("idle", 0))) {
            while (consumer.poll(Duration.ofSeconds(1)).isEmpty()) {
                continue;
            }
            System.out.println("idle");
            System.in.read();
        }
        int partitions = Integer.parseInt(arguments[2]), count = Integer.parseInt(arguments[3]), records = Integer.parseInt(arguments[4]);
        var unfinished = new CountDownLatch(count);
        var opened = new CountDownLatch(count);
        for (int number = 0; number < count; number++) {
            var consumer = open(arguments, new TopicPartition(arguments[1], number % partitions));
            new Thread(() -> {
                try {
                    opened.await();
                    for (long next = 0; true; Thread.sleep(next < records ? 5 : 1000)) {
                        for (var record : consumer.poll(Duration.ofSeconds(1))) {
                            if (record.offset() != next) {
                                throw new IllegalStateException("offset " + record.offset() + " instead of " + next);
                            }
                            if (++next == records) {
                                unfinished.countDown();
                            }
                        }
                    }
                } catch (InterruptedException e) {
                    throw new IllegalStateException(e);
                }
            }).start();
            opened.countDown();
        }
        unfinished.await();
        System.out.println("done");
    }
}
