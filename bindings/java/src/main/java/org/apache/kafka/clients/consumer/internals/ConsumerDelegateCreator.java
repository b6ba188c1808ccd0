package org.apache.kafka.clients.consumer.internals;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.serialization.Deserializer;

/**
 * Takes the place of Kafka's class of this name, from which every KafkaConsumer gets its implementation.
 *
 * <p>The agent also defines it in class loaders that cannot see the rest of this jar, so it finds the hook by name. And a KafkaConsumer
 * in a child loader may instantiate it where Kafka's classes are missing, so its verification must not need any of them.
 */
public class ConsumerDelegateCreator {
    private static final String HOOK = "weir.hook.Hook";

    public ConsumerDelegateCreator() {
    }

    @SuppressWarnings("unchecked")
    public <K, V> ConsumerDelegate<K, V> create(ConsumerConfig config, Deserializer<K> keys, Deserializer<V> values) {
        try {
            MethodHandle create = MethodHandles.publicLookup().findStatic(hook(), "create", MethodType.genericMethodType(4));
            return (ConsumerDelegate<K, V>) create.invokeWithArguments(this, config, keys, values);
        } catch (RuntimeException | Error e) {
            throw e;
        } catch (Throwable e) {
            throw new IllegalStateException("cannot call " + HOOK, e);
        }
    }

    private static Class<?> hook() throws ClassNotFoundException {
        try {
            return Class.forName(HOOK);
        } catch (ClassNotFoundException e) {
            return Class.forName(HOOK, true, ClassLoader.getSystemClassLoader());
        }
    }
}
