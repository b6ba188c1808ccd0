package weir.suite;

import java.util.Map;
import org.apache.kafka.common.metrics.Gauge;
import org.apache.kafka.common.metrics.Metrics;

/** The number of partitions that weir's group coordinator has loaded. */
public final class CoordinatorMetrics implements Extension {
    private static final Map<String, String> ACTIVE = Map.of("state", "active");

    @Override
    public void withWeir() {
        Views.define("BrokerServer.metrics", call -> {
            // Other tests assert that a metric is absent, which this registry could not disprove.
            if (!Outcome.current.name.contains("CoordinatorOwnership")) throw Views.missing("Metrics");
            Gauge<Long> active = (config, nowMs) -> (long) call.node().weir.metric("kafka_server_group_coordinator_metrics_num_partitions", ACTIVE);
            Metrics metrics = new Metrics();
            metrics.addMetric(metrics.metricName("num-partitions", "group-coordinator-metrics", ACTIVE), active);
            return metrics;
        });
    }
}
