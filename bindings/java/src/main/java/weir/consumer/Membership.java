package weir.consumer;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.BiConsumer;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.errors.WakeupException;

/** Answers the group's events on the application's thread: it runs the rebalance listener, the assignors and the topic pattern. */
final class Membership {
    private static final Comparator<TopicPartition> ORDER =
        Comparator.comparing(TopicPartition::topic).thenComparingInt(TopicPartition::partition);
    private static final Deadline NOW = new Deadline(Duration.ZERO);

    private final Session session;
    private final Settings settings;
    private final Assignors assignors;
    private final ConsumerMetrics metrics;
    private final Log log;
    private ConsumerRebalanceListener listener;
    private Pattern pattern;
    private boolean hasJoined;
    private boolean isSubscribed;
    /** Kafka calls onAssignment and onPartitionsAssigned in one poll, which Kafka Streams relies on. */
    private Deadline assigning = NOW;
    /** An exception of onAssignment, which is thrown after onPartitionsAssigned. */
    private RuntimeException deferred;
    /** Gives the assignor the latest assignment. */
    private Runnable acceptAssignment = () -> { };
    private boolean hasAssignmentFailed;
    private boolean hasLoginFailed;

    Membership(Session session, Settings settings, Assignors assignors, ConsumerMetrics metrics, Log log) {
        this.session = session;
        this.settings = settings;
        this.assignors = assignors;
        this.metrics = metrics;
        this.log = log;
    }

    void subscribe(Output request, Pattern newPattern, ConsumerRebalanceListener newListener) {
        if (settings.isClassic && assignors.names().isEmpty()) {
            throw new IllegalStateException("Must configure at least one partition assigner class name to "
                + "partition.assignment.strategy configuration property");
        }
        session.call(request);
        isSubscribed = true;
        pattern = newPattern;
        listener = newListener;
    }

    void removeListener() {
        listener = null;
    }

    void unsubscribed() {
        removeListener();
        pattern = null;
        isSubscribed = false;
        metrics.rebalanceAbandoned();
        hasJoined = false;
        hasAssignmentFailed = false;
        hasLoginFailed = false;
        assigning = NOW;
    }

    boolean hasJoined() {
        return hasJoined;
    }

    void loginFailed() {
        hasLoginFailed = hasJoined && settings.isClassic && Releases.isAtLeast(4, 4);
    }

    /** Since 4.4, a member of a classic group whose login has failed joins again when a broker accepts it. */
    void rejoinAfterFailedLogin() {
        if (hasLoginFailed && TrafficMetrics.hasReadyConnection(session)) {
            hasLoginFailed = false;
            session.call(new Output("enforce_rebalance").string("a login has failed"));
        }
    }

    /** The consumer protocol has no event for joining, which begins with the first poll. */
    void measureFirstJoin() {
        if (isSubscribed && !hasJoined && !settings.isClassic) {
            metrics.rebalanceStarted();
        }
    }

    /** How long a poll goes on after its timeout, to finish a rebalance. */
    long assigningNs() {
        return assigning.remainingNs();
    }

    @SuppressWarnings("removal")
    ConsumerGroupMetadata metadata() {
        Input in = session.call("group_metadata");
        return new ConsumerGroupMetadata(in.string(), in.int32(), in.string(), Optional.ofNullable(in.string()));
    }

    /** As in Kafka's classic protocol, each poll repeats the last calls of a rebalance, without new partitions, until they succeed. */
    void retryAssignment() {
        if (hasAssignmentFailed) {
            Session.checkInterrupt();
            acceptAssignment.run();
            assigned(List.of());
        }
    }

    /** Runs an event's callback. The group goes on whether or not it throws. */
    void handle(String name, Input event) {
        long id = event.int64();
        Output answer = new Output("answer").int64(id);
        boolean isAnswered = false;
        assigning = NOW;
        if (!settings.isClassic && !name.equals("match")) {
            metrics.rebalanceStarted();
        }
        try {
            run(name, event, answer);
            isAnswered = true;
        } finally {
            session.call(isAnswered ? answer : new Output("answer").int64(id).string("failed"));
        }
    }

    private void run(String name, Input event, Output answer) {
        switch (name) {
            case "match":
                answer.string("topics").strings(match(event));
                return;
            case "join":
                hasJoined = false;
                hasLoginFailed = false;
                metrics.rebalanceStarted();
                assignors.subscribe(event, answer);
                return;
            case "assign":
                assignors.assign(event, answer);
                return;
            case "assignment":
                acceptAssignment = acceptance(event.string(), event.bytes(), metadata());
                acceptAssignment.run();
                assigning = new Deadline(settings.requestTimeout);
                break;
            case "assigned":
                hasJoined = true;
                metrics.rebalanceEnded();
                assigned(event.partitions());
                break;
            case "revoked":
                removed(name, event, ConsumerRebalanceListener::onPartitionsRevoked);
                break;
            default:
                removed(name, event, ConsumerRebalanceListener::onPartitionsLost);
        }
        answer.string("done");
    }

    private List<String> match(Input event) {
        List<String> matching = new ArrayList<>();
        event.map(event::string, event::flag).forEach((topic, isInternal) -> {
            if (pattern != null && !(isInternal && settings.excludesInternalTopics) && pattern.matcher(topic).matches()) {
                matching.add(topic);
            }
        });
        return matching;
    }

    private Runnable acceptance(String assignor, byte[] assignment, ConsumerGroupMetadata group) {
        return () -> {
            try {
                assignors.accept(assignor, assignment, group);
            } catch (RuntimeException e) {
                deferred = e;
            }
        };
    }

    private void assigned(List<TopicPartition> added) {
        RuntimeException earlier = deferred;
        deferred = null;
        hasAssignmentFailed = false;
        try {
            RuntimeException own = tell("assigned", added, ConsumerRebalanceListener::onPartitionsAssigned);
            RuntimeException failure = earlier == null ? own : earlier;
            if (failure != null) {
                throw failure instanceof KafkaException ? failure : callbackFailed(failure);
            }
        } catch (RuntimeException | Error e) {
            // The listener may have unsubscribed.
            hasAssignmentFailed = settings.isClassic && hasJoined;
            throw e;
        }
    }

    private void removed(String name, Input event, BiConsumer<ConsumerRebalanceListener, Collection<TopicPartition>> callback) {
        RuntimeException failure = tell(name, event.partitions(), callback);
        if (failure != null) {
            throw callbackFailed(failure);
        }
    }

    /** Calls the listener, and returns its exception. */
    private RuntimeException tell(String name, List<TopicPartition> changed,
            BiConsumer<ConsumerRebalanceListener, Collection<TopicPartition>> callback) {
        Set<TopicPartition> partitions = new TreeSet<>(ORDER);
        partitions.addAll(changed);
        log.info("Partitions " + name + ": " + partitions);
        long startNs = System.nanoTime();
        try {
            if (listener != null) {
                callback.accept(listener, partitions);
                metrics.recordListener(name, System.nanoTime() - startNs);
            }
            return null;
        } catch (WakeupException | InterruptException e) {
            throw e;
        } catch (Exception e) {
            log.error("The rebalance listener failed for the " + name + " partitions " + partitions, e);
            // Kotlin and Scala throw checked exceptions without declaring them.
            return e instanceof RuntimeException ? (RuntimeException) e : callbackFailed(e);
        }
    }

    private static KafkaException callbackFailed(Exception cause) {
        return new KafkaException("User rebalance callback throws an error", cause);
    }
}
