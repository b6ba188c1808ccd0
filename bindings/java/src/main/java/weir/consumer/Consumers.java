package weir.consumer;

import java.io.IOException;
import java.util.Map;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.serialization.Deserializer;
import weir.agent.core.Options;
import weir.hook.Jdk;
import weir.hook.SoftFallback;
import weir.jni.Native;

/** Chooses between weir's consumer and Kafka's. It must link with any release of Kafka, and on Java 8, where little else here loads. */
public final class Consumers {
    private static final String OLD_JAVA = "Java before 11 is not supported; use 11 or newer";

    private Consumers() {
    }

    /** The delegate of a KafkaConsumer. */
    public static Object create(Object config, Object keys, Object values, Supplier<Object> stock) {
        try {
            checkJava();
            Releases.check();
            checkMechanism((ConsumerConfig) config);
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
            refuseOrWarn((ConsumerConfig) config, Jdk.runsNativeConsumer() ? Releases.unsupported() : OLD_JAVA);
        } catch (KafkaException e) {
            // The constructor wraps it.
            throw (ConfigException) e.getCause();
        }
        ((ConsumerConfig) config).logUnused();
    }

    private static void checkJava() throws UnsupportedException {
        if (!Jdk.runsNativeConsumer()) {
            throw new UnsupportedException(OLD_JAVA);
        }
    }

    private static void checkMechanism(ConsumerConfig config) throws UnsupportedException {
        boolean usesSasl = config.getString("security.protocol").regionMatches(true, 0, "SASL_", 0, 5);
        if (usesSasl && "AWS_MSK_IAM".equals(config.getString("sasl.mechanism"))) {
            throw new UnsupportedException("the mechanism AWS_MSK_IAM is not supported; use OAUTHBEARER with Kafka's "
                + "OAuthBearerLoginModule, and set sasl.login.callback.handler.class and sasl.client.callback.handler.class to "
                + "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler");
        }
    }

    private static void refuseOrWarn(ConsumerConfig config, String reason) {
        if (demandsHardLimit(config)) {
            String message = "buffer.memory is set, but weir's consumer cannot be used: " + reason;
            throw new KafkaException(Settings.CONSTRUCTION_FAILED, new ConfigException(message));
        }
        boolean isSoft = SoftFallback.isOn();
        String setting = SoftFallback.setting();
        if (setting != null) {
            // The application's logging may hide a warning.
            String consumer = "the consumer " + config.getString("client.id");
            System.err.println("weir: " + setting + (isSoft ? " is a soft limit for " + consumer + ": "
                : " does not apply to " + consumer + ", so its memory is not bounded without the agent's option memory: ") + reason);
        }
        String limit = isSoft ? "for which " + setting + " is a soft limit" : "whose memory is not bounded";
        new Log(config).warn("Using Kafka's own consumer, " + limit + ": " + reason, null);
    }

    /** Whether a buffer.memory is set that is meant for this consumer. */
    static boolean demandsHardLimit(ConsumerConfig config) {
        return config.originals().get(Settings.BUFFER_MEMORY) != null && !isForProducer(config)
            || System.getProperty("weir." + Settings.BUFFER_MEMORY) != null;
    }

    /** Whether the buffer.memory in these properties is meant for a producer that shares them. */
    static boolean isForProducer(ConsumerConfig config) {
        Map<String, Object> given = config.originals();
        Object size = given.get(Settings.BUFFER_MEMORY);
        if (size == null) {
            return false;
        }
        long bytes = Options.parseSize(size.toString().trim());
        return given.containsKey("key.serializer") || given.containsKey("value.serializer")
            || bytes >= 0 && bytes < Settings.MIN_BUFFER_BYTES;
    }
}
