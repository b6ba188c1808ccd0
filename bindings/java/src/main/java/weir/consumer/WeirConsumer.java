package weir.consumer;

import java.lang.ref.Reference;
import java.time.Duration;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.InvalidOffsetException;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetAndTimestamp;
import org.apache.kafka.clients.consumer.OffsetCommitCallback;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.consumer.internals.ConsumerDelegate;
import org.apache.kafka.clients.consumer.internals.metrics.KafkaConsumerMetrics;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.errors.AuthenticationException;
import org.apache.kafka.common.errors.InvalidGroupIdException;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.metrics.KafkaMetric;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.utils.Timer;

/**
 * The methods of KafkaConsumer in all supported releases: checks their arguments and the consumer's state. Applications match on
 * Kafka's exception messages, so those are kept. A class that an older release lacks is loaded only by a method that it lacks too.
 * It is not for applications, and is public only for {@link RenamedConsumer}.
 */
public class WeirConsumer<K, V> implements ConsumerDelegate<K, V> {
    private static final Duration CLOSE_TIMEOUT = Duration.ofSeconds(30);

    private enum Mode { NONE, TOPICS, PATTERN, REGEX, ASSIGNED }

    /** Frameworks read these by reflection, under the names that Kafka's consumers have for them. */
    protected final Object client;
    protected final boolean autoCommitEnabled;
    private final Object coordinator;
    private final String clientId;
    private final Optional<String> groupId;

    private final Engine<K, V> engine;
    private final Session session;
    private final Lookups lookups;
    private final AutoCommitTimer autoCommits;
    private final Duration apiTimeout;
    private final ThreadGuard guard = new ThreadGuard();
    private Mode mode = Mode.NONE;
    private volatile boolean isClosed;

    protected WeirConsumer(Engine<K, V> engine) {
        client = engine.networkClient;
        autoCommitEnabled = Boolean.parseBoolean(engine.settings.properties.get("enable.auto.commit"));
        coordinator = Frameworks.coordinator(autoCommitEnabled);
        clientId = engine.settings.clientId;
        groupId = Optional.ofNullable(engine.settings.groupId);
        this.engine = engine;
        session = engine.session;
        lookups = new Lookups(engine);
        autoCommits = new AutoCommitTimer(engine);
        apiTimeout = engine.settings.apiTimeout;
    }

    static Object create(ConsumerConfig config, Deserializer<?> keys, Deserializer<?> values) throws UnsupportedException {
        Engine<?, ?> engine = new Engine<>(config, keys, values);
        Object consumer = Frameworks.needsKafkasClassName() ? Frameworks.withKafkasClassName(engine) : new WeirConsumer<>(engine);
        engine.freeWith(consumer);
        return consumer;
    }

    @Override
    public Set<TopicPartition> assignment() {
        return get(() -> Collections.unmodifiableSet(new HashSet<>(session.call("assignment").partitions())));
    }

    @Override
    public Set<String> subscription() {
        return get(() -> {
            Input in = session.call("subscription");
            return Collections.unmodifiableSet(new HashSet<>(in.list(in::string)));
        });
    }

    @Override
    public void subscribe(Collection<String> topics) {
        subscribeTopics(topics, null);
    }

    @Override
    public void subscribe(Collection<String> topics, ConsumerRebalanceListener listener) {
        subscribeTopics(topics, required(listener));
    }

    @Override
    public void subscribe(Pattern pattern) {
        subscribePattern(pattern, null);
    }

    @Override
    public void subscribe(Pattern pattern, ConsumerRebalanceListener listener) {
        subscribePattern(pattern, required(listener));
    }

    @Override
    public void subscribe(SubscriptionPattern pattern) {
        subscribeRegex(pattern == null ? null : pattern.pattern(), null);
    }

    @Override
    public void subscribe(SubscriptionPattern pattern, ConsumerRebalanceListener listener) {
        subscribeRegex(pattern == null ? null : pattern.pattern(), required(listener));
    }

    private void subscribeTopics(Collection<String> topics, ConsumerRebalanceListener listener) {
        run(() -> {
            checkGroup();
            check(topics != null, "Topic collection to subscribe to cannot be null");
            if (topics.isEmpty()) {
                unsubscribe();
                return;
            }
            topics.forEach(topic -> check(!isBlank(topic), "Topic collection to subscribe to cannot contain null or empty topic"));
            join(Mode.TOPICS, new Output("subscribe").strings(topics), null, listener);
            engine.log.info("Subscribed to topic(s): " + String.join(", ", topics));
        });
    }

