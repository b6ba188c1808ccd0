package weir.suite;

import java.util.Map;
import java.util.stream.Collectors;
import scala.jdk.javaapi.CollectionConverters;

/** The metrics of topics, from weir's /metrics instead of the registry that all brokers of a test share. */
public final class TopicMetrics implements Extension {
    private static final String PREFIX = "kafka_server_brokertopicmetrics_";

    @Override
    public void withWeir() {
        Agent.edit("kafka.utils.TestUtils$", type -> type.getDeclaredMethod("meterCount")
            .insertBefore("if ($1.matches(\"(Replication)?Bytes(In|Out)PerSec.*\")) return TopicMetrics.count($1);"));
        Agent.replace("kafka.metrics.MetricsTest", "topicMetricGroups", "return TopicMetrics.series($1);");
        Views.define("BrokerTopicStats.topicStats", call -> org.objenesis.ObjenesisHelper.newInstance(call.method().getReturnType()));
    }

    /** The meter is a name such as `BytesInPerSec,topic=t`. */
    public static long count(String meter) {
        String[] parts = meter.split(",topic=");
        String name = PREFIX + parts[0].replace("PerSec", "_total").toLowerCase();
        Map<String, String> labels = parts.length > 1 ? Map.of("topic", parts[1]) : Map.of();
        return Node.ALL.values().stream().mapToLong(node -> (long) Math.max(0, node.weir.metric(name, labels))).sum();
    }

    public static scala.collection.Set<String> series(String topic) {
        Evidence.askedWeir();
        return CollectionConverters.asScala(Node.ALL.values().stream().flatMap(node -> node.weir.get("/metrics").lines())
            .filter(line -> line.startsWith(PREFIX) && line.contains("topic=\"" + topic + "\"")).collect(Collectors.toSet())).toSet();
    }
}
