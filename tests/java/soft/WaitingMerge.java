import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import javax.management.ObjectName;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;

/** Kafka Streams merges the topics "backlog" and "empty" of SoftChecks, so one task keeps its 2 MiB. The argument is the broker. */
public final class WaitingMerge {
    private static final int OTHER_RECORDS = 15 * 128;
    private static final long QUEUED_BYTES = 2 << 20;
    private static final int STEADY_SAMPLES = 20;

    public static void main(String[] args) throws Exception {
        var unprocessed = new CountDownLatch(OTHER_RECORDS);
        var builder = new StreamsBuilder();
        builder.stream(List.of("backlog", "empty"), Consumed.with(Serdes.ByteArray(), Serdes.ByteArray()))
            .foreach((key, value) -> unprocessed.countDown());
        var properties = Map.of("bootstrap.servers", args[0], "application.id", "merge", "state.dir", "state", "max.task.idle.ms", "3600000");
        new KafkaStreams(builder.build(), new StreamsConfig(properties)).start();
        unprocessed.await();
        while (!ManagementFactory.getPlatformMBeanServer().isRegistered(new ObjectName("weir:type=Agent"))) {
            Thread.sleep(100);
        }
        for (int samples = 0; samples < STEADY_SAMPLES;) {
            Thread.sleep(100);
            long usedBytes = (Long) ManagementFactory.getPlatformMBeanServer().getAttribute(new ObjectName("weir:type=Agent"), "FetchedBytes");
            samples = Math.abs(usedBytes - QUEUED_BYTES) < QUEUED_BYTES / 50 ? samples + 1 : 0;
        }
        System.out.println("proved: FetchedBytes has the records that wait in a task of Kafka Streams");
        Runtime.getRuntime().halt(0);
    }
}
