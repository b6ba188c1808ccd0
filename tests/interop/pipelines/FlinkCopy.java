import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Copies a topic with Flink's exactly-once sink: `BOOTSTRAP SOURCE TARGET PREFIX`. A task fails at the record with that prefix while the file `fail` exists. */
public final class FlinkCopy {
    public static void main(String[] args) throws Exception {
        StreamExecutionEnvironment flink = StreamExecutionEnvironment.getExecutionEnvironment(Configuration.fromMap(Map.of(
            "parallelism.default", "2", "execution.checkpointing.interval", "1s", "restart-strategy.type", "fixed-delay",
            "restart-strategy.fixed-delay.attempts", "100", "rest.bind-address", "127.0.0.1", "jobmanager.bind-host", "127.0.0.1")));
        KafkaSource<String> source = KafkaSource.<String>builder().setBootstrapServers(args[0]).setTopics(args[1]).setGroupId("flink")
            .setStartingOffsets(OffsetsInitializer.earliest()).setValueOnlyDeserializer(new SimpleStringSchema()).build();
        KafkaSink<String> sink = KafkaSink.<String>builder().setBootstrapServers(args[0])
            .setRecordSerializer(KafkaRecordSerializationSchema.builder().setTopic(args[2]).setValueSerializationSchema(new SimpleStringSchema()).build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE).setTransactionalIdPrefix("flink")
            .setProperty("transaction.timeout.ms", "900000").build();
        String prefix = args[3];
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "source").map(value -> {
            if (value.startsWith(prefix) && Files.deleteIfExists(Path.of("fail"))) {
                throw new IllegalStateException("the planned failure");
            }
            return value;
        }).returns(String.class).sinkTo(sink);
        flink.execute();
    }
}
