import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;

/** Four threads of Kafka Streams print the number of each record, for a target that takes 5 ms. The argument is the broker's address. */
public final class SlowStream {
    public static void main(String[] arguments) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream("backlog", Consumed.with(Serdes.ByteArray(), Serdes.ByteArray())).foreach((key, value) -> {
            LockSupport.parkNanos(5_000_000);
            System.out.println("written " + new String(value, 0, 8));
        });
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("application.id", "slow");
        settings.put("num.stream.threads", "4");
        settings.put("state.dir", "state");
        new KafkaStreams(builder.build(), settings).start();
    }
}
