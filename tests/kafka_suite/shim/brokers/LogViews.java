package weir.suite;

import java.io.File;
import java.util.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.metadata.PartitionRegistration;
import scala.jdk.javaapi.CollectionConverters;

/** Logs and partitions, from weir's directories and metrics. */
public final class LogViews implements Extension {
    /** The subject of a view of a UnifiedLog or a Partition. */
    record Replica(Node node, TopicPartition partition, File directory) {
        long gauge(String name) {
            return (long) node.weir.metric(name, Map.of("topic", partition.topic(), "partition", partition.partition()));
        }

        PartitionRegistration registration() throws InterruptedException {
            return node.catchUp().topics().getTopic(partition.topic()).partitions().get(partition.partition());
        }

        boolean isLeader() throws InterruptedException {
            return registration().leader == node.config.nodeId();
        }
    }

    @Override
    public void withWeir() {
        Views.define("LogManager.liveLogDirs", call -> call.node().logDirs());
        Views.define("*.getLog ReplicaManager.localLog ReplicaManager.localLogOrException "
            + "ReplicaManager.getPartitionOrException LogManager.getOrCreateLog", call -> {
                boolean future = call.args().length > 1 && Boolean.TRUE.equals(call.args()[1]);
                return find(call.node(), (TopicPartition) call.args()[0], future).map(call::view).orElse(null);
            });
        // A stopped leader would look like a follower, because its view has the controller's newer metadata.
        Views.define("ReplicaManager.onlinePartition", call -> find(call.node(), (TopicPartition) call.args()[0], false)
            .filter(replica -> call.node().alive()).map(call::view).orElse(null));
        Views.define("UnifiedLog.topicPartition", call -> replica(call).partition());
        Views.define("UnifiedLog.dir", call -> replica(call).directory());
        Views.define("UnifiedLog.parentDir", call -> replica(call).directory().getParent());
        Views.define("UnifiedLog.logEndOffset UnifiedLog.logStartOffset UnifiedLog.size",
            call -> replica(call).gauge("kafka_log_log_" + call.method().getName().toLowerCase()));
        Views.define("UnifiedLog.numberOfSegments", call -> (int) replica(call).gauge("kafka_log_log_numlogsegments"));
        Views.define("Partition.log Partition.localLogOrException", call -> call.view(call.subject()));
        Views.define("Partition.getLeaderEpoch", call -> replica(call).registration().leaderEpoch);
        Views.define("Partition.leaderReplicaIdOpt", call -> replica(call).registration().leader);
        Views.define("Partition.inSyncReplicaIds",
            call -> CollectionConverters.asScala(Arrays.stream(replica(call).registration().isr).boxed().toList()).toSet());
        Views.define("Partition.leaderIdIfLocal", call -> replica(call).isLeader() ? call.node().config.nodeId() : null);
        Views.define("Partition.isLeader", call -> replica(call).isLeader());
        Views.define("Partition.leaderLogIfLocal", call -> replica(call).isLeader() ? call.view(call.subject()) : null);
    }

    static Replica replica(Views.Call call) {
        return (Replica) call.subject();
    }

    static Optional<Replica> find(Node node, TopicPartition partition, boolean future) throws InterruptedException {
        node.catchUp();
        Evidence.askedWeir();
        String name = java.util.regex.Pattern.quote(partition.toString()) + (future ? "\\.\\w+-future" : "");
        // A replica can move from a directory that has not been listed yet to one that has, so there is a second pass.
        return Collections.nCopies(2, node.logDirs()).stream().flatMap(Collection::stream)
            .map(File::listFiles).filter(Objects::nonNull).flatMap(Arrays::stream)
            .filter(directory -> directory.getName().matches(name)).findFirst().map(directory -> new Replica(node, partition, directory));
    }
}
