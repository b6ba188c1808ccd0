package weir.consumer;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.util.Objects;
import java.util.stream.Stream;
import org.apache.kafka.clients.KafkaClient;
import org.apache.kafka.clients.consumer.internals.ConsumerCoordinator;
import org.apache.kafka.clients.consumer.internals.ConsumerNetworkClient;
import org.apache.kafka.common.utils.Time;

/** What frameworks read by reflection from the delegate of a KafkaConsumer. */
final class Frameworks {
    private static final String PARALLEL_CONSUMER = "io/confluent/parallelconsumer/ParallelConsumerOptions.class";

    private Frameworks() {
    }

    /** The value of the field "client", on which Camel's health check calls hasReadyNodes. It supports nothing else. */
    static ConsumerNetworkClient networkClient(Session session) {
        InvocationHandler answer = (proxy, method, arguments) -> {
            if (method.getName().equals("hasReadyNodes")) {
                return TrafficMetrics.hasReadyConnection(session);
            }
            if (method.getDeclaringClass() == Object.class) {
                return method.invoke(session, arguments);
            }
            throw new UnsupportedOperationException("weir's consumer has no KafkaClient." + method.getName());
        };
        Object client = Proxy.newProxyInstance(KafkaClient.class.getClassLoader(), new Class<?>[] {KafkaClient.class}, answer);
        return (ConsumerNetworkClient) Releases.reflect(() -> {
            // Its first parameter is a LogContext, which has moved to another package.
            Constructor<?> constructor = ConsumerNetworkClient.class.getConstructors()[0];
            Object logContext = constructor.getParameterTypes()[0].getConstructor().newInstance();
            return constructor.newInstance(logContext, client, null, Time.SYSTEM, 0L, 0, 0);
        });
    }

    /** Confluent's Parallel Consumer accepts a delegate only if its class has the name of one of Kafka's. */
    static boolean needsKafkasClassName() {
        return Releases.isAtLeast(3, 7) && hasParallelConsumer();
    }

    /** The value of the field "coordinator", or null. Before 3.7, the Parallel Consumer reads its autoCommitEnabled, and nothing else. */
    static Object coordinator(boolean autoCommitEnabled) {
        if (Releases.isAtLeast(3, 7) || !hasParallelConsumer()) {
            return null;
        }
        return Releases.reflect(() -> {
            // A constructor would register metrics, and needs all other parts of Kafka's consumer.
            Class<?> unsafe = Class.forName("sun.misc.Unsafe");
            Object allocator = accessible(unsafe, "theUnsafe").get(null);
            Object coordinator = unsafe.getMethod("allocateInstance", Class.class).invoke(allocator, ConsumerCoordinator.class);
            accessible(ConsumerCoordinator.class, "autoCommitEnabled").set(coordinator, autoCommitEnabled);
            return coordinator;
        });
    }

    private static Field accessible(Class<?> owner, String name) throws NoSuchFieldException {
        Field field = owner.getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    private static boolean hasParallelConsumer() {
        return Stream.of(Thread.currentThread().getContextClassLoader(), KafkaClient.class.getClassLoader()).filter(Objects::nonNull)
            .anyMatch(loader -> loader.getResource(PARALLEL_CONSUMER) != null);
    }

    /** A {@link RenamedConsumer}. */
    static Object withKafkasClassName(Engine<?, ?> engine) {
        return Releases.reflect(() -> Renamer.RENAMED.getConstructors()[0].newInstance(engine));
    }

    /** Defines RenamedConsumer as AsyncKafkaConsumer. No other class sees this loader, so Kafka's class of that name is unaffected. */
    private static final class Renamer extends ClassLoader {
        static final Class<?> RENAMED = new Renamer().define();

        private Renamer() {
            super("weir", Frameworks.class.getClassLoader());
        }

        private Class<?> define() {
            String name = ConsumerNetworkClient.class.getPackageName() + ".AsyncKafkaConsumer";
            try (InputStream in = RenamedConsumer.class.getResourceAsStream("RenamedConsumer.class")) {
                String file = new String(in.readAllBytes(), StandardCharsets.ISO_8859_1);
                String renamed = file.replace(constant(RenamedConsumer.class.getName()), constant(name));
                byte[] bytes = renamed.getBytes(StandardCharsets.ISO_8859_1);
                return defineClass(name, bytes, 0, bytes.length, Frameworks.class.getProtectionDomain());
            } catch (IOException e) {
                throw new IllegalStateException("weir-consumer.jar cannot be read", e);
            }
        }

        /** A class name as the constant pool has it: the tag, two bytes of length and the text (JVMS 4.4.7). */
        private static String constant(String name) {
            return new String(new char[] {1, (char) (name.length() >> 8), (char) (name.length() & 0xff)}) + name.replace('.', '/');
        }
    }
}