    private void subscribePattern(Pattern pattern, ConsumerRebalanceListener listener) {
        run(() -> {
            checkPattern(pattern == null ? null : pattern.pattern());
            join(Mode.PATTERN, new Output("subscribe_matched"), pattern, listener);
            engine.log.info("Subscribed to pattern: '" + pattern + "'");
        });
    }

    private void subscribeRegex(String regex, ConsumerRebalanceListener listener) {
        run(() -> {
            if (engine.settings.isClassic) {
                throw new UnsupportedOperationException("Subscribe to RE2/J pattern is not supported when using the CLASSIC protocol");
            }
            checkPattern(regex);
            join(Mode.REGEX, new Output("subscribe_regex").string(regex), null, listener);
        });
    }

    private void join(Mode wanted, Output request, Pattern pattern, ConsumerRebalanceListener listener) {
        checkMode(wanted);
        engine.membership.subscribe(request, pattern, listener);
        mode = wanted;
    }

    @Override
    public void assign(Collection<TopicPartition> partitions) {
        run(() -> {
            check(partitions != null, "Topic partition collection to assign to cannot be null");
            if (partitions.isEmpty()) {
                unsubscribe();
                return;
            }
            for (TopicPartition partition : partitions) {
                check(partition != null && !isBlank(partition.topic()), "Topic partitions to assign to cannot have null or empty topic");
            }
            checkMode(Mode.ASSIGNED);
            autoCommits.commitIfDue();
            session.call(new Output("assign").partitions(partitions));
            mode = Mode.ASSIGNED;
            engine.metrics.retain(partitions);
        });
    }

    @Override
    public void unsubscribe() {
        run(() -> {
            try {
                if (mode == Mode.ASSIGNED) {
                    session.call(new Output("assign").partitions(List.of()));
                } else if (mode != Mode.NONE) {
                    engine.leave(new Output("unsubscribe"));
                }
            } finally {
                mode = Mode.NONE;
                engine.metrics.retain(List.of());
            }
        });
    }

    /** Before 4.0. */
    public ConsumerRecords<K, V> poll(long timeoutMs) {
        return poll(Duration.ofMillis(timeoutMs), true);
    }

    @Override
    public ConsumerRecords<K, V> poll(Duration timeout) {
        return poll(timeout, false);
    }

    private ConsumerRecords<K, V> poll(Duration timeout, boolean awaitsJoin) {
        return get(() -> {
            engine.metrics.pollStarted();
            try {
                if (mode == Mode.NONE) {
                    throw new IllegalStateException("Consumer is not subscribed to any topics or assigned any partitions");
                }
                if (mode == Mode.ASSIGNED) {
                    autoCommits.commitIfDue();
                }
                return engine.poll(timeout, awaitsJoin && mode != Mode.ASSIGNED);
            } catch (InvalidOffsetException | TopicAuthorizationException e) {
                throw Failure.forAllPartitions(e, session);
            } catch (AuthenticationException e) {
                engine.membership.loginFailed();
                throw e;
            } finally {
                autoCommits.restartIfDue();
                engine.metrics.pollEnded();
            }
        });
    }

    @Override
    public void commitSync() {
        commitSync(apiTimeout);
    }

    @Override
    public void commitSync(Duration timeout) {
        run(() -> commitSync(session.call("committable").offsets(), timeout));
    }

    @Override
    public void commitSync(Map<TopicPartition, OffsetAndMetadata> offsets) {
        commitSync(offsets, apiTimeout);
    }

    @Override
    public void commitSync(Map<TopicPartition, OffsetAndMetadata> offsets, Duration timeout) {
        run(() -> {
            checkGroup();
            engine.commits.checkFenced();
            engine.commits.completePostponed();
            if (offsets.isEmpty() && engine.commits.isIdle()) {
                return;
            }
            long startNs = System.nanoTime();
            try {
                engine.request(new Output("commit").offsets(offsets).timeout(timeout));
                engine.commits.complete(new HashMap<>(offsets), null, null);
            } finally {
                engine.metrics.recordCommitSync(System.nanoTime() - startNs);
            }
        });
    }

    @Override
    public void commitAsync() {
        commitAsync(null);
    }

    @Override
    public void commitAsync(OffsetCommitCallback callback) {
        run(() -> commitAsync(session.call("committable").offsets(), callback));
    }

    @Override
    public void commitAsync(Map<TopicPartition, OffsetAndMetadata> offsets, OffsetCommitCallback callback) {
        run(() -> {
            checkGroup();
            engine.commits.start(new HashMap<>(offsets), callback);
        });
    }

    @Override
    public void seek(TopicPartition partition, long offset) {
        check(offset >= 0, "seek offset must not be a negative number");
        seek(partition, new OffsetAndMetadata(offset));
    }

