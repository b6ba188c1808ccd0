import java.io.FileReader;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.internals.ConsumerNetworkClient;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.AuthenticationException;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Shows what frameworks see of a consumer besides its interface: `SCENARIO PROPERTIES_FILE TOPIC RECORDS`. */
public final class Observed {
    /** Before 3.7, KafkaConsumer is its own implementation. */
    static final boolean HAS_DELEGATE = java.util.Arrays.stream(KafkaConsumer.class.getDeclaredFields()).anyMatch(it -> it.getName().equals("delegate"));

    private static final Duration SHORT = Duration.ofMillis(50);
    private static final Duration LONG = Duration.ofMinutes(10);
    private static final Properties PROPERTIES = new Properties();

    private static String topic;
    private static int records;

    public static void main(String[] args) throws Exception {
        PROPERTIES.putAll(Map.of("group.id", "observed-" + System.nanoTime(), "auto.offset.reset", "earliest", "enable.auto.commit", "false",
            "key.deserializer", StringDeserializer.class, "value.deserializer", StringDeserializer.class));
        PROPERTIES.load(new FileReader(args[1]));
        topic = args[2];
        records = Integer.parseInt(args[3]);
        try {
            Observed.class.getDeclaredMethod(args[0]).invoke(null);
        } catch (InvocationTargetException e) {
            e.getCause().printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    /** Reads the topic in a group, commits three times, and prints each metric. */
    static void metrics() throws Exception {
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(PROPERTIES)) {
            consumer.subscribe(List.of(topic));
            readAll(consumer);
            for (int i = 0; i < 3; i++) {
                consumer.commitSync();
            }
            // Heartbeats are counted also while the application does not poll.
            double heartbeats = metric(consumer, "heartbeat-total");
            while (metric(consumer, "heartbeat-total") < heartbeats + 2) {
                Thread.sleep(20);
            }
            while (consumer.metrics().keySet().stream().filter(name -> name.name().equals("records-lag"))
                    .map(name -> name.tags().get("partition")).distinct().count() < consumer.assignment().size()) {
                consumer.poll(SHORT);
            }
            consumer.metrics().forEach((name, metric) -> {
                Map<String, String> tags = new TreeMap<>(name.tags());
                tags.remove("client-id");
                Object value = metric.metricValue();
                System.out.println(String.join("\t", "metric", name.group(), name.name(), tags.toString(), value.getClass().getName(), "" + value));
            });
        }
    }

    /** Prints each change of what the health checks of Quarkus and Camel read. The second consumer makes one request and never polls. */
    static void health() throws Exception {
        KafkaConsumer<String, String> member = new KafkaConsumer<>(PROPERTIES);
        KafkaConsumer<String, String> idle = new KafkaConsumer<>(PROPERTIES);
        member.subscribe(List.of(topic));
        boolean hasAsked = false;
        for (String last = ""; ; member.poll(SHORT)) {
            if (!hasAsked && !member.assignment().isEmpty()) {
                hasAsked = !idle.partitionsFor(topic).isEmpty();
            }
            String state = "member " + health(member) + ", idle " + health(idle);
            if (!state.equals(last)) {
                System.out.println(state);
            }
            last = state;
        }
    }

    /** Prints the count of failed logins once a lookup has failed. */
    static void refused() {
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(PROPERTIES)) {
            try {
                consumer.partitionsFor(topic);
            } catch (AuthenticationException e) {
                System.out.println("failed " + (metric(consumer, "failed-authentication-total") > 0) + ", succeeded "
                    + metric(consumer, "successful-authentication-total"));
            }
        }
    }

