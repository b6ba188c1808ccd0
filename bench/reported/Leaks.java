import java.io.File;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.avro.Schema;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.server.util.KafkaScheduler;
import scala.concurrent.ExecutionContext;
import scala.concurrent.Future;
import scala.concurrent.Promise;

/** Imitates the code of six reported leaks. None needs a broker. The argument selects one. */
public final class Leaks {
    public static void main(String[] args) {
        Service service = switch (args[0]) {
            case "uploads" -> new Uploader();
            case "serializer" -> new RegistryClient();
            case "registry" -> new SchemaStore();
            case "health" -> new ConsumerControl();
            case "jobs" -> new JobScheduler();
            default -> new LogManager();
        };
        for (int number = 0; ; number++) service.handle(number);
    }

    static String schema(int fields) {
        return IntStream.range(0, fields).mapToObj(it -> "{\"name\":\"column_" + it + "\",\"type\":[\"null\",\"string\"],\"default\":null}")
            .collect(Collectors.joining(",", "{\"type\":\"record\",\"name\":\"Order\",\"fields\":[", "]}"));
    }
}

interface Service {
    void handle(int number);
}

final class Uploader implements Service {
    public void handle(int number) {
        new File(String.format("no-such-directory/backup/events/dt=2026-01-01/1_%d_%020d.gz", number % 12, number * 500L)).deleteOnExit();
    }
}

final class RegistryClient implements Service {
    private static final String SCHEMA = Leaks.schema(12);
    private final Map<String, Map<Schema, Integer>> schemaCache = new HashMap<>();

    public void handle(int number) {
        schemaCache.computeIfAbsent("orders-value", subject -> new IdentityHashMap<>()).putIfAbsent(new Schema.Parser().parse(SCHEMA), 21);
    }
}

record SchemaValue(String subject, Integer version, Integer id, String schema) {}

final class SchemaStore implements Service {
    private static final byte[] STORED = Leaks.schema(1300).getBytes();
    private final Map<String, SchemaValue> store = new ConcurrentSkipListMap<>();

    public void handle(int number) {
        var subject = "tenant-" + number + "-value";
        store.put(subject, new SchemaValue(subject, 1, number % 3, new String(STORED) + " ".repeat(number % 3)));
    }
}

final class ConsumerControl implements Service {
    private final Promise<ConsumerControl> shutdownPromise = Promise.apply();

    public void handle(int number) {
        shutdownPromise.future().flatMap(control -> Future.successful(true), ExecutionContext.global()).isCompleted();
    }
}

final class JobLauncher {
    final Properties jobProps = new Properties();
    final List<String> services = new ArrayList<>(List.of("metrics", "state-store"));

    void stop() { services.clear(); }
}

final class JobScheduler implements Service {
    public void handle(int number) {
        var launcher = new JobLauncher();
        for (int key = 0; key < 60; key++) launcher.jobProps.put("source.kafka.option." + key, "value-" + key);
        launcher.jobProps.put("job.id", "job_pull_" + number);
        Runtime.getRuntime().addShutdownHook(new Thread(launcher::stop));
        launcher.stop();
    }
}

final class Log {
    final TopicPartition topicPartition;
    final File dir;
    final Map<String, Object> config = new HashMap<>();
    final Map<Long, Long> producers = new ConcurrentHashMap<>();

    Log(TopicPartition partition, KafkaScheduler scheduler) {
        topicPartition = partition;
        dir = new File(partition + "." + UUID.randomUUID() + "-delete");
        for (int key = 0; key < 26; key++) config.put(("option." + key).intern(), key);
        scheduler.schedule("PeriodicProducerExpirationCheck", this::expireProducers, TimeUnit.MINUTES.toMillis(10), TimeUnit.MINUTES.toMillis(10));
    }

    void expireProducers() { producers.clear(); }
}

final class LogManager implements Service {
    private final KafkaScheduler scheduler = new KafkaScheduler(2);
    private final Map<TopicPartition, Log> currentLogs = new HashMap<>();

    LogManager() { scheduler.startup(); }

    public void handle(int number) {
        var partition = new TopicPartition("reply-" + number / 4, number % 4);
        currentLogs.put(partition, new Log(partition, scheduler));
        currentLogs.remove(partition);
    }
}