    @Override
    public void seek(TopicPartition partition, OffsetAndMetadata offset) {
        run(() -> session.call(new Output("seek").partition(partition).int64(offset.offset()).int32(offset.leaderEpoch().orElse(-1))));
    }

    @Override
    public void seekToBeginning(Collection<TopicPartition> partitions) {
        seekTo(Lookups.EARLIEST, partitions);
    }

    @Override
    public void seekToEnd(Collection<TopicPartition> partitions) {
        seekTo(Lookups.LATEST, partitions);
    }

    private void seekTo(long boundary, Collection<TopicPartition> partitions) {
        check(partitions != null, "Partitions collection cannot be null");
        run(() -> (partitions.isEmpty() ? assignment() : partitions).forEach(
            partition -> session.call(new Output("seek").partition(partition).int64(boundary).int32(-1))));
    }

    @Override
    public long position(TopicPartition partition) {
        return position(partition, apiTimeout);
    }

    @Override
    public long position(TopicPartition partition, Duration timeout) {
        return get(() -> {
            long known;
            try {
                known = state(partition).position;
            } catch (IllegalStateException e) {
                throw new IllegalStateException("You can only check the position for partitions assigned to this consumer.", e);
            }
            try {
                return known >= 0 ? known : engine.request(new Output("position").partition(partition).timeout(timeout)).int64();
            } catch (InvalidOffsetException | TopicAuthorizationException e) {
                throw Failure.forAllPartitions(e, session);
            }
        });
    }

    /** Before 4.0. */
    public OffsetAndMetadata committed(TopicPartition partition) {
        return committed(partition, apiTimeout);
    }

    /** Before 4.0. */
    public OffsetAndMetadata committed(TopicPartition partition, Duration timeout) {
        return committed(Set.of(partition), timeout).get(partition);
    }

    @Override
    public Map<TopicPartition, OffsetAndMetadata> committed(Set<TopicPartition> partitions) {
        return committed(partitions, apiTimeout);
    }

    @Override
    public Map<TopicPartition, OffsetAndMetadata> committed(Set<TopicPartition> partitions, Duration timeout) {
        return get(() -> {
            checkGroup();
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            if (partitions.isEmpty()) {
                return offsets;
            }
            partitions.forEach(partition -> offsets.put(partition, null));
            long startNs = System.nanoTime();
            try {
                offsets.putAll(engine.request(new Output("committed").partitions(partitions).timeout(timeout)).offsets());
                return offsets;
            } finally {
                engine.metrics.recordCommitted(System.nanoTime() - startNs);
            }
        });
    }

    @Override
    public List<PartitionInfo> partitionsFor(String topic) {
        return partitionsFor(topic, apiTimeout);
    }

    @Override
    public List<PartitionInfo> partitionsFor(String topic, Duration timeout) {
        return get(() -> lookups.partitionsFor(topic, timeout));
    }

    @Override
    public Map<String, List<PartitionInfo>> listTopics() {
        return listTopics(apiTimeout);
    }

    @Override
    public Map<String, List<PartitionInfo>> listTopics(Duration timeout) {
        return get(() -> lookups.listTopics(timeout));
    }

    @Override
    public Map<TopicPartition, OffsetAndTimestamp> offsetsForTimes(Map<TopicPartition, Long> times) {
        return offsetsForTimes(times, apiTimeout);
    }

    @Override
    public Map<TopicPartition, OffsetAndTimestamp> offsetsForTimes(Map<TopicPartition, Long> times, Duration timeout) {
        return get(() -> lookups.offsetsForTimes(times, timeout));
    }

    @Override
    public Map<TopicPartition, Long> beginningOffsets(Collection<TopicPartition> partitions) {
        return beginningOffsets(partitions, apiTimeout);
    }

    @Override
    public Map<TopicPartition, Long> beginningOffsets(Collection<TopicPartition> partitions, Duration timeout) {
        return get(() -> lookups.boundaries(partitions, Lookups.EARLIEST, timeout));
    }

    @Override
    public Map<TopicPartition, Long> endOffsets(Collection<TopicPartition> partitions) {
        return endOffsets(partitions, apiTimeout);
    }

    @Override
    public Map<TopicPartition, Long> endOffsets(Collection<TopicPartition> partitions, Duration timeout) {
        return get(() -> lookups.boundaries(partitions, Lookups.LATEST, timeout));
    }

    @Override
    public Set<TopicPartition> paused() {
        return get(() -> Collections.unmodifiableSet(new HashSet<>(session.call("paused").partitions())));
    }

    @Override
    public void pause(Collection<TopicPartition> partitions) {
        run(() -> session.call(new Output("pause").partitions(partitions)));
    }

