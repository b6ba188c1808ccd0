package weir.consumer;

import java.lang.ref.Cleaner;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.CommonClientConfigs;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerInterceptor;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.internals.ConsumerInterceptors;
import org.apache.kafka.clients.consumer.internals.ConsumerNetworkClient;
import org.apache.kafka.common.ClusterResourceListener;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.metrics.MetricsReporter;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.utils.Utils;
import weir.agent.MemoryProbe;
import weir.jni.Memory;

/** Owns the native consumer and the application's plug-ins, and runs the loops in which the calling thread waits and handles events. */
final class Engine<K, V> {
    /** How long an interrupted thread goes on closing. As in Kafka, the listener still runs and the member leaves. */
    private static final Duration INTERRUPTED_CLOSE = Duration.ofSeconds(2);
    /** How often a poll that the guard holds asks again. */
    private static final long HELD_ROUND_NS = 20_000_000;

    final Settings settings;
    final Log log;
    final Session session;
    final Metrics registry;
    final TrafficMetrics traffic;
    final ConsumerMetrics metrics;
    final Membership membership;
    final Commits commits;
    final ConsumerNetworkClient networkClient;

    private final Sasl sasl;
    private final ConsumerInterceptors<K, V> interceptors;
    private final RecordReader<K, V> reader;
    /** The last one is closed first. */
    private final Deque<AutoCloseable> resources = new ArrayDeque<>();
    /** Those that have not been told the cluster's id. */
    private final List<ClusterResourceListener> clusterListeners = new ArrayList<>();
    private long clusterRequest;
    private boolean hadEvent;
    private boolean isClosing;

    /** An UnsupportedException comes before any deserializer, interceptor or reporter is configured. */
    @SuppressWarnings("unchecked")
    Engine(ConsumerConfig config, Deserializer<K> givenKeys, Deserializer<V> givenValues) throws UnsupportedException {
        try {
            log = new Log(config);
            settings = new Settings(config);
            ProcessMemory.configure(config, settings, log);
            if (settings.securityProtocol.endsWith("SSL")) {
                Tls.translate(config.values(), settings);
            }
            sasl = own(new Sasl(config, settings));
            Assignors assignors = new Assignors(config, settings);
            session = open(assignors, !config.getList("interceptor.classes").isEmpty());
            resources.push(session::free);
            if (sasl.usesTokens()) {
                sasl.logIn(session, settings.clientId);
            }
            List<MetricsReporter> reporters = CommonClientConfigs.metricsReporters(settings.clientId, config);
            registry = own(Plugins.registry(config, reporters));
            traffic = own(new TrafficMetrics(registry, session, settings));
            metrics = new ConsumerMetrics(registry, session, traffic);
            ProcessMemory.addMetrics(registry);
            List<ConsumerInterceptor<K, V>> interceptorList = Plugins.interceptors(config);
            interceptors = own(Plugins.chain(interceptorList, registry));
            List<Deserializer<?>> deserializers = Plugins.deserializers(config, givenKeys, givenValues, registry, resources::push);
            reader = new RecordReader<>(session, (Deserializer<K>) deserializers.get(0), (Deserializer<V>) deserializers.get(1), metrics);
            membership = new Membership(session, settings, assignors, metrics, log);
            commits = new Commits(session, interceptors, settings.groupId, log);
            networkClient = Frameworks.networkClient(session);
            for (List<?> plugins : List.of(reporters, interceptorList, deserializers)) {
                plugins.stream().filter(ClusterResourceListener.class::isInstance)
                    .forEach(plugin -> clusterListeners.add((ClusterResourceListener) plugin));
            }
            config.logUnused();
            Releases.appInfo("registerAppInfo", Plugins.JMX_PREFIX, settings.clientId, registry, System.currentTimeMillis());
            resources.push(() -> Releases.appInfo("unregisterAppInfo", Plugins.JMX_PREFIX, settings.clientId, registry));
            log.info("Using weir's consumer with buffer.memory=" + session.call("pool").int64()
                + " and max.poll.bytes=" + settings.maxPollBytes + ProcessMemory.describe());
        } catch (UnsupportedException e) {
            release(null);
            throw e;
        } catch (GeneralSecurityException | RuntimeException | Error e) {
            release(null);
            throw new KafkaException(Settings.CONSTRUCTION_FAILED, e);
        }
    }

