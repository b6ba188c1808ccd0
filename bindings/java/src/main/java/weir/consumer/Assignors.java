package weir.consumer;

import java.nio.ByteBuffer;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Assignment;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.GroupSubscription;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.RebalanceProtocol;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Subscription;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.internals.ConsumerProtocol;
import org.apache.kafka.common.TopicPartition;

/** Runs the classes of partition.assignment.strategy, Kafka's and the application's alike, for the classic group protocol. */
final class Assignors {
    private final List<ConsumerPartitionAssignor> assignors;
    private final Optional<String> rack;
    private final boolean isCooperative;

    Assignors(ConsumerConfig config, Settings settings) {
        List<String> classes = settings.isClassic ? config.getList("partition.assignment.strategy") : List.of();
        assignors = ConsumerPartitionAssignor.getAssignorInstances(classes, config.originals(Map.of("client.id", settings.clientId)));
        rack = Optional.ofNullable(settings.properties.get("client.rack"));
        Set<RebalanceProtocol> common = EnumSet.allOf(RebalanceProtocol.class);
        assignors.forEach(assignor -> common.retainAll(assignor.supportedProtocols()));
        if (common.isEmpty() && settings.groupId != null) {
            throw new IllegalArgumentException("Specified assignors " + names() + " do not have commonly supported rebalance protocol");
        }
        isCooperative = !assignors.isEmpty() && common.contains(RebalanceProtocol.COOPERATIVE);
    }

    List<String> names() {
        return assignors.stream().map(ConsumerPartitionAssignor::name).collect(Collectors.toList());
    }

    boolean isCooperative() {
        return isCooperative;
    }

    /** Answers the event "join" with each assignor's subscription. */
    void subscribe(Input event, Output answer) {
        List<String> topics = event.list(event::string);
        List<TopicPartition> owned = event.partitions();
        int generation = event.int32();
        answer.string("subscriptions").list(assignors, assignor -> {
            ByteBuffer userData = assignor.subscriptionUserData(new HashSet<>(topics));
            answer.bytes(ConsumerProtocol.serializeSubscription(new Subscription(topics, userData, owned, generation, rack)));
        });
    }

    /** Answers the event "assign", as the group's leader. */
    void assign(Input event, Output answer) {
        ConsumerPartitionAssignor assignor = find(event.string());
        Map<String, Subscription> members = event.map(event::string, () -> {
            Subscription subscription = ConsumerProtocol.deserializeSubscription(ByteBuffer.wrap(event.bytes()));
            subscription.setGroupInstanceId(Optional.ofNullable(event.string()));
            return subscription;
        });
        Map<TopicPartition, Set<String>> owners = new HashMap<>();
        members.forEach((member, subscription) -> subscription.ownedPartitions().forEach(
            partition -> owners.computeIfAbsent(partition, unused -> new HashSet<>()).add(member)));
        Map<String, Assignment> assignments =
            assignor.assign(new ClusterMetadata(event).cluster, new GroupSubscription(members)).groupAssignment();
        // The sticky assignor resolves stale claims by their generation, which this check would take for a violation.
        if (isCooperative && !assignor.name().equals(CooperativeStickyAssignor.COOPERATIVE_STICKY_ASSIGNOR_NAME)) {
            checkNothingMoves(owners, assignments);
        }
        answer.string("assignments").list(assignments.entrySet(),
            entry -> answer.string(entry.getKey()).bytes(ConsumerProtocol.serializeAssignment(entry.getValue())));
    }

    /** Handles the event "assignment". */
    void accept(String name, byte[] bytes, ConsumerGroupMetadata group) {
        ConsumerPartitionAssignor assignor = find(name);
        if (bytes.length == 0) {
            throw new IllegalStateException("The group's leader sent no assignment for this member");
        }
        assignor.onAssignment(ConsumerProtocol.deserializeAssignment(ByteBuffer.wrap(bytes)), group);
    }

    /** Under the cooperative protocol, a partition gets a new owner only after the old one has given it up. */
    private static void checkNothingMoves(Map<TopicPartition, Set<String>> owners, Map<String, Assignment> assignments) {
        assignments.forEach((member, assignment) -> {
            for (TopicPartition partition : assignment.partitions()) {
                if (owners.containsKey(partition) && !owners.get(partition).contains(member)) {
                    throw new IllegalStateException("Assignor supporting the COOPERATIVE protocol violates its requirements: "
                        + partition + " is still owned by " + owners.get(partition));
                }
            }
        });
    }

    private ConsumerPartitionAssignor find(String name) {
        return assignors.stream().filter(assignor -> assignor.name().equals(name)).findFirst()
            .orElseThrow(() -> new IllegalStateException("Coordinator selected invalid assignment protocol: " + name));
    }
}
