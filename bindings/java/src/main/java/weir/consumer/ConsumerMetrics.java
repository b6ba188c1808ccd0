package weir.consumer;

import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.DoubleSupplier;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.metrics.Gauge;
import org.apache.kafka.common.metrics.Measurable;
import org.apache.kafka.common.metrics.MeasurableStat;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.metrics.Sensor;
import org.apache.kafka.common.metrics.stats.Avg;
import org.apache.kafka.common.metrics.stats.CumulativeSum;
import org.apache.kafka.common.metrics.stats.Max;
import org.apache.kafka.common.metrics.stats.Meter;
import org.apache.kafka.common.metrics.stats.Min;
import org.apache.kafka.common.metrics.stats.Rate;
import org.apache.kafka.common.metrics.stats.Value;

/** The consumer's metrics under Kafka's names, and those of the memory pool. {@link TrafficMetrics} has those of the network. */
final class ConsumerMetrics {
    private static final String CONSUMER = "consumer-metrics";
    private static final String FETCH = "consumer-fetch-manager-metrics";
    private static final String COORDINATOR = "consumer-coordinator-metrics";
    private static final Map<String, String> NO_TAGS = Map.of();
    private static final long REFRESH_NS = TimeUnit.SECONDS.toNanos(1);
    private static final long FIRST_REFRESH_NS = TimeUnit.MILLISECONDS.toNanos(10);
    /** Beyond this number of topics, those that are no longer assigned lose their metrics. */
    private static final int MAX_TOPICS = 200;
    /** Names and descriptions, in the order of the operation "pool". */
    private static final String[][] POOL = {
        {"buffer-total-bytes", "The value of buffer.memory."},
        {"memory-pool-used", "Bytes of received batches and of decompression."},
        {"memory-pool-free", "The part of buffer.memory that is not in use."},
        {"memory-pool-used-max", "The highest memory-pool-used so far."},
        {"memory-pool-prefetched", "Bytes of batches of which no record has been returned."},
        {"memory-pool-waiters", "Fetches and decompressions that wait for memory."},
        {"memory-pool-depleted-time-total", "The milliseconds during which there was a waiter."},
        {"memory-pool-discarded-total", "Bytes of batches that were received and dropped unread, for example to free memory."},
    };

    private final Metrics metrics;
    private final Session session;
    private final TrafficMetrics traffic;
    private final Sensor bytes;
    private final Sensor records;
    private final Sensor lag;
    private final Sensor lead;
    private final Sensor betweenPolls;
    private final Sensor pollIdle;
    private final Sensor commitSync;
    private final Sensor committed;
    private final Sensor rebalances;
    private final Sensor rebalanceLatency;
    private final Map<String, Sensor> listeners = new HashMap<>();
    private final Map<String, Sensor[]> topics = new HashMap<>();
    private final Map<String, String> tagOwners = new HashMap<>();
    private final Map<TopicPartition, PartitionSensors> partitions = new HashMap<>();
    private volatile long pollStartMs;
    private volatile long rebalanceEndMs;
    private long rebalanceStartMs;
    private long betweenPollsMs;
    private long refreshedNs = System.nanoTime();
    private long refreshIntervalNs = FIRST_REFRESH_NS;

    ConsumerMetrics(Metrics metrics, Session session, TrafficMetrics traffic) {
        this.traffic = traffic;
        this.metrics = metrics;
        this.session = session;
        bytes = meter(metrics.sensor("bytes-fetched"), FETCH, "bytes-consumed", NO_TAGS);
        records = meter(metrics.sensor("records-fetched"), FETCH, "records-consumed", NO_TAGS);
        lag = sensor(FETCH, "records-lag-max", new Max());
        lead = sensor(FETCH, "records-lead-min", new Min());
        betweenPolls = averageAndMax(CONSUMER, "time-between-poll");
        pollIdle = sensor(CONSUMER, "poll-idle-ratio-avg", new Avg());
        commitSync = sensor(CONSUMER, "commit-sync-time-ns-total", new CumulativeSum());
        committed = sensor(CONSUMER, "committed-time-ns-total", new CumulativeSum());
        rebalances = sensor(COORDINATOR, "rebalance-total", new CumulativeSum());
        rebalances.add(metrics.metricName("rebalance-rate-per-hour", COORDINATOR), new Rate(TimeUnit.HOURS));
        rebalanceLatency = averageAndMax(COORDINATOR, "rebalance-latency");
        rebalanceLatency.add(metrics.metricName("rebalance-latency-total", COORDINATOR), new CumulativeSum());
        for (String event : List.of("assigned", "revoked", "lost")) {
            listeners.put(event, averageAndMax(COORDINATOR, "partition-" + event + "-latency"));
        }
        gauge(metrics.metricName("last-poll-seconds-ago", CONSUMER), () -> secondsSince(pollStartMs));
        gauge(metrics.metricName("last-rebalance-seconds-ago", COORDINATOR), () -> secondsSince(rebalanceEndMs));
        gauge(metrics.metricName("assigned-partitions", COORDINATOR), () -> session.call("assignment").int32());
        for (int i = 0; i < POOL.length; i++) {
            int index = i;
            gauge(metrics.metricName(POOL[i][0], CONSUMER, POOL[i][1]), () -> {
                Input in = session.call("pool");
                in.skip(8 * index);
                return in.int64();
            });
        }
    }