    @Override
    public void resume(Collection<TopicPartition> partitions) {
        run(() -> session.call(new Output("resume").partitions(partitions)));
    }

    @Override
    public OptionalLong currentLag(TopicPartition partition) {
        long lag = get(() -> state(partition).lag);
        return lag < 0 ? OptionalLong.empty() : OptionalLong.of(lag);
    }

    @Override
    public ConsumerGroupMetadata groupMetadata() {
        return get(() -> {
            checkGroup();
            return engine.membership.metadata();
        });
    }

    @Override
    public void enforceRebalance() {
        enforceRebalance(null);
    }

    @Override
    public void enforceRebalance(String reason) {
        run(() -> {
            if (!engine.settings.isClassic) {
                engine.log.warn("Operation not supported in new consumer group protocol", null);
            } else if (engine.settings.groupId == null) {
                throw new IllegalStateException("Tried to force a rebalance but consumer does not have a group.");
            } else if (mode != Mode.NONE && mode != Mode.ASSIGNED) {
                session.call(new Output("enforce_rebalance").string(isBlank(reason) ? "rebalance enforced by user" : reason));
            }
        });
    }

    @Override
    public void close() {
        close(CLOSE_TIMEOUT, "DEFAULT");
    }

    @Override
    @SuppressWarnings("deprecation")
    public void close(Duration timeout) {
        close(timeout, "DEFAULT");
    }

    @Override
    public void close(CloseOptions options) {
        close(options.timeout().orElse(CLOSE_TIMEOUT), options.groupMembershipOperation().name());
    }

    private void close(Duration timeout, String membershipOperation) {
        check(!timeout.isNegative(), "The timeout cannot be negative.");
        guard.enter();
        try {
            if (!isClosed) {
                engine.close(timeout, membershipOperation);
            }
        } finally {
            isClosed = true;
            guard.leave();
        }
    }

    @Override
    public void wakeup() {
        session.call("wakeup");
    }

    @Override
    public Map<MetricName, ? extends Metric> metrics() {
        engine.traffic.refresh();
        return Collections.unmodifiableMap(engine.registry.metrics());
    }

    @Override
    public Uuid clientInstanceId(Duration timeout) {
        throw new IllegalStateException("Telemetry is not enabled: weir's consumer does not push metrics to brokers");
    }

    @Override
    public void registerMetricForSubscription(KafkaMetric metric) {
        // As in Kafka with enable.metrics.push=false.
    }

    @Override
    public void unregisterMetricFromSubscription(KafkaMetric metric) {
        // As in Kafka with enable.metrics.push=false.
    }

    @Override
    public String clientId() {
        return clientId;
    }

    @Override
    public Metrics metricsRegistry() {
        return engine.registry;
    }

    @Override
    public KafkaConsumerMetrics kafkaConsumerMetrics() {
        throw new UnsupportedOperationException("only Kafka's unit tests call this");
    }

    @Override
    public boolean updateAssignmentMetadataIfNeeded(Timer timer) {
        throw new UnsupportedOperationException("only Kafka's unit tests call this");
    }

    private <T> T get(Supplier<T> call) {
        guard.enter();
        try {
            if (isClosed) {
                throw Failure.closed();
            }
            return call.get();
        } finally {
            guard.leave();
            Reference.reachabilityFence(this);
        }
    }

    private void run(Runnable call) {
        get(() -> {
            call.run();
            return null;
        });
    }

    private PartitionState state(TopicPartition partition) {
        return new PartitionState(session.call(new Output("partition").partition(partition)));
    }

    private void checkGroup() {
        if (engine.settings.groupId == null) {
            throw new InvalidGroupIdException(
                "To use the group management or offset commit APIs, you must provide a valid group.id in the consumer configuration.");
        }
    }

    private void checkMode(Mode wanted) {
        if (mode != Mode.NONE && mode != wanted) {
            throw new IllegalStateException("Subscription to topics, partitions and pattern are mutually exclusive");
        }
    }

    private void checkPattern(String pattern) {
        checkGroup();
        check(pattern != null, "Topic pattern to subscribe to cannot be null");
        check(!pattern.isEmpty(), "Topic pattern to subscribe to cannot be empty");
    }

    private static ConsumerRebalanceListener required(ConsumerRebalanceListener listener) {
        check(listener != null, "RebalanceListener cannot be null");
        return listener;
    }

    private static void check(boolean isValid, String message) {
        if (!isValid) {
            throw new IllegalArgumentException(message);
        }
    }

    private static boolean isBlank(String text) {
        return text == null || text.trim().isEmpty();
    }
}
