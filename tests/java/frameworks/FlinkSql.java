import java.lang.management.ManagementFactory;
import javax.management.MBeanServer;
import javax.management.ObjectName;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.types.Row;
import org.apache.flink.util.CloseableIterator;

/** Reads a topic with Flink's SQL connector, whose kafka-clients is relocated, and prints its consumer's limit: `BOOTSTRAP TOPIC RECORDS`. */
public final class FlinkSql {
    public static void main(String[] args) throws Exception {
        TableEnvironment flink = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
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
}
