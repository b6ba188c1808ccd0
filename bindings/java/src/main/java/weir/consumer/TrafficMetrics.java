package weir.consumer;

import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BiConsumer;
import java.util.function.DoubleSupplier;
import java.util.function.Supplier;
import java.util.function.ToDoubleFunction;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.metrics.Gauge;
import org.apache.kafka.common.metrics.MeasurableStat;
import org.apache.kafka.common.metrics.MetricConfig;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.metrics.Sensor;

/**
 * Kafka's metrics of connections and requests. The native library measures them in the background, and each is read from there when its
 * value is asked for, so it is current also while the application does not poll.
 */
final class TrafficMetrics implements AutoCloseable {
    private static final String CONSUMER = "consumer-metrics";
    private static final String NODE = "consumer-node-metrics";
    private static final String FETCH = "consumer-fetch-manager-metrics";
    private static final String COORDINATOR = "consumer-coordinator-metrics";
    private static final double NS_PER_MS = 1e6;
    private static final double NS_PER_SECOND = 1e9;
    private static final double SECONDS_PER_HOUR = 3600;

    /** In the order of native/src/activity.rs. Sizes are in bytes and times in nanoseconds. */
    private enum Measure {
        CONNECT, CLOSE, AUTHENTICATION, FAILED_AUTHENTICATION, REAUTHENTICATION, FAILED_REAUTHENTICATION, REQUEST, RESPONSE, TRANSFER, IO,
        IO_WAIT, FETCH, FETCH_BYTES, FETCH_RECORDS, THROTTLE, HEARTBEAT_SENT, HEARTBEAT, JOIN, SYNC, FAILED_REBALANCE, COMMIT
    }

    private final Metrics metrics;
    private final Session session;
    private final Lock lock = new ReentrantLock();
    private final Set<Integer> nodes = new HashSet<>();
    private final Set<List<String>> ciphers = new HashSet<>();
    private boolean isClosed;

    TrafficMetrics(Metrics metrics, Session session, Settings settings) {
        this.metrics = metrics;
        this.session = session;
        session.call(activity("enable").timeout(Duration.ofMillis(metrics.config().timeWindowMs())).int32(metrics.config().samples()));
        addConnections(ofClient(CONSUMER));
        Group fetch = ofClient(FETCH);
        addFetchSizes(fetch);
        fetch.count("fetch", Measure.FETCH);
        fetch.averageAndMax("fetch-latency", Measure.FETCH, NS_PER_MS);
        fetch.averageAndMax("fetch-throttle-time", Measure.THROTTLE, NS_PER_MS);
        Group coordinator = ofClient(COORDINATOR);
        coordinator.count("commit", Measure.COMMIT);
        coordinator.averageAndMax("commit-latency", Measure.COMMIT, NS_PER_MS);
        if (settings.groupId != null) {
            addMembership(coordinator, settings.isClassic);
        }
    }

    /** Whether a broker is connected and has accepted the login. */
    static boolean hasReadyConnection(Session session) {
        return orZero(() -> new Connections(session).ready) > 0;
    }

    /** Adds the metrics of new nodes and cipher suites. Any thread may call it. It never waits, because a reporter may call back. */
    void refresh() {
        if (!lock.tryLock()) {
            return;
        }
        try {
            if (!isClosed) {
                Input in = session.call(activity("nodes"));
                in.list(in::int32).stream().filter(nodes::add).forEach(this::addNode);
                new Connections(session).ciphers.keySet().stream().filter(ciphers::add).forEach(this::addCipher);
            }
        } finally {
            lock.unlock();
        }
    }

    /** Adds the metrics of a topic to {@code sensor}, which records nothing and only removes them with itself. */
    void addTopic(Sensor sensor, String topic, Map<String, String> tags) {
        addFetchSizes(new Group(FETCH, tags, () -> activity("topic").string(topic), sensor::add));
    }

    /** No metric may be added to a registry that is closed, or its MBean would stay. */
    @Override
    public void close() {
        lock.lock();
        isClosed = true;
        lock.unlock();
    }

    private void addConnections(Group group) {
        group.add("connection-count", () -> new Connections(session).open);
        group.count("connection-creation", Measure.CONNECT);
        group.count("connection-close", Measure.CLOSE);
        group.count("successful-authentication", Measure.AUTHENTICATION);
        // Kafka's clients count every authentication here too.
        group.add("successful-authentication-no-reauth-total", Measure.AUTHENTICATION, values -> values.totalCount);
        group.count("failed-authentication", Measure.FAILED_AUTHENTICATION);
        group.count("successful-reauthentication", Measure.REAUTHENTICATION);
        group.averageAndMax("reauthentication-latency", Measure.REAUTHENTICATION, NS_PER_MS);
        group.count("failed-reauthentication", Measure.FAILED_REAUTHENTICATION);
        group.count("network-io", Measure.TRANSFER);
        addRequests(group);
        group.count("select", Measure.IO_WAIT);
        Map.of("io", Measure.IO, "io-wait", Measure.IO_WAIT).forEach((name, measure) -> {
            group.add(name + "-time-ns-avg", measure, Values::average);
            group.add(name + "-ratio", measure, values -> values.perSecond(values.sum) / NS_PER_SECOND);
            for (String total : Releases.isAtLeast(4, 0) ? List.of("-time-ns-total") : List.of("-time-ns-total", "time-total")) {
                group.add(name + total, measure, values -> values.totalSum);
            }
        });
    }

    private static void addRequests(Group group) {
        group.count("request", Measure.REQUEST);
        group.averageAndMax("request-size", Measure.REQUEST, 1);
        group.sum("outgoing-byte", Measure.REQUEST);
        group.count("response", Measure.RESPONSE);
        group.sum("incoming-byte", Measure.RESPONSE);
    }

