// Runs Kafka's PlaintextConsumer*Test classes for test_kafka_tests.py, one case for each line of standard input:
//
//   list CLASS                           prints the cases, each as CLASS.METHOD[VARIANT], on one line
//   run CASE ADDRESS CLOSED_ADDRESS      prints "passed", or "failed" and the reason
//
// A running case may print "restart" and wait for an empty line, by which time the broker has restarted.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import kafka.api.IntegrationTestHarness;
import kafka.server.KafkaBroker;
import kafka.utils.EmptyTestInfo;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.MethodSource;
import scala.collection.mutable.Buffer;
import scala.jdk.javaapi.CollectionConverters;

public final class KafkaTests {
    private static final BufferedReader COMMANDS = new BufferedReader(new InputStreamReader(System.in));
    private static final long TIMEOUT_S = 300;

    /** What the adapters put in place of Kafka's embedded cluster: one broker, whose id is 1. */
    public record ExternalBroker(String address, String closedAddress, String groupProtocol, Admin admin) {
        void configure(IntegrationTestHarness test) {
            for (Properties config : List.of(test.producerConfig(), test.consumerConfig(), test.adminClientConfig())) {
                config.put("bootstrap.servers", address);
            }
            for (String part : List.of("key", "value")) {
                test.producerConfig().put(part + ".serializer", ByteArraySerializer.class.getName());
                test.consumerConfig().put(part + ".deserializer", ByteArrayDeserializer.class.getName());
            }
            test.consumerConfig().put("group.protocol", groupProtocol);
            // Looking for a coordinator creates the offsets topic, which the tests expect to exist.
            await(admin.listConsumerGroupOffsets("none").all());
        }

        void createTopic(String name, int partitions, Properties properties) {
            Map<String, String> config = new HashMap<>();
            properties.forEach((key, value) -> config.put((String) key, (String) value));
            await(admin.createTopics(List.of(new NewTopic(name, partitions, (short) 1).configs(config))).all());
        }

        /** There is no second broker to fail over to, so a shutdown is a restart. The broker's metrics are not visible. */
        Buffer<KafkaBroker> asBrokers() {
            var broker = (KafkaBroker) Proxy.newProxyInstance(KafkaTests.class.getClassLoader(), new Class<?>[] {KafkaBroker.class},
                (proxy, method, arguments) -> switch (method.getName()) {
                    case "metrics" -> new Metrics();
                    case "shutdown" -> {
                        System.out.println("restart");
                        yield COMMANDS.readLine();
                    }
                    default -> throw new UnsupportedOperationException(method.getName());
                });
            return CollectionConverters.asScala(List.of(broker, broker));
        }

        private static void await(KafkaFuture<?> future) {
            future.toCompletionStage().toCompletableFuture().join();
        }
    }

    private record Case(Class<?> adapter, Method method, List<String> arguments) {
        void run(String address, String closedAddress) throws Exception {
            try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
                var broker = new ExternalBroker(address, closedAddress, arguments.contains("consumer") ? "consumer" : "classic", admin);
                var test = (IntegrationTestHarness) adapter.getConstructor(ExternalBroker.class).newInstance(broker);
                test.setUp(new EmptyTestInfo());
                var task = new FutureTask<>(() -> method.invoke(test, arguments.toArray()));
                // As a resource, a tear-down that fails does not hide the failure of the test.
                try (AutoCloseable tearDown = test::tearDown) {
                    new Thread(task, method.getName()).start();
                    Timeout timeout = method.getAnnotation(Timeout.class);
                    task.get(timeout == null ? TIMEOUT_S : timeout.value(), TimeUnit.SECONDS);
                } finally {
                    task.cancel(true);
                }
            }
        }
    }

    /** Kafka runs a test on up to three kinds of cluster. That leaves one case for each group protocol or assignor. */
    private static Map<String, Case> cases(String name) throws ReflectiveOperationException {
        Class<?> adapter = Class.forName(name);
        Map<String, Case> cases = new TreeMap<>();
        for (Method method : adapter.getMethods()) {
            for (List<String> arguments : argumentsOf(adapter, method)) {
                if (!arguments.contains("zk")) {
                    String variant = arguments.stream().filter(it -> !it.startsWith("kraft")).findFirst().orElseThrow().replaceAll(".*\\.", "");
                    cases.put(name + "." + method.getName() + "[" + variant + "]", new Case(adapter, method, arguments));
                }
            }
        }
        return cases;
    }

    private static List<List<String>> argumentsOf(Class<?> adapter, Method method) throws ReflectiveOperationException {
        List<List<String>> rows = new ArrayList<>();
        if (method.isAnnotationPresent(CsvSource.class)) {
            Arrays.stream(method.getAnnotation(CsvSource.class).value()).forEach(row -> rows.add(List.of(row.split(", *"))));
        } else if (method.isAnnotationPresent(MethodSource.class)) {
            var source = (Stream<?>) adapter.getMethod(method.getAnnotation(MethodSource.class).value()[0]).invoke(null);
            source.forEach(row -> rows.add(Arrays.stream(((Arguments) row).get()).map(String::valueOf).toList()));
        } else if (method.getName().matches("test[A-Z]\\w*")) {
            throw new IllegalStateException("no arguments found for " + method);
        }
        return rows;
    }

    private static String run(String name, String address, String closedAddress) {
        System.err.println("=== " + name);
        try {
            cases(name.split("\\.")[0]).get(name).run(address, closedAddress);
            return "passed";
        } catch (Exception failure) {
            failure.printStackTrace();
            Throwable cause = failure;
            while (cause instanceof ExecutionException || cause instanceof InvocationTargetException) {
                cause = cause.getCause();
            }
            var place = Arrays.stream(cause.getStackTrace()).filter(frame -> frame.getClassName().contains("ConsumerTest")
                || frame.getClassName().contains("PlaintextConsumer")).map(frame -> frame.getFileName() + ":" + frame.getLineNumber());
            return "failed " + cause.toString().replace('\n', ' ') + " " + place.limit(3).toList();
        }
    }

    public static void main(String[] arguments) throws Exception {
        for (String line; (line = COMMANDS.readLine()) != null; ) {
            String[] words = line.split(" ");
            System.out.println(words[0].equals("list") ? String.join(" ", cases(words[1]).keySet()) : run(words[1], words[2], words[3]));
        }
        System.exit(0);
    }
}
