package weir.consumer;

import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.LogTruncationException;
import org.apache.kafka.clients.consumer.NoOffsetForPartitionException;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.consumer.RetriableCommitFailedException;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.errors.CorruptRecordException;
import org.apache.kafka.common.errors.DisconnectException;
import org.apache.kafka.common.errors.GroupAuthorizationException;
import org.apache.kafka.common.errors.InvalidGroupIdException;
import org.apache.kafka.common.errors.InvalidTopicException;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.errors.SaslAuthenticationException;
import org.apache.kafka.common.errors.SslAuthenticationException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.errors.UnsupportedVersionException;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.protocol.Errors;

/** An error of the native library, and the exception that Kafka throws for it. */
final class Failure {
    private final String kind;
    private final String message;
    private final Errors code;
    private final boolean isRetriable;
    private final TopicPartition partition;
    private final long offset;
    private final long endOffset;

    Failure(Input in) {
        kind = in.string();
        message = in.string();
        code = Errors.forCode((short) in.int32());
        isRetriable = in.flag();
        partition = in.partition();
        offset = in.int64();
        endOffset = in.int64();
    }

    static IllegalStateException closed() {
        return new IllegalStateException("This consumer has already been closed.");
    }

    RuntimeException exception(String groupId) {
        switch (kind) {
            case "Wakeup":
                return new WakeupException();
            case "Timeout":
                return new TimeoutException(message);
            case "Config":
            case "UnknownProperty":
                return new ConfigException(message);
            case "InvalidArgument":
                return new IllegalArgumentException(message);
            case "Closed":
                return closed();
            case "IllegalState":
                return new IllegalStateException(message);
            case "NotAssigned":
                return new IllegalStateException("No current assignment for partition " + partition);
            case "NoGroup":
                return new InvalidGroupIdException(message);
            case "Connection":
                return new DisconnectException(message);
            case "Tls":
                return new SslAuthenticationException(message);
            case "Authentication":
                return new SaslAuthenticationException(message);
            case "Unsupported":
                return new UnsupportedVersionException(message);
            case "Broker":
                return code == Errors.GROUP_AUTHORIZATION_FAILED
                    ? GroupAuthorizationException.forGroupId(groupId) : ofBroker(code, partition.topic(), message);
            case "CommitFailed":
                return new CommitFailedException(message);
            case "QueueFull":
                return new RetriableCommitFailedException(message);
            case "NoOffset":
                return new NoOffsetForPartitionException(partition);
            case "OffsetOutOfRange":
                return new OffsetOutOfRangeException(message, Map.of(partition, offset));
            case "LogTruncated":
                return new LogTruncationException(message, Map.of(partition, offset), Map.of(partition, new OffsetAndMetadata(endOffset)));
            case "RecordTooLarge":
                return new RecordTooLargeException(message, Map.of(partition, offset));
            case "CorruptRecord":
                return new KafkaException(message, new CorruptRecordException(message));
            default:
                return new KafkaException(message);
        }
    }

    /** The native library reports one partition at a time. Kafka names all that have the same problem, so one handler can fix them. */
    static RuntimeException forAllPartitions(RuntimeException first, Session session) {
        Set<TopicPartition> withoutOffset = new HashSet<>();
        Map<TopicPartition, Long> truncated = new HashMap<>();
        Map<TopicPartition, OffsetAndMetadata> divergent = new HashMap<>();
        Set<String> denied = new HashSet<>();
        List<Failure> failures;
        try {
            Input in = session.call("failures");
            failures = in.list(() -> new Failure(in));
        } catch (IllegalStateException e) {
            // A callback has closed the consumer.
            return first;
        }
        for (Failure failure : failures) {
            if (failure.kind.equals("NoOffset")) {
                withoutOffset.add(failure.partition);
            } else if (failure.kind.equals("LogTruncated")) {
                truncated.put(failure.partition, failure.offset);
                divergent.put(failure.partition, new OffsetAndMetadata(failure.endOffset));
            } else if (failure.code == Errors.TOPIC_AUTHORIZATION_FAILED && failure.partition.topic() != null) {
                denied.add(failure.partition.topic());
            }
        }
        if (first instanceof NoOffsetForPartitionException && isPart(((NoOffsetForPartitionException) first).partitions(), withoutOffset)) {
            return new NoOffsetForPartitionException(withoutOffset);
        }
        if (first instanceof LogTruncationException && isPart(((LogTruncationException) first).partitions(), truncated.keySet())) {
            return new LogTruncationException("Truncated partitions detected with divergent offsets " + divergent, truncated, divergent);
        }
        if (first instanceof TopicAuthorizationException) {
            Set<String> named = ((TopicAuthorizationException) first).unauthorizedTopics();
            denied.addAll(named);
            return isPart(named, denied) ? new TopicAuthorizationException(denied) : first;
        }
        return first;
    }

    private static boolean isPart(Set<?> part, Set<?> whole) {
        return part.size() < whole.size() && whole.containsAll(part);
    }

    /** What an OffsetCommitCallback gets. */
    RuntimeException commitException(String groupId) {
        // Only commitSync turns this code into a CommitFailedException. Releases before 3.5 have no constant for it.
        if (code.name().equals("STALE_MEMBER_EPOCH")) {
            return code.exception(message);
        }
        return isRetriable ? new RetriableCommitFailedException(exception(groupId)) : exception(groupId);
    }

    static RuntimeException ofBroker(Errors code, String topic, String message) {
        Set<String> topics = topic == null ? Collections.emptySet() : Collections.singleton(topic);
        switch (code) {
            case NONE:
                return new KafkaException(message);
            case TOPIC_AUTHORIZATION_FAILED:
                return new TopicAuthorizationException(topics);
            case INVALID_TOPIC_EXCEPTION:
                return new InvalidTopicException(topics);
            default:
                return code.exception(message);
        }
    }
}
