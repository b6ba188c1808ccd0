package weir.consumer;

import java.util.function.LongSupplier;
import javax.management.JMException;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.metrics.Measurable;
import org.apache.kafka.common.metrics.Metrics;
import weir.agent.MemoryProbe;
import weir.agent.core.Options;
import weir.jni.Memory;

/** Decides which memory limits apply to a consumer, and shows that of the process in its metrics and its log. */
final class ProcessMemory {
    private ProcessMemory() {
    }

    /** Applies the agent's option memory or else -Dweir.memory, and sets how much the consumer may buffer and prefetch. */
    static void configure(ConsumerConfig config, Settings settings, Log log) {
        long optionBytes = MemoryProbe.limitBytes;
        String size = optionBytes > 0 ? Long.toString(optionBytes) : System.getProperty(MemoryProbe.NATIVE_LIMIT);
        if (!Memory.PROCESS.apply(size)) {
            throw new ConfigException(MemoryProbe.NATIVE_LIMIT, size, "it must be a size of at least 2 MiB, such as 32MiB");
        }
        try {
            Memory.PROCESS.register();
        } catch (JMException | SecurityException e) {
            log.warn("Cannot register the MBean of the memory limit", e);
        }
        Object own = config.originals().get(Settings.BUFFER_MEMORY);
        long ownBytes = own == null ? -1 : Options.parseSize(own.toString().trim());
        if (ownBytes >= 0 && ownBytes < Settings.MIN_BUFFER_BYTES) {
            log.warn("Ignoring buffer.memory=" + own + " as a producer's property, because a consumer needs at least 1 MiB", null);
            settings.properties.remove(Settings.BUFFER_MEMORY);
            settings.put(Settings.BUFFER_MEMORY, System.getProperty("weir." + Settings.BUFFER_MEMORY));
        }
        // In properties that a producer shares, buffer.memory is no request to prefetch more than Kafka's consumer does.
        boolean isShared = ownBytes >= Settings.MIN_BUFFER_BYTES && Consumers.isForProducer(config);
        if (isShared || !settings.properties.containsKey(Settings.BUFFER_MEMORY)) {
            settings.put("prefetch.bytes", config.getInt("fetch.max.bytes"));
        }
    }

    static void addMetrics(Metrics registry) {
        gauge(registry, "process-memory-limit", "The limit of all consumers in bytes, or 0.", Memory.PROCESS::getLimitBytes);
        gauge(registry, "process-memory-used", "The bytes of that limit that all consumers use.", Memory.PROCESS::getUsedBytes);
    }

    /** The end of the consumer's first log line. */
    static String describe() {
        long bytes = Memory.PROCESS.getLimitBytes();
        return bytes == 0 ? "" : ", within " + (MemoryProbe.limitBytes > 0 ? "memory=" : "weir.memory=") + bytes + " for all consumers";
    }

    private static void gauge(Metrics registry, String name, String description, LongSupplier read) {
        registry.addMetric(registry.metricName(name, "consumer-metrics", description), (Measurable) (config, now) -> read.getAsLong());
    }
}