    /** Frees the native consumer if {@code owner} is collected without having been closed. JMX keeps the session itself reachable. */
    void freeWith(Object owner) {
        // The action must not refer to this engine, whose listener may refer to the owner.
        Session leaked = session;
        Sasl login = sasl;
        AtomicBoolean isClosed = new AtomicBoolean();
        Cleaner.Cleanable cleanable = Memory.CLEANER.register(owner, () -> {
            if (!isClosed.get()) {
                login.close();
                leaked.free();
            }
        });
        resources.push(() -> {
            isClosed.set(true);
            cleanable.clean();
        });
    }

    private <T extends AutoCloseable> T own(T resource) {
        resources.push(resource);
        return resource;
    }

    private Session open(Assignors assignors, boolean hasInterceptors) throws UnsupportedException {
        Output request = new Output("open");
        request.list(settings.properties.entrySet(), property -> request.string(property.getKey()).string(property.getValue()));
        request.strings(assignors.names()).flag(assignors.isCooperative()).flag(hasInterceptors).flag(sasl.usesTokens());
        try {
            return new Session(request.string(log.level()), log, settings.groupId);
        } catch (ConfigException e) {
            throw new UnsupportedException(e.getMessage());
        }
    }

    /** With {@code awaitsJoin}, the timeout begins when the consumer has joined its group. */
    ConsumerRecords<K, V> poll(Duration timeout, boolean awaitsJoin) {
        Deadline deadline = new Deadline(timeout);
        commits.completePostponed();
        membership.measureFirstJoin();
        membership.retryAssignment();
        while (true) {
            Session.checkInterrupt();
            commits.checkFenced();
            membership.rejoinAfterFailedLogin();
            boolean isJoining = awaitsJoin && !membership.hasJoined();
            long waitNs = isJoining ? Long.MAX_VALUE : Math.max(deadline.remainingNs(), membership.assigningNs());
            hadEvent = false;
            if (clusterListeners.isEmpty()) {
                // Only a poll keeps the consumer in its group. So one that the guard holds takes a record, and gives it back.
                int maxBytes = (int) Math.min(settings.maxPollBytes, MemoryProbe.active.grantBytes(reader));
                Input records = session.poll(maxBytes == 0 ? 1 : settings.maxPollRecords, Math.max(1, maxBytes), waitNs, this::handle);
                if (records != null) {
                    ConsumerRecords<K, V> read = reader.read(records, maxBytes == 0);
                    if (read != null) {
                        return interceptors.onConsume(read);
                    }
                    LockSupport.parkNanos(Math.min(HELD_ROUND_NS, deadline.remainingNs()));
                }
            } else {
                awaitClusterId(waitNs);
            }
            metrics.refreshIfDue();
            if (isJoining) {
                deadline = new Deadline(timeout);
            } else if (!hadEvent && deadline.remainingNs() == 0 && membership.assigningNs() == 0) {
                return ConsumerRecords.empty();
            }
        }
    }

    /** Runs an operation that has its own timeout. */
    Input request(Output operation) {
        long request = session.start(operation);
        try {
            while (true) {
                Session.checkInterrupt();
                try {
                    Input result = session.await(request, Long.MAX_VALUE, this::handle);
                    if (result != null) {
                        return result;
                    }
                } catch (WakeupException e) {
                    // As in Kafka, the listener can still commit while the consumer closes.
                    if (!isClosing) {
                        throw e;
                    }
                }
            }
        } finally {
            session.forget(request);
        }
    }

