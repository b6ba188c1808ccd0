package weir.consumer;

import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.OffsetAndTimestamp;
import org.apache.kafka.common.Cluster;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.DisconnectException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.utils.Time;

/** Looks up topics and offsets. */
final class Lookups {
    /** The timestamps of a ListOffsets request. The operation "seek" takes them as offsets. */
    static final long LATEST = -1;
    static final long EARLIEST = -2;

    private final Engine<?, ?> engine;

    Lookups(Engine<?, ?> engine) {
        this.engine = engine;
    }

    List<PartitionInfo> partitionsFor(String topic, Duration timeout) {
        Deadline deadline = new Deadline(timeout);
        do {
            Output request = new Output("cluster").flag(true).strings(List.of(topic)).timeout(deadline.remaining());
            ClusterMetadata metadata = engine.readCluster(engine.request(request));
            Errors error = metadata.errors.get(topic);
            if (error == null || error == Errors.UNKNOWN_TOPIC_OR_PARTITION) {
                return metadata.cluster.partitionsForTopic(topic);
            }
            if (!(error.exception() instanceof RetriableException)) {
                String message = "Unexpected error fetching metadata for topic " + topic;
                boolean isExpected = error == Errors.TOPIC_AUTHORIZATION_FAILED || error == Errors.INVALID_TOPIC_EXCEPTION;
                throw isExpected ? Failure.ofBroker(error, topic, message) : new KafkaException(message, error.exception());
            }
            Time.SYSTEM.sleep(Math.min(engine.settings.retryBackoffMs, deadline.remaining().toMillis()));
        } while (deadline.remainingNs() > 0);
        throw new TimeoutException("Timeout expired while fetching topic metadata");
    }

    Map<String, List<PartitionInfo>> listTopics(Duration timeout) {
        Cluster cluster = engine.readCluster(engine.request(new Output("cluster").flag(false).timeout(timeout))).cluster;
        Map<String, List<PartitionInfo>> topics = new HashMap<>();
        cluster.topics().forEach(topic -> topics.put(topic, cluster.partitionsForTopic(topic)));
        return topics;
    }

    /** A partition without a record at or after its time maps to null. */
    Map<TopicPartition, OffsetAndTimestamp> offsetsForTimes(Map<TopicPartition, Long> times, Duration timeout) {
        Map<TopicPartition, OffsetAndTimestamp> found = new HashMap<>();
        times.forEach((partition, time) -> {
            if (time < 0) {
                throw new IllegalArgumentException(
                    "The target time for partition " + partition + " is " + time + ". The target time cannot be negative.");
            }
            found.put(partition, null);
        });
        found.putAll(list(times, timeout));
        return found;
    }

    Map<TopicPartition, Long> boundaries(Collection<TopicPartition> partitions, long which, Duration timeout) {
        Map<TopicPartition, Long> times = new HashMap<>();
        partitions.forEach(partition -> times.put(partition, which));
        Map<TopicPartition, Long> found = new HashMap<>();
        list(times, timeout).forEach((partition, listed) -> found.put(partition, listed.offset()));
        return found;
    }

    /** As in Kafka, a timeout of zero finds nothing instead of failing. */
    private Map<TopicPartition, OffsetAndTimestamp> list(Map<TopicPartition, Long> times, Duration timeout) {
        if (times.isEmpty() || timeout.isZero()) {
            return Map.of();
        }
        Output request = new Output("list_offsets");
        request.list(times.entrySet(), entry -> request.partition(entry.getKey()).int64(entry.getValue())).timeout(timeout);
        try {
            Input in = engine.request(request);
            return in.map(in::partition, () -> new OffsetAndTimestamp(in.int64(), Math.max(0, in.int64()), in.epoch()));
        } catch (TimeoutException e) {
            // With the consumer protocol, Kafka throws the failure of its connection to a leader that it knows.
            if (!engine.settings.isClassic && !TrafficMetrics.hasReadyConnection(engine.session) && hasFetchedAny(times.keySet())) {
                throw new DisconnectException(e.getMessage());
            }
            throw e;
        }
    }

    private boolean hasFetchedAny(Set<TopicPartition> partitions) {
        Input in = engine.session.call("partitions");
        return in.list(() -> new PartitionState(in)).stream().anyMatch(state -> state.lag >= 0 && partitions.contains(state.partition));
    }
}
