import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.sink.SinkConnector;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.sink.SinkTask;

/** A sink that keeps its records until the worker's next commit, and then prints their numbers. Its target is down for the first 20 s. */
public final class BufferingSink extends SinkConnector {
    @Override
    public String version() {
        return "1";
    }

    @Override
    public void start(Map<String, String> settings) {}

    @Override
    public Class<? extends Task> taskClass() {
        return Buffer.class;
    }

    @Override
    public List<Map<String, String>> taskConfigs(int tasks) {
        return Collections.nCopies(tasks, Map.of("topics", "backlog"));
    }

    @Override
    public void stop() {}

    @Override
    public ConfigDef config() {
        return new ConfigDef();
    }

    public static final class Buffer extends SinkTask {
        private final List<SinkRecord> records = new ArrayList<>();
        private final long upMs = System.currentTimeMillis() + 20_000;

        @Override
        public String version() {
            return "1";
        }

        @Override
        public void start(Map<String, String> settings) {}

        @Override
        public void put(Collection<SinkRecord> polled) {
            records.addAll(polled);
        }

        @Override
        public Map<TopicPartition, OffsetAndMetadata> preCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {
            if (System.currentTimeMillis() < upMs) {
                return Map.of();
            }
            records.forEach(record -> System.out.println("written " + new String((byte[]) record.value(), 0, 8)));
            records.clear();
            return offsets;
        }

        @Override
        public void stop() {}
    }
}
