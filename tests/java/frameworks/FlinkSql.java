import java.lang.management.ManagementFactory;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import javax.management.MBeanServer;
import javax.management.ObjectName;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.metrics.Gauge;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.types.Row;
import org.apache.flink.util.CloseableIterator;

/**
 * Reads a topic with Flink's SQL connector, whose kafka-clients is relocated: `BOOTSTRAP TOPIC RECORDS`. It prints each change of what
 * Flink's own metrics tell of the consumer, and finally the consumer's limit.
 */
public final class FlinkSql implements MetricReporterFactory, MetricReporter {
    private static final Map<String, Gauge<?>> GAUGES = new ConcurrentHashMap<>();

    public static void main(String[] args) throws Exception {
        Configuration reporter = Configuration.fromMap(Map.of("metrics.reporter.test.factory.class", "FlinkSql"));
        TableEnvironment flink = TableEnvironment.create(EnvironmentSettings.newInstance().withConfiguration(reporter).build());
        new Thread(FlinkSql::watch).start();
        flink.getConfig().set("parallelism.default", "1");
        flink.executeSql("CREATE TABLE input (line STRING) WITH ('connector' = 'kafka', 'format' = 'raw', 'scan.startup.mode' = 'earliest-offset', "
            + "'properties.bootstrap.servers' = '" + args[0] + "', 'topic' = '" + args[1] + "')");
        CloseableIterator<Row> rows = flink.executeSql("SELECT line FROM input").collect();
        for (int left = Integer.parseInt(args[2]); left > 0; left--) {
            System.out.println("accepted " + rows.next().getField(0));
        }
        MBeanServer beans = ManagementFactory.getPlatformMBeanServer();
        for (ObjectName name : beans.queryNames(new ObjectName("kafka.consumer:type=consumer-metrics,*"), null)) {
            System.out.println("limit " + ((Double) beans.getAttribute(name, "buffer-total-bytes")).longValue());
        }
        Runtime.getRuntime().halt(0);
    }

    /** Flink computes pendingRecords from the consumer's records-lag. */
    private static void watch() {
        for (String last = ""; ; java.util.concurrent.locks.LockSupport.parkNanos(50_000_000)) {
            String state = "state pending " + gauge("pendingRecords") + ", restarts " + gauge("numRestarts") + ", "
                + (gauge("connection-count") > 0 ? "UP" : "DOWN");
            if (!state.equals(last)) {
                System.out.println(state);
            }
            last = state;
        }
    }

    private static long gauge(String name) {
        return GAUGES.containsKey(name) ? ((Number) GAUGES.get(name).getValue()).longValue() : -1;
    }

    public MetricReporter createMetricReporter(Properties properties) {
        return this;
    }

    public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
        if (metric instanceof Gauge) {
            GAUGES.put(name, (Gauge<?>) metric);
        }
    }

    public void notifyOfRemovedMetric(Metric metric, String name, MetricGroup group) {
    }

    public void open(MetricConfig config) {
    }

    public void close() {
    }
}