    /** The JVM must have one carrier thread. Each blocking call waits on a virtual thread, while another one has to run. */
    static void virtualThreads() throws Exception {
        KafkaConsumer<String, String> reading = new KafkaConsumer<>(PROPERTIES);
        reading.subscribe(List.of(topic));
        virtual(() -> readAll(reading)).get();
        KafkaConsumer<String, String> interrupted = new KafkaConsumer<>(PROPERTIES);
        interrupted.assign(List.of(new TopicPartition(topic, 0)));
        interrupted.pause(interrupted.assignment());
        try (ServerSocket silent = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"))) {
            PROPERTIES.put("bootstrap.servers", "127.0.0.1:" + silent.getLocalPort());
            List<KafkaConsumer<String, String>> woken = new ArrayList<>(List.of(reading));
            List<Callable<?>> calls = new ArrayList<>(List.of(() -> reading.poll(LONG)));
            TopicPartition partition = new TopicPartition(topic, 0);
            for (int i = 0; i < 3; i++) {
                woken.add(new KafkaConsumer<>(PROPERTIES));
                woken.get(i + 1).assign(List.of(partition));
            }
            calls.add(() -> woken.get(1).position(partition, LONG));
            calls.add(() -> woken.get(2).partitionsFor(topic, LONG));
            calls.add(() -> {
                woken.get(3).commitSync(Map.of(partition, new OffsetAndMetadata(1)), LONG);
                return null;
            });
            Thread[] victim = new Thread[1];
            calls.add(() -> {
                victim[0] = Thread.currentThread();
                return interrupted.poll(LONG);
            });
            CountDownLatch begun = new CountDownLatch(calls.size());
            List<FutureTask<?>> tasks = new ArrayList<>();
            for (Callable<?> call : calls) {
                tasks.add(virtual(() -> {
                    begun.countDown();
                    return call.call();
                }));
            }
            if (!begun.await(1, TimeUnit.MINUTES)) {
                throw new AssertionError(begun.getCount() + " virtual threads never ran");
            }
            virtual(() -> null).get(1, TimeUnit.MINUTES);
            woken.forEach(KafkaConsumer::wakeup);
            victim[0].interrupt();
            for (FutureTask<?> task : tasks) {
                Class<?> expected = tasks.indexOf(task) < woken.size() ? WakeupException.class : InterruptException.class;
                try {
                    throw new AssertionError("a call returned " + task.get(1, TimeUnit.MINUTES));
                } catch (ExecutionException e) {
                    if (!expected.isInstance(e.getCause())) {
                        throw e;
                    }
                }
            }
        }
        virtual(() -> {
            reading.commitSync();
            reading.close();
            return null;
        }).get();
        System.out.println("proved: on one carrier, two polls, position, partitionsFor and commitSync wait at once, and wakeups and interrupts end them");
    }

    /** Creates an ordinary consumer and a share consumer, which only kafka-clients 4 has. */
    static void share() throws Exception {
        new KafkaConsumer<>(PROPERTIES).close();
        PROPERTIES.keySet().removeAll(List.of("auto.offset.reset", "enable.auto.commit"));
        Class.forName("org.apache.kafka.clients.consumer.KafkaShareConsumer").getConstructor(Properties.class).newInstance(PROPERTIES);
    }

    /** Sets the limit while a consumer exists. */
    static void late() {
        try (KafkaConsumer<String, String> early = new KafkaConsumer<>(PROPERTIES)) {
            System.setProperty("weir.memory", "8MiB");
            PROPERTIES.remove("client.id");
            create();
        }
    }

    static void create() {
        new KafkaConsumer<>(PROPERTIES).close();
    }

    private static <T> FutureTask<T> virtual(Callable<T> call) throws Exception {
        FutureTask<T> task = new FutureTask<>(call);
        Thread.class.getMethod("startVirtualThread", Runnable.class).invoke(null, task);
        return task;
    }

    private static int readAll(KafkaConsumer<String, String> consumer) {
        int count = 0;
        while (count < records) {
            count += consumer.poll(SHORT).count();
        }
        return count;
    }

    private static String health(KafkaConsumer<?, ?> consumer) throws ReflectiveOperationException {
        boolean isReady = ((ConsumerNetworkClient) field(HAS_DELEGATE ? field(consumer, "delegate") : consumer, "client")).hasReadyNodes(System.currentTimeMillis());
        return (metric(consumer, "connection-count") >= 1 ? "UP" : "DOWN") + "/" + (isReady ? "UP" : "DOWN");
    }

    private static double metric(KafkaConsumer<?, ?> consumer, String name) {
        return (double) consumer.metrics().entrySet().stream().filter(entry -> entry.getKey().name().equals(name)).findAny()
            .orElseThrow(() -> new AssertionError("no metric " + name)).getValue().metricValue();
    }

    private static Object field(Object owner, String name) throws ReflectiveOperationException {
        Field field = owner.getClass().getDeclaredField(name);
        field.setAccessible(true);
        return field.get(owner);
    }
}
