import io.debezium.connector.base.ChangeEventQueue;
import io.debezium.pipeline.DataChangeEvent;
import io.debezium.util.LoggingContext;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.SchemaBuilder;
import org.apache.kafka.connect.data.Struct;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** A connector that passes rows of 64 KiB through Debezium's queue, with Debezium's settings and defaults. */
public class Changes extends SourceConnector {
    static final int ROWS = 5000;
    Map<String, String> settings;

    public String version() { return "1"; }
    public void start(Map<String, String> settings) { this.settings = settings; }
    public void stop() { }
    public ConfigDef config() { return new ConfigDef(); }
    public Class<Reader> taskClass() { return Reader.class; }
    public List<Map<String, String>> taskConfigs(int count) { return List.of(settings); }

    public static class Reader extends SourceTask {
        ChangeEventQueue<DataChangeEvent> queue;

        public String version() { return "1"; }
        public void stop() { }

        public void start(Map<String, String> settings) {
            queue = new ChangeEventQueue.Builder<DataChangeEvent>()
                .pollInterval(Duration.ofMillis(500))
                .maxQueueSize(8192)
                .maxBatchSize(Integer.parseInt(settings.getOrDefault("max.batch.size", "2048")))
                .maxQueueSizeInBytes(Long.parseLong(settings.getOrDefault("max.queue.size.in.bytes", "0")))
                .loggingContextSupplier(() -> LoggingContext.forConnector("test", "rows", "snapshot"))
                .build();
            new Thread(this::read).start();
        }

        void read() {
            var schema = SchemaBuilder.struct().field("text", Schema.STRING_SCHEMA).build();
            try {
                for (int row = 0; row < ROWS; row++) {
                    var value = new Struct(schema).put("text", "secret-payload".repeat(4700));
                    queue.enqueue(new DataChangeEvent(new SourceRecord(Map.of(), Map.of(), "output", schema, value)));
                }
            } catch (InterruptedException stopped) {
                Thread.currentThread().interrupt();
            }
        }

        public List<SourceRecord> poll() throws InterruptedException {
            if (HeapLoads.PROGRESS.get() == ROWS) {
                HeapLoads.finish();
            }
            var records = queue.poll().stream().map(DataChangeEvent::getRecord).toList();
            HeapLoads.PROGRESS.addAndGet(records.size());
            return records;
        }
    }
}
