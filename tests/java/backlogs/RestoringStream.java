import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.Stores;

/**
 * Exactly-once Kafka Streams with a store in the heap, which it restores from the topic "restoring-store-changelog". Each record of "in"
 * overwrites the beginning of its key's value, and the new value goes to "out". The argument is the broker's address.
 */
public final class RestoringStream {
    public static void main(String[] arguments) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream("in", Consumed.with(Serdes.String(), Serdes.String())).groupByKey()
            .reduce((stored, next) -> next + stored.substring(next.length()),
                Materialized.<String, String>as(Stores.inMemoryKeyValueStore("store")).withCachingDisabled())
            .toStream().to("out", Produced.with(Serdes.String(), Serdes.String()));
        Properties settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("application.id", "restoring");
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("transaction.timeout.ms", "120000");
        settings.put("state.dir", "state");
        new KafkaStreams(builder.build(), settings).start();
    }
}
