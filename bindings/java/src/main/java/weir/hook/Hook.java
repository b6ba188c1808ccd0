package weir.hook;

import java.lang.reflect.InvocationTargetException;
import java.util.function.Supplier;

/**
 * What the constructor of KafkaConsumer calls. A JVM may have several copies of Kafka, none of them in this class's loader, so this
 * package names no class of Kafka.
 */
public final class Hook {
    /** The class weir.consumer.Consumers that is linked with a ConsumerConfig class. */
    private static final ClassValue<Class<?>> CONSUMERS = new ClassValue<Class<?>>() {
        @Override
        protected Class<?> computeValue(Class<?> config) {
            ClassLoader kafka = config.getClassLoader();
            try {
                Relocation relocation = Relocation.of(config);
                boolean isLinked = kafka == Hook.class.getClassLoader() && relocation.isNone();
                ClassLoader loader = isLinked ? kafka : new BindingLoader(kafka, relocation);
                return loader.loadClass(BindingLoader.PACKAGE + "Consumers");
            } catch (ClassNotFoundException e) {
                throw new IllegalStateException("weir-consumer.jar is incomplete", e);
            }
        }
    };

    private Hook() {
    }

    /** Stands for {@code creator.create(config, keys, values)}. */
    public static Object create(Object creator, Object config, Object keys, Object values) throws Throwable {
        return choose(config, keys, values, () -> Creators.createStock(config, keys, values));
    }

    /** Weir's consumer, or the result of {@code stock} if that cannot be used. */
    static Object choose(Object config, Object keys, Object values, Supplier<Object> stock) throws Throwable {
        Class<?>[] types = {Object.class, Object.class, Object.class, Supplier.class};
        return call(config, "create", types, config, keys, values, stock);
    }

    /** Stands for {@code config.logUnused()} in a release before 3.4. */
    public static void checkOldRelease(Object config) throws Throwable {
        call(config, "checkOldRelease", new Class<?>[] {Object.class}, config);
    }

    private static Object call(Object config, String method, Class<?>[] types, Object... arguments) throws Throwable {
        try {
            return CONSUMERS.get(configClass(config)).getMethod(method, types).invoke(null, arguments);
        } catch (InvocationTargetException e) {
            throw e.getCause();
        }
    }

    /** ConsumerConfig, also for an instance of a subclass. */
    static Class<?> configClass(Object config) {
        Class<?> type = config.getClass();
        while (!type.getName().endsWith(".clients.consumer.ConsumerConfig")) {
            type = type.getSuperclass();
        }
        return type;
    }
}
