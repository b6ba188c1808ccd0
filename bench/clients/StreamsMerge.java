// A Kafka Streams application that merges the topics of its arguments by timestamp. Streams pauses a partition whose buffer is full.

import java.util.List;
import java.util.Map;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;

public class StreamsMerge {
    public static void main(String[] topics) {
        var builder = new StreamsBuilder();
        builder.stream(List.of(topics), Consumed.with(Serdes.String(), Serdes.String())).foreach((key, value) -> Meter.count(value));
        var properties = Map.of("bootstrap.servers", Meter.SERVERS, "application.id", Meter.GROUP, "state.dir", "state");
        new KafkaStreams(builder.build(), new StreamsConfig(properties)).start();
    }
}