    /** The sensors of one partition. */
    private final class PartitionSensors {
        final Sensor partitionLag;
        final Sensor partitionLead;
        final List<MetricName> gauges = new ArrayList<>();
        volatile int preferredReplica = -1;

        PartitionSensors(TopicPartition partition) {
            // Every owner of a tag is in this map, and is removed with its entry.
            topics.computeIfAbsent(partition.topic(), ConsumerMetrics.this::topicSensors);
            partitionLag = metrics.sensor(partition + ".records-lag");
            partitionLead = metrics.sensor(partition + ".records-lead");
            for (Map<String, String> tags : topicTags(partition.topic())) {
                tags.put("partition", String.valueOf(partition.partition()));
                partitionLag.add(metrics.metricName("records-lag", FETCH, tags), new Value());
                partitionLag.add(metrics.metricName("records-lag-max", FETCH, tags), new Max());
                partitionLag.add(metrics.metricName("records-lag-avg", FETCH, tags), new Avg());
                partitionLead.add(metrics.metricName("records-lead", FETCH, tags), new Value());
                partitionLead.add(metrics.metricName("records-lead-min", FETCH, tags), new Min());
                partitionLead.add(metrics.metricName("records-lead-avg", FETCH, tags), new Avg());
                MetricName replica = metrics.metricName("preferred-read-replica", FETCH, tags);
                metrics.addMetricIfAbsent(replica, null, (Gauge<Integer>) (config, now) -> preferredReplica);
                gauges.add(replica);
            }
        }

        void remove() {
            metrics.removeSensor(partitionLag.name());
            metrics.removeSensor(partitionLead.name());
            gauges.forEach(metrics::removeMetric);
        }
    }

    void pollStarted() {
        long now = System.currentTimeMillis();
        betweenPollsMs = pollStartMs == 0 ? 0 : now - pollStartMs;
        pollStartMs = now;
        betweenPolls.record(betweenPollsMs, now);
        refreshIfDue();
    }

    /** The interval doubles after a change of the assignment, so that new partitions soon have metrics even without records. */
    void refreshIfDue() {
        if (System.nanoTime() - refreshedNs >= refreshIntervalNs) {
            long nextNs = Math.min(2 * refreshIntervalNs, REFRESH_NS);
            refresh();
            refreshIntervalNs = nextNs;
        }
    }

    void pollEnded() {
        long now = System.currentTimeMillis();
        long pollMs = now - pollStartMs;
        pollIdle.record(pollMs == 0 ? 0 : (double) pollMs / (pollMs + betweenPollsMs), now);
    }

    void recordRecords(PartitionState state, int count, long sizeBytes) {
        long now = System.currentTimeMillis();
        recordConsumed(state, count, sizeBytes, now);
        recordPosition(state, now);
    }

    void recordConsumed(PartitionState state, int count, long sizeBytes, long now) {
        Sensor[] topic = topics.computeIfAbsent(state.partition.topic(), this::topicSensors);
        bytes.record(sizeBytes, now);
        records.record(count, now);
        topic[0].record(sizeBytes, now);
        topic[1].record(count, now);
    }

    void recordCommitSync(long durationNs) {
        commitSync.record(durationNs);
    }

    void recordCommitted(long durationNs) {
        committed.record(durationNs);
    }

    void recordListener(String event, long durationNs) {
        listeners.get(event).record(durationNs / 1e6);
    }

    void rebalanceStarted() {
        rebalanceStartMs = rebalanceStartMs == 0 ? System.currentTimeMillis() : rebalanceStartMs;
    }

    void rebalanceAbandoned() {
        rebalanceStartMs = 0;
    }