    /** Unsubscribes or closes. Like Kafka, it only logs a failure to commit or to leave, and throws that of a callback. */
    void leave(Output operation) {
        long request = session.start(operation);
        List<RuntimeException> failures = new ArrayList<>();
        try {
            boolean hadJoined = membership.hasJoined();
            // With the consumer protocol, Kafka's close runs the listener before the callbacks of commits, unless it commits itself.
            boolean revokesFirst = isClosing && !settings.isClassic && !Boolean.parseBoolean(settings.properties.get("enable.auto.commit"));
            Deadline interrupted = null;
            Input result = null;
            while (result == null) {
                result = session.await(request, Long.MAX_VALUE, event -> {
                    try {
                        handle(event, revokesFirst);
                    } catch (RuntimeException e) {
                        failures.add(e);
                    }
                });
                if (isClosing && Thread.currentThread().isInterrupted()) {
                    interrupted = interrupted == null ? new Deadline(INTERRUPTED_CLOSE) : interrupted;
                    if (result == null ? interrupted.remainingNs() == 0 : hadJoined) {
                        Session.checkInterrupt();
                    }
                }
            }
        } catch (InterruptException e) {
            throw e;
        } catch (KafkaException e) {
            log.warn("Failed to commit or to leave the group: " + e.getMessage(), null);
        } finally {
            session.forget(request);
            membership.unsubscribed();
        }
        if (!failures.isEmpty()) {
            throw failures.get(0);
        }
    }

    /** {@code membershipOperation} is the name of a CloseOptions.GroupMembershipOperation. */
    void close(Duration timeout, String membershipOperation) {
        isClosing = true;
        Throwable failure = null;
        try {
            if (!settings.leavesOnClose && settings.isClassic && !Releases.isAtLeast(4, 1)) {
                // These releases then revoke nothing, and Kafka Streams has closed its tasks already.
                membership.removeListener();
            }
            String operation = membershipOperation.equals("DEFAULT") && !settings.leavesOnClose ? "REMAIN_IN_GROUP" : membershipOperation;
            Duration limit = timeout.compareTo(settings.requestTimeout) < 0 ? timeout : settings.requestTimeout;
            try {
                leave(new Output("close").string(operation).timeout(limit));
            } finally {
                commits.completePostponed();
            }
        } catch (RuntimeException | Error e) {
            failure = e;
        }
        failure = release(failure);
        if (failure != null) {
            throw failure instanceof InterruptException ? (InterruptException) failure
                : new KafkaException("Failed to close kafka consumer", failure);
        }
    }

    ClusterMetadata readCluster(Input in) {
        ClusterMetadata metadata = new ClusterMetadata(in);
        List<ClusterResourceListener> listeners = new ArrayList<>(clusterListeners);
        clusterListeners.clear();
        listeners.forEach(listener -> listener.onUpdate(metadata.cluster.clusterResource()));
        return metadata;
    }

    /** A ClusterResourceListener learns the id before it sees a record. The request outlives a short poll. */
    private void awaitClusterId(long waitNs) {
        if (clusterRequest == 0) {
            clusterRequest = session.start(new Output("cluster").flag(true).strings(List.of()).timeout(settings.apiTimeout));
        }
        long request = clusterRequest;
        clusterRequest = 0;
        try {
            Input result = session.await(request, waitNs, this::handle);
            if (result == null) {
                clusterRequest = request;
            } else {
                hadEvent = true;
                readCluster(result);
            }
        } catch (TimeoutException e) {
            log.warn(e.getMessage(), null);
        } finally {
            if (clusterRequest == 0) {
                session.forget(request);
            }
        }
    }

    private void handle(Input event) {
        handle(event, false);
    }

    private void handle(Input event, boolean postponesCommits) {
        String name = event.string();
        if (name.equals("committed") && postponesCommits) {
            commits.postpone(event);
        } else if (name.equals("committed")) {
            commits.handle(event);
        } else if (name.equals("token")) {
            sasl.sendToken(session);
        } else {
            membership.handle(name, event);
        }
        hadEvent = true;
    }

    /** Closes everything, and returns the first failure. */
    private Throwable release(Throwable earlier) {
        AtomicReference<Throwable> first = new AtomicReference<>(earlier);
        while (!resources.isEmpty()) {
            Utils.closeQuietly(resources.pop(), "a part of the consumer", first);
        }
        return first.get();
    }
}