    private static void addFetchSizes(Group group) {
        group.averageAndMax("fetch-size", Measure.FETCH_BYTES, 1);
        group.add("records-per-request-avg", Measure.FETCH_RECORDS, Values::average);
    }

    private static void addMembership(Group group, boolean isClassic) {
        group.count("heartbeat", Measure.HEARTBEAT);
        group.add("heartbeat-response-time-max", Measure.HEARTBEAT, values -> values.max() / NS_PER_MS);
        group.add("last-heartbeat-seconds-ago", Measure.HEARTBEAT_SENT, values -> values.idleSeconds);
        group.add("failed-rebalance-total", Measure.FAILED_REBALANCE, values -> values.totalCount);
        group.add("failed-rebalance-rate-per-hour", Measure.FAILED_REBALANCE, values -> values.perSecond(values.count) * SECONDS_PER_HOUR);
        if (isClassic) {
            group.count("join", Measure.JOIN);
            group.averageAndMax("join-time", Measure.JOIN, NS_PER_MS);
            group.count("sync", Measure.SYNC);
            group.averageAndMax("sync-time", Measure.SYNC, NS_PER_MS);
        }
    }

    private void addNode(int id) {
        // Since 4.4 a coordinator has its broker's id with a plus sign, instead of the largest int minus that id.
        String name = id > Integer.MAX_VALUE / 2 && Releases.isAtLeast(4, 4) ? "+" + (Integer.MAX_VALUE - id) : String.valueOf(id);
        Group group = new Group(NODE, Map.of("node-id", "node-" + name), () -> activity("node").int32(id), metrics::addMetric);
        addRequests(group);
        // As in Kafka, only fetches count.
        group.averageAndMax("request-latency", Measure.FETCH, NS_PER_MS);
    }

    private void addCipher(List<String> cipher) {
        Map<String, String> tags = new LinkedHashMap<>();
        tags.put("cipher", cipher.get(0));
        tags.put("protocol", cipher.get(1));
        metrics.addMetric(metrics.metricName("connections", CONSUMER, tags),
            (Gauge<Integer>) (config, now) -> (int) orZero(() -> new Connections(session).ciphers.getOrDefault(cipher, 0)));
    }

    private Group ofClient(String name) {
        return new Group(name, Map.of(), () -> activity("client"), metrics::addMetric);
    }

    private static Output activity(String operation) {
        return new Output("activity").string(operation);
    }

    /** A reporter or a health check may still ask after the consumer is closed. */
    private static double orZero(DoubleSupplier read) {
        try {
            return read.getAsDouble();
        } catch (IllegalStateException closed) {
            return 0;
        }
    }

    /** The metrics with one group and the same tags, which read the series of one client, node or topic. */
    private final class Group {
        private final String group;
        private final Map<String, String> tags;
        private final Supplier<Output> subject;
        private final BiConsumer<MetricName, MeasurableStat> register;

        Group(String group, Map<String, String> tags, Supplier<Output> subject, BiConsumer<MetricName, MeasurableStat> register) {
            this.group = group;
            this.tags = tags;
            this.subject = subject;
            this.register = register;
        }

        void count(String name, Measure measure) {
            add(name + "-rate", measure, values -> values.perSecond(values.count));
            add(name + "-total", measure, values -> values.totalCount);
        }

        void sum(String name, Measure measure) {
            add(name + "-rate", measure, values -> values.perSecond(values.sum));
            add(name + "-total", measure, values -> values.totalSum);
        }

        void averageAndMax(String name, Measure measure, double unit) {
            add(name + "-avg", measure, values -> values.average() / unit);
            add(name + "-max", measure, values -> values.max() / unit);
        }

        void add(String name, Measure measure, ToDoubleFunction<Values> select) {
            add(name, () -> select.applyAsDouble(new Values(session.call(subject.get().int32(measure.ordinal())))));
        }

        void add(String name, DoubleSupplier read) {
            register.accept(metrics.metricName(name, group, tags), new Reading(read));
        }
    }

    /** A value that the native library measures. */
    private static final class Reading implements MeasurableStat {
        private final DoubleSupplier read;

        Reading(DoubleSupplier read) {
            this.read = read;
        }

        @Override
        public double measure(MetricConfig config, long now) {
            return orZero(read);
        }

        @Override
        public void record(MetricConfig config, double value, long timeMs) {
            throw new UnsupportedOperationException("the native library records this metric");
        }
    }

    /** The statistics of one measure: the totals, and those of the metrics' window. */
    private static final class Values {
        final long totalCount;
        final long totalSum;
        final long count;
        final long sum;
        final long largest;
        final long spanMs;
        final long idleSeconds;

        Values(Input in) {
            totalCount = in.int64();
            totalSum = in.int64();
            count = in.int64();
            sum = in.int64();
            largest = in.int64();
            spanMs = in.int64();
            idleSeconds = in.int64();
        }

        double average() {
            return count == 0 ? Double.NaN : (double) sum / count;
        }

        double max() {
            return count == 0 ? Double.NaN : largest;
        }

        double perSecond(long amount) {
            return amount == 0 ? 0 : 1000.0 * amount / spanMs;
        }
    }

    /** The numbers of open connections. */
    private static final class Connections {
        final int open;
        final int ready;
        /** By cipher suite and protocol. */
        final Map<List<String>, Integer> ciphers;

        Connections(Session session) {
            Input in = session.call(activity("connections"));
            open = in.int32();
            ready = in.int32();
            ciphers = in.map(() -> List.of(in.string(), in.string()), in::int32);
        }
    }
}
