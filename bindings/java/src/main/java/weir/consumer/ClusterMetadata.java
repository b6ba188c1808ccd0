package weir.consumer;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.common.Cluster;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.protocol.Errors;

/** The metadata of a cluster, and the errors of its topics. */
final class ClusterMetadata {
    final Cluster cluster;
    final Map<String, Errors> errors = new HashMap<>();

    private final Map<Integer, Node> nodes = new HashMap<>();

    ClusterMetadata(Input in) {
        String id = in.string();
        int controller = in.int32();
        in.list(() -> new Node(in.int32(), in.string(), in.int32(), in.string())).forEach(node -> nodes.put(node.id(), node));
        List<PartitionInfo> partitions = new ArrayList<>();
        Set<String> internal = new HashSet<>();
        for (int left = in.int32(); left > 0; left--) {
            String topic = in.string();
            Errors error = Errors.forCode((short) in.int32());
            if (error != Errors.NONE) {
                errors.put(topic, error);
            }
            if (in.flag()) {
                internal.add(topic);
            }
            partitions.addAll(in.list(() -> new PartitionInfo(topic, in.int32(), nodes.get(in.int32()), nodes(in), nodes(in), nodes(in))));
        }
        cluster = new Cluster(id, nodes.values(), partitions, topicsWith(Errors.TOPIC_AUTHORIZATION_FAILED),
            topicsWith(Errors.INVALID_TOPIC_EXCEPTION), internal, nodes.get(controller));
    }

    private Node[] nodes(Input in) {
        return in.list(in::int32).stream().map(id -> nodes.getOrDefault(id, new Node(id, "", -1))).toArray(Node[]::new);
    }

    private Set<String> topicsWith(Errors error) {
        Set<String> topics = new HashSet<>(errors.keySet());
        topics.removeIf(topic -> errors.get(topic) != error);
        return topics;
    }
}
