package weir.consumer;

import java.io.IOException;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.serialization.Deserializer;
import weir.jni.Native;

/** Chooses between weir's consumer and Kafka's. It must link with any release of Kafka. */
public final class Consumers {
    private Consumers() {
    }

    /** The delegate of a KafkaConsumer. */
    public static Object create(Object config, Object keys, Object values, Supplier<Object> stock) {
        try {
            Releases.check();
            Native.load();
            return WeirConsumer.create((ConsumerConfig) config, (Deserializer<?>) keys, (Deserializer<?>) values);
        } catch (UnsupportedException e) {
            refuseOrWarn((ConsumerConfig) config, e.getMessage());
        } catch (IOException e) {
            refuseOrWarn((ConsumerConfig) config, "cannot load the native library: " + e);
        }
        return stock.get();
    }

    /** For a release whose consumer cannot be replaced. */
    public static void checkOldRelease(Object config) {
        try {
            refuseOrWarn((ConsumerConfig) config, Releases.unsupported());
        } catch (KafkaException e) {
            // The constructor wraps it.
            throw (ConfigException) e.getCause();
        }
        ((ConsumerConfig) config).logUnused();
    }

    private static void refuseOrWarn(ConsumerConfig config, String reason) {
        String byDefault = System.getProperty("weir." + Settings.BUFFER_MEMORY);
        if ((Settings.isForProducer(config) ? byDefault : Settings.own(config, Settings.BUFFER_MEMORY)) != null) {
            String message = "buffer.memory is set, but weir's consumer cannot be used: " + reason;
            throw new KafkaException(Settings.CONSTRUCTION_FAILED, new ConfigException(message));
        }
        if (System.getProperty("weir.memory") != null) {
            // The application's logging may hide a warning.
            System.err.println("weir: -Dweir.memory does not apply to the consumer " + config.getString("client.id")
                + ", so its memory is not bounded: " + reason);
        }
        new Log(config).warn("Using Kafka's own consumer, whose memory is not bounded: " + reason, null);
    }
}
