// A local Flink job that reads the topics of its arguments with watermark alignment, which pauses the partitions that are ahead.

import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

public class FlinkAligned {
    public static void main(String[] topics) throws Exception {
        var configuration = new Configuration();
        for (String name : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host", "taskmanager.host"}) {
            configuration.setString(name, "127.0.0.1");
        }
        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, configuration);
        var source = KafkaSource.<String>builder().setBootstrapServers(Meter.SERVERS).setTopics(topics).setGroupId(Meter.GROUP)
            .setValueOnlyDeserializer(new SimpleStringSchema()).build();
        var watermarks = WatermarkStrategy.<String>forMonotonousTimestamps()
            .withWatermarkAlignment("all", Duration.ofSeconds(20), Duration.ofMillis(200));
        environment.fromSource(source, watermarks, "kafka").filter(value -> {
            Meter.count(value);
            return false;
        }).print();
        environment.execute();
    }
}
