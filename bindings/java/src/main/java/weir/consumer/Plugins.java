package weir.consumer;

import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.clients.consumer.ConsumerInterceptor;
import org.apache.kafka.clients.consumer.internals.ConsumerInterceptors;
import org.apache.kafka.clients.consumer.internals.Deserializers;
import org.apache.kafka.common.metrics.KafkaMetricsContext;
import org.apache.kafka.common.metrics.MetricConfig;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.metrics.MetricsReporter;
import org.apache.kafka.common.metrics.Sensor;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.utils.Time;

/** Creates the application's interceptors and deserializers, and the registry of metrics. Since 4.1, plug-ins can add metrics to it. */
final class Plugins {
    static final String JMX_PREFIX = "kafka.consumer";

    private Plugins() {
    }

    static Metrics registry(ConsumerConfig config, List<MetricsReporter> reporters) {
        MetricConfig sampling = new MetricConfig().tags(Map.of("client-id", config.getString("client.id")))
            .recordLevel(Sensor.RecordingLevel.forName(config.getString("metrics.recording.level")))
            .timeWindow(config.getLong("metrics.sample.window.ms"), TimeUnit.MILLISECONDS).samples(config.getInt("metrics.num.samples"));
        KafkaMetricsContext context = new KafkaMetricsContext(JMX_PREFIX, config.originalsWithPrefix("metrics.context."));
        return new Metrics(sampling, reporters, Time.SYSTEM, context);
    }

    @SuppressWarnings("unchecked")
    static <K, V> List<ConsumerInterceptor<K, V>> interceptors(ConsumerConfig config) {
        List<?> created = config.getConfiguredInstances("interceptor.classes", ConsumerInterceptor.class, clientId(config));
        return (List<ConsumerInterceptor<K, V>>) created;
    }

    @SuppressWarnings("unchecked")
    static <K, V> ConsumerInterceptors<K, V> chain(List<ConsumerInterceptor<K, V>> list, Metrics metrics) {
        if (Releases.isAtLeast(4, 1)) {
            return new ConsumerInterceptors<>(list, metrics);
        }
        return Releases.reflect(() -> ConsumerInterceptors.class.getConstructor(List.class).newInstance(list));
    }

    /** The deserializers of keys and of values. One that is null is created from the configuration. {@code owner} must close them. */
    static List<Deserializer<?>> deserializers(ConsumerConfig config, Deserializer<?> keys, Deserializer<?> values, Metrics metrics,
            Consumer<AutoCloseable> owner) {
        if (!Releases.isAtLeast(4, 1)) {
            return List.of(deserializer(config, keys, true, owner), deserializer(config, values, false, owner));
        }
        Deserializers<?, ?> pair = new Deserializers<>(config, keys, values, metrics);
        owner.accept(pair);
        return List.of(pair.keyDeserializer(), pair.valueDeserializer());
    }

    private static Deserializer<?> deserializer(ConsumerConfig config, Deserializer<?> given, boolean isKey,
            Consumer<AutoCloseable> owner) {
        String property = isKey ? "key.deserializer" : "value.deserializer";
        config.ignore(property);
        Deserializer<?> deserializer = given == null ? config.getConfiguredInstance(property, Deserializer.class) : given;
        owner.accept(deserializer);
        if (given == null) {
            deserializer.configure(config.originals(clientId(config)), isKey);
        }
        return deserializer;
    }

    private static Map<String, Object> clientId(ConsumerConfig config) {
        return Map.of("client.id", config.getString("client.id"));
    }
}
