import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.function.BooleanSupplier;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.TopicAuthorizationException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Runs one command for each line of its input, and prints one line with what happened. remote_consumer.py has the same commands. */
public final class RemoteConsumer implements ConsumerRebalanceListener {
    private static final Duration LONG = Duration.ofSeconds(90);
    private static final Map<String, RemoteConsumer> OPEN = new HashMap<>();

    private final Consumer<byte[], byte[]> consumer;
    private final Map<Integer, List<Long>> records = new TreeMap<>();
    private final List<String> callbacks = new ArrayList<>();
    private final List<String> errors = new ArrayList<>();
    private String topic;

    private RemoteConsumer(List<String> pairs) {
        Map<String, Object> properties = new HashMap<>();
        pairs.forEach(pair -> properties.put(pair.split("=", 2)[0], pair.split("=", 2)[1]));
        properties.put("sasl.jaas.config", String.format("org.apache.kafka.common.security.scram.ScramLoginModule required username=%s password=%s;",
            properties.remove("sasl.username"), properties.remove("sasl.password")));
        // A leader that bootstraps again forgets its topics and starts a rebalance, at a moment that depends on its backoffs.
        properties.put("metadata.recovery.strategy", "none");
        consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    public static void main(String[] args) throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            List<String> words = List.of(line.split(" "));
            List<String> arguments = words.subList(2, words.size());
            if (words.get(1).equals("open")) {
                RemoteConsumer opened = new RemoteConsumer(arguments);
                OPEN.put(words.get(0), opened);
                System.out.println(opened.consumer.metrics().keySet().stream().anyMatch(it -> it.name().equals("memory-pool-used")) ? "weir" : "stock");
            } else {
                System.out.println(OPEN.get(words.get(0)).report(words.get(1), arguments));
            }
        }
    }

    private String report(String command, List<String> arguments) {
        Object result;
        try {
            result = run(command, arguments);
        } catch (RuntimeException e) {
            result = describe(e);
        }
        String line = result + " | records " + records + " | callbacks " + callbacks + " | errors " + new TreeSet<>(errors);
        records.clear();
        callbacks.clear();
        errors.clear();
        return line;
    }

    private Object run(String command, List<String> arguments) {
        switch (command) {
            case "subscribe":
                topic = arguments.get(0);
                consumer.subscribe(List.of(topic), this);
                return "ok";
            case "assign":
                topic = arguments.get(0);
                consumer.assign(arguments.stream().skip(1).map(this::partition).collect(Collectors.toList()));
                return "ok";
            case "seek":
                Optional<Integer> epoch = Optional.of(Integer.valueOf(arguments.get(2)));
                consumer.seek(partition(arguments.get(0)), new OffsetAndMetadata(Long.parseLong(arguments.get(1)), epoch, ""));
                return "ok";
            case "read":
                return pollUntil(() -> records.values().stream().mapToInt(List::size).sum() >= Integer.parseInt(arguments.get(0)));
            case "errors":
                return pollUntil(() -> errors.size() >= Integer.parseInt(arguments.get(0)));
            case "idle":
                long end = System.nanoTime() + seconds(arguments).toNanos();
                return pollUntil(() -> System.nanoTime() > end);
            case "commit":
                consumer.commitSync(seconds(arguments));
                return "ok";
            case "commit_offset":
                consumer.commitSync(Map.of(partition("0"), new OffsetAndMetadata(1)), seconds(arguments));
                return "ok";
            case "commit_async":
                List<String> results = new ArrayList<>();
                consumer.commitAsync(Map.of(partition("0"), new OffsetAndMetadata(2)), (same, e) -> results.add(e == null ? "ok" : describe(e)));
                pollUntil(() -> !results.isEmpty());
                return results;
            case "commit_later":
                consumer.commitAsync(Map.of(partition("0"), new OffsetAndMetadata(2)), (same, e) -> callbacks.add(e == null ? "ok" : describe(e)));
                return "ok";
            case "callbacks":
                return pollUntil(() -> callbacks.size() >= Integer.parseInt(arguments.get(0)));
            case "committed":
                OffsetAndMetadata found = consumer.committed(Set.of(partition("0")), seconds(arguments)).get(partition("0"));
                return found == null ? "none" : found.offset();
            case "end_offset":
                return consumer.endOffsets(List.of(partition("0")), seconds(arguments)).values();
            case "position":
                return consumer.position(partition(arguments.get(0)), LONG);
            case "close":
                long began = System.nanoTime();
                consumer.close(seconds(arguments));
                return System.nanoTime() - began < seconds(arguments).toNanos() * 2 / 3 ? "quick" : "slow";
            default:
                throw new AssertionError(command);
        }
    }

    private String pollUntil(BooleanSupplier isDone) {
        for (long end = System.nanoTime() + LONG.toNanos(); !isDone.getAsBoolean();) {
            if (System.nanoTime() > end) {
                return "never";
            }
            try {
                consumer.poll(Duration.ofMillis(100)).forEach(it -> records.computeIfAbsent(it.partition(), p -> new ArrayList<>()).add(it.offset()));
            } catch (RuntimeException e) {
                errors.add(describe(e));
                java.util.concurrent.locks.LockSupport.parkNanos(50_000_000);
            }
        }
        return "ok";
    }

    private static String describe(Exception e) {
        Object detail = "";
        if (e instanceof LogTruncationException) {
            detail = ((LogTruncationException) e).divergentOffsets().values().stream().map(OffsetAndMetadata::offset).collect(Collectors.toList());
        } else if (e instanceof InvalidOffsetException) {
            detail = indexes(((InvalidOffsetException) e).partitions());
        } else if (e instanceof TopicAuthorizationException) {
            detail = new TreeSet<>(((TopicAuthorizationException) e).unauthorizedTopics());
        }
        return e.getClass().getSimpleName() + detail;
    }

    private static Set<Integer> indexes(Collection<TopicPartition> partitions) {
        return partitions.stream().map(TopicPartition::partition).collect(Collectors.toCollection(TreeSet::new));
    }

    private static Duration seconds(List<String> arguments) {
        return Duration.ofMillis((long) (Double.parseDouble(arguments.get(0)) * 1000));
    }

    private TopicPartition partition(String index) {
        return new TopicPartition(topic, Integer.parseInt(index));
    }

    private void called(String name, Collection<TopicPartition> partitions) {
        if (!partitions.isEmpty()) {
            callbacks.add(name + indexes(partitions));
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        called("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        called("revoked", partitions);
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        called("lost", partitions);
    }
}
