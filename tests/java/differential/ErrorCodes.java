import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Prints the result or the exception of calls that each meet one error code once: `PROXY TOPIC GROUP_PROTOCOL [CODE...]`. Without
 * codes, it uses all. The proxy is weirtest.error_codes.ErrorInjector, and the topic has one partition with one record.
 */
public final class ErrorCodes {
    private static final Duration SHORT = Duration.ofMillis(20);
    private static final Duration LONG = Duration.ofMinutes(2);
    private static final long RUN = System.nanoTime();
    /** The API, the level of its response that has the error code, and the call. */
    private static final List<String> OF_BOTH = List.of(
        "OffsetCommit partitions commitSync", "OffsetCommit partitions commitAsync", "OffsetFetch top committed",
        "OffsetFetch partitions committed", "ListOffsets partitions endOffsets", "Fetch top read", "Fetch partitions read",
        "Metadata topics partitionsFor");
    /** With the consumer protocol, Kafka sends the first two in the background, and their errors reach a call only if it is waiting. */
    private static final List<String> OF_CLASSIC = List.of(
        "FindCoordinator top committed", "OffsetForLeaderEpoch partitions validate", "JoinGroup top join", "SyncGroup top join",
        "Heartbeat top heartbeats");
    private static final List<String> OF_CONSUMER = List.of("ConsumerGroupHeartbeat top join");

    private static String servers;
    private static TopicPartition partition;
    private static String protocol;

    private final KafkaConsumer<byte[], byte[]> consumer;
    private int records;

    private ErrorCodes(String id) {
        Map<String, Object> properties = new HashMap<>(Map.of("bootstrap.servers", servers, "client.id", id, "group.id", id + RUN,
            "group.protocol", protocol, "enable.auto.commit", false, "auto.offset.reset", "earliest", "retry.backoff.ms", 10,
            "fetch.max.wait.ms", 50, "enable.metrics.push", false, "metric.reporters", ""));
        if (protocol.equals("classic")) {
            // A static member replaces itself, so the group does not wait for a member id that an error has hidden from it. It must
            // send no heartbeat: Kafka's heartbeat thread can send one just after clearing the member id, which fences the member.
            properties.putAll(id.startsWith("Heartbeat.")
                ? Map.of("heartbeat.interval.ms", 50, "session.timeout.ms", 6_000)
                : Map.of("group.instance.id", "static", "heartbeat.interval.ms", 40_000));
        }
        consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    public static void main(String[] args) throws Exception {
        servers = args[0];
        partition = new TopicPartition(args[1], 0);
        protocol = args[2];
        List<String> codes = List.of(args).subList(3, args.length);
        List<String> scenarios = new ArrayList<>(OF_BOTH);
        scenarios.addAll(protocol.equals("classic") ? OF_CLASSIC : OF_CONSUMER);
        ExecutorService threads = Executors.newFixedThreadPool(8);
        List<Future<String>> lines = new ArrayList<>();
        for (String scenario : scenarios) {
            for (Errors code : Errors.values()) {
                if (code != Errors.NONE && (codes.isEmpty() || codes.contains(code.name()))) {
                    lines.add(threads.submit(() -> scenario + " " + code.name() + "\t" + outcome(scenario.split(" "), code)));
                }
            }
        }
        threads.shutdown();
        for (Future<String> line : lines) {
            System.out.println(line.get());
        }
    }

    private static Object outcome(String[] scenario, Errors code) {
        ErrorCodes run = new ErrorCodes(String.join(".", scenario[0], scenario[1], "" + code.code(), scenario[2]));
        try {
            return orException(() -> run.call(scenario[2]));
        } finally {
            // Kafka's consumer throws some fatal errors again when it closes.
            orException(() -> {
                run.close();
                return null;
            });
        }
    }

    private static Object orException(Supplier<Object> call) {
        try {
            return call.get();
        } catch (RuntimeException e) {
            return e.getClass().getName();
        }
    }

    private Object call(String name) {
        Map<TopicPartition, OffsetAndMetadata> offsets = Map.of(partition, new OffsetAndMetadata(1));
        switch (name) {
            case "commitSync":
                consumer.commitSync(offsets, LONG);
                return "ok";
            case "commitAsync":
                List<String> results = new ArrayList<>();
                seek(new OffsetAndMetadata(0));
                consumer.commitAsync(offsets, (same, e) -> results.add(e == null ? "ok" : e.getClass().getName()));
                return pollUntil(() -> !results.isEmpty()) + " " + results;
            case "committed":
                return consumer.committed(Set.of(partition), LONG);
            case "endOffsets":
                return consumer.endOffsets(Set.of(partition), LONG);
            case "partitionsFor":
                return consumer.partitionsFor(partition.topic(), LONG).size();
            case "validate":
                seek(new OffsetAndMetadata(0, Optional.of(0), ""));
                return pollUntil(() -> records > 0);
            case "read":
                seek(new OffsetAndMetadata(0));
                return pollUntil(() -> records > 0);
            case "join":
                consumer.subscribe(List.of(partition.topic()));
                return pollUntil(() -> records > 0);
            case "heartbeats":
                consumer.subscribe(List.of(partition.topic()));
                return pollUntil(() -> consumer.metrics().entrySet().stream()
                    .anyMatch(metric -> metric.getKey().name().equals("heartbeat-total") && (double) metric.getValue().metricValue() >= 3));
            default:
                throw new AssertionError(name);
        }
    }

    private void seek(OffsetAndMetadata position) {
        consumer.assign(List.of(partition));
        consumer.seek(partition, position);
    }

    private String pollUntil(BooleanSupplier isDone) {
        for (long end = System.nanoTime() + LONG.toNanos(); !isDone.getAsBoolean(); records += consumer.poll(SHORT).count()) {
            if (System.nanoTime() > end) {
                return "never";
            }
        }
        return "ok";
    }

    private void close() {
        consumer.close(Duration.ZERO);
    }
}
