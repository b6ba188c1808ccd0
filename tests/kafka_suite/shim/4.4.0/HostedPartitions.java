package weir.suite;

import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.server.HostedPartition;

/** Which replicas a broker has, from weir's directories. */
public final class HostedPartitions implements Extension {
    @Override
    public void withWeir() {
        Views.define("ReplicaManager.getPartition", HostedPartitions::hosted);
    }

    private static Object hosted(Views.Call call) throws InterruptedException {
        var replica = LogViews.find(call.node(), (TopicPartition) call.args()[0], false);
        if (replica.isEmpty()) return new HostedPartition.None<>();
        return new HostedPartition.Online<>(Views.of(kafka.cluster.Partition.class, call.node(), replica.get()));
    }
}
