package weir.suite;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import kafka.server.BrokerServer;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.metrics.KafkaMetric;
import org.apache.kafka.common.metrics.Measurable;
import org.apache.kafka.common.metrics.MetricConfig;
import org.apache.kafka.common.utils.Time;

/** The throttle times that the quota tests read. weir has one total for each kind of quota, which stands for the test's client. */
public final class ThrottleMetrics implements Extension {
    private static final String CLIENTS = "kafka.api.QuotaTestClients", REQUESTS = "kafka.server.RequestQuotaTest";
    private static final Map<String, String> QUOTAS = Map.of("PRODUCE", "producer_byte_rate", "FETCH", "consumer_byte_rate", "REQUEST", "request_percentage");
    /** The delays that a test's set-up has caused, by the kind of quota. */
    private static final Map<String, Double> SET_UP_MS = new ConcurrentHashMap<>();
    private static final long REFRESH_MS = 200;

    @Override
    public void withWeir() {
        Main.CLEANUPS.add(SET_UP_MS::clear);
        Agent.replace(CLIENTS, "throttleMetric", "return ThrottleMetrics.metric(leaderNode, $1.name());");
        Agent.replace(CLIENTS, "brokerRequestMetricsThrottleTimeMs", "return ThrottleMetrics.totalMs(leaderNode, $1.name());");
        // weir has no such metric.
        Agent.replace(CLIENTS, "exemptRequestMetric", "return null;");
        Agent.edit(REQUESTS, type -> type.getDeclaredMethod("setUp").insertAfter("ThrottleMetrics.endSetUp(leaderNode);"));
        Agent.replace(REQUESTS, "kafka$server$RequestQuotaTest$$throttleTimeMetricValueForQuotaType", "return ThrottleMetrics.throttleMs(leaderNode, $2.name());");
        // Each of seventy threads would read four metrics for every message, also of an assertion that holds.
        Agent.replace(REQUESTS + "$Client", "toString", "return clientId() + \" with \" + apiKey();");
        // These checks read nothing else, and a total would let one client pass for all.
        for (String check : new String[] {"checkUnauthorizedRequestThrottle", "checkExemptRequestMetric"})
            Agent.replace(REQUESTS, check, "throw ThrottleMetrics.missing();");
    }

    public static RuntimeException missing() {
        return Views.missing("the quota metrics of one client");
    }

    public static double totalMs(Object broker, String kind) {
        return 1000 * Node.of((BrokerServer) broker).weir.metric("weir_quota_throttle_seconds_total", Map.of("quota", QUOTAS.get(kind)));
    }

    public static void endSetUp(Object broker) {
        for (String kind : QUOTAS.keySet()) SET_UP_MS.put(kind, totalMs(broker, kind));
    }

    /** Kafka's metric is an average, which is NaN until the first delay. The lock keeps many threads within weir's HTTP connections. */
    public static synchronized double throttleMs(Object broker, String kind) {
        double ms = totalMs(broker, kind) - SET_UP_MS.getOrDefault(kind, 0.0);
        return ms == 0 ? Double.NaN : ms;
    }

    /** Tests read this metric in a busy loop, so it pauses, and asks weir only at intervals. */
    public static KafkaMetric metric(Object broker, String kind) {
        return new KafkaMetric(new Object(), new MetricName("throttle-time", kind, "", Map.of()), new Measurable() {
            private long readAtMs;
            private double value;

            @Override
            public double measure(MetricConfig config, long nowMs) {
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(1));
                if (nowMs - readAtMs >= REFRESH_MS) {
                    value = throttleMs(broker, kind);
                    readAtMs = nowMs;
                }
                return value;
            }
        }, new MetricConfig(), Time.SYSTEM);
    }
}
