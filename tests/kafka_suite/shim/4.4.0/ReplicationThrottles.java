package weir.suite;

import java.util.List;
import java.util.Map;
import kafka.server.BrokerServer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/** The rates of throttled replication, from weir's metrics, and the configured throttles. */
public final class ReplicationThrottles implements Extension {
    @Override
    public void withWeir() {
        Views.define("ReplicationQuotaManager.upperBound", call -> {
            String rate = stored(call, ConfigResource.Type.BROKER, "" + call.node().config.nodeId(), "rate");
            if (rate == null) rate = stored(call, ConfigResource.Type.BROKER, "", "rate");
            return rate == null ? Long.MAX_VALUE : Long.parseLong(rate);
        });
        Views.define("ReplicationQuotaManager.isThrottled", call -> {
            TopicPartition partition = (TopicPartition) call.args()[0];
            String replicas = stored(call, ConfigResource.Type.TOPIC, partition.topic(), "replicas");
            return replicas != null && List.of(replicas.split(",")).contains(partition.partition() + ":" + call.node().config.nodeId());
        });
        Agent.replace("kafka.server.ReplicationQuotasTest", "measuredRate", "return ReplicationThrottles.rate($1, $2.toString());");
    }

    public static double rate(Object broker, String quota) {
        return Node.of((BrokerServer) broker).weir.metric("kafka_server_" + quota.toLowerCase() + "_byte_rate", Map.of());
    }

    private static String stored(Views.Call call, ConfigResource.Type type, String name, String suffix) throws InterruptedException {
        var managers = call.node().controller().quotaManagers();
        String config = Map.of(managers.leader(), "leader.replication.throttled." + suffix, managers.follower(), "follower.replication.throttled." + suffix,
            managers.alterLogDirs(), "replica.alter.log.dirs.io.max.bytes.per.second").get(call.subject());
        String value = ConfigViews.stored(call.node(), type, name).getProperty(config);
        call.node().catchUp();
        return value;
    }
}
