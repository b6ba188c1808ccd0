package weir.hook;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import weir.agent.core.Internals;

/** Not for applications. It completes a KafkaConsumer of a release before 3.7, whose constructor the {@link Forwarder} has replaced. */
public final class OldConsumers implements InvocationHandler {
    public OldConsumers() {
    }

    /** Returns the delegate of {@code consumer}. The {@code arguments} are those of its constructor. */
    @Override
    public Object invoke(Object consumer, Method unused, Object[] arguments) throws Throwable {
        Object config = arguments[0];
        Object delegate = Hook.choose(config, arguments[1], arguments[2], () -> createStock(config, arguments[1], arguments[2]));
        copyFields(delegate, consumer, config);
        return delegate;
    }

    /** Creates Kafka's own consumer, from the unchanged class file under another name. */
    private static Object createStock(Object config, Object keys, Object values) {
        try {
            Class<?> configClass = Hook.configClass(config);
            Class<?> stock = defineStock(kafkaClass(config, Relocation.CONSUMER));
            Class<?> deserializer = kafkaClass(config, "/common/serialization/Deserializer");
            Constructor<?> constructor = stock.getDeclaredConstructor(configClass, deserializer, deserializer);
            constructor.setAccessible(true);
            return MethodHandles.lookup().unreflectConstructor(constructor).invokeWithArguments(config, keys, values);
        } catch (RuntimeException | Error e) {
            throw e;
        } catch (Throwable e) {
            throw new IllegalStateException("cannot create Kafka's own consumer; run without weir-consumer.jar", e);
        }
    }

    /** Frameworks and tracing agents read the private fields of KafkaConsumer, so each gets the value of the delegate's namesake. */
    private static void copyFields(Object delegate, Object consumer, Object config) throws ReflectiveOperationException {
        for (Field target : kafkaClass(config, Relocation.CONSUMER).getDeclaredFields()) {
            for (Field source : delegate.getClass().getDeclaredFields()) {
                if (source.getName().equals(target.getName()) && !Modifier.isStatic(target.getModifiers())) {
                    source.setAccessible(true);
                    target.setAccessible(true);
                    target.set(consumer, source.get(delegate));
                }
            }
        }
    }

    private static Class<?> kafkaClass(Object config, String suffix) throws ClassNotFoundException {
        Class<?> configClass = Hook.configClass(config);
        return Class.forName((Relocation.of(configClass).kafka + suffix).replace('/', '.'), false, configClass.getClassLoader());
    }

    private static synchronized Class<?> defineStock(Class<?> consumer) throws IOException, ReflectiveOperationException {
        String stockName = Jdk.packageOf(consumer) + ".StockKafkaConsumer";
        Class<?> defined = Creators.findDefined(stockName, consumer.getClassLoader());
        if (defined != null) {
            return defined;
        }
        try (InputStream in = consumer.getResourceAsStream("KafkaConsumer.class")) {
            if (in == null) {
                throw new FileNotFoundException(consumer.getName());
            }
            String name = consumer.getName().replace('.', '/');
            byte[] renamed = new ClassFile(Jdk.readAll(in)).rename(text -> text.replace(name, stockName.replace('.', '/')));
            return Internals.define(consumer, renamed);
        }
    }
}