    void rebalanceEnded() {
        rebalanceEndMs = System.currentTimeMillis();
        rebalances.record();
        if (rebalanceStartMs > 0) {
            rebalanceLatency.record(rebalanceEndMs - rebalanceStartMs);
        }
        rebalanceStartMs = 0;
        retain(session.call("assignment").partitions());
    }

    /** Removes the metrics of all other partitions. */
    void retain(Collection<TopicPartition> assigned) {
        refreshIntervalNs = FIRST_REFRESH_NS;
        Set<TopicPartition> gone = new HashSet<>(partitions.keySet());
        assigned.forEach(gone::remove);
        gone.forEach(partition -> partitions.remove(partition).remove());
        if (topics.size() > MAX_TOPICS && !assigned.isEmpty()) {
            Set<String> former = new HashSet<>(topics.keySet());
            assigned.forEach(partition -> former.remove(partition.topic()));
            for (String topic : former) {
                for (Sensor sensor : topics.remove(topic)) {
                    metrics.removeSensor(sensor.name());
                }
            }
            tagOwners.values().removeIf(former::contains);
        }
    }

    /** Adds the metrics of new nodes, and records the lag of partitions that return no records. */
    private void refresh() {
        refreshedNs = System.nanoTime();
        traffic.refresh();
        Input in = session.call("partitions");
        long now = System.currentTimeMillis();
        retain(in.list(() -> {
            PartitionState state = new PartitionState(in);
            // As in Kafka, the first values of a partition with records are those after the poll that returns some.
            if (state.lag == 0 || state.isPaused || partitions.containsKey(state.partition)) {
                recordPosition(state, now);
            }
            return state.partition;
        }));
    }

    private void recordPosition(PartitionState state, long now) {
        if (state.lag < 0) {
            return;
        }
        PartitionSensors sensors = partitions.computeIfAbsent(state.partition, PartitionSensors::new);
        sensors.preferredReplica = state.preferredReplica;
        lag.record(state.lag, now);
        sensors.partitionLag.record(state.lag, now);
        if (state.lead >= 0) {
            lead.record(state.lead, now);
            sensors.partitionLead.record(state.lead, now);
        }
    }

    private Sensor[] topicSensors(String topic) {
        Sensor[] sensors = {metrics.sensor("topic." + topic + ".bytes-fetched"), metrics.sensor("topic." + topic + ".records-fetched"),
            metrics.sensor("topic." + topic + ".fetch-sizes")};
        for (Map<String, String> tags : topicTags(topic)) {
            meter(sensors[0], FETCH, "bytes-consumed", tags);
            meter(sensors[1], FETCH, "records-consumed", tags);
            traffic.addTopic(sensors[2], topic, tags);
        }
        return sensors;
    }

    /** Kafka replaces a topic's dots, and since 4.1 also has the true name. A name that another topic's tag has taken is left out. */
    private List<Map<String, String>> topicTags(String topic) {
        Set<String> names = new HashSet<>(List.of(topic.replace('.', '_'), Releases.isAtLeast(4, 1) ? topic : topic.replace('.', '_')));
        List<Map<String, String>> tags = new ArrayList<>();
        for (String name : names) {
            if (tagOwners.computeIfAbsent(name, unused -> topic).equals(topic)) {
                tags.add(new LinkedHashMap<>(Map.of("topic", name)));
            }
        }
        return tags;
    }

    private Sensor meter(Sensor sensor, String group, String name, Map<String, String> tags) {
        sensor.add(new Meter(metrics.metricName(name + "-rate", group, tags), metrics.metricName(name + "-total", group, tags)));
        return sensor;
    }

    private Sensor sensor(String group, String name, MeasurableStat stat) {
        Sensor sensor = metrics.sensor(name);
        sensor.add(metrics.metricName(name, group), stat);
        return sensor;
    }

    private Sensor averageAndMax(String group, String name) {
        Sensor sensor = sensor(group, name + "-avg", new Avg());
        sensor.add(metrics.metricName(name + "-max", group), new Max());
        return sensor;
    }

    /** A reporter may still read it after the consumer is closed. */
    private void gauge(MetricName name, DoubleSupplier read) {
        metrics.addMetric(name, (Measurable) (config, now) -> {
            try {
                return read.getAsDouble();
            } catch (IllegalStateException closed) {
                return 0;
            }
        });
    }

    private static double secondsSince(long timeMs) {
        return timeMs == 0 ? -1 : TimeUnit.MILLISECONDS.toSeconds(System.currentTimeMillis() - timeMs);
    }
}
