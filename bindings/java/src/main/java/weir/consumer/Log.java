package weir.consumer;

import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** One consumer's log, with Kafka's prefix. Its logger is in Kafka's package, so the application's levels for Kafka apply. */
final class Log {
    private static final Logger LOGGER = LoggerFactory.getLogger("org.apache.kafka.clients.consumer.WeirConsumer");

    private final String prefix;

    Log(ConsumerConfig config) {
        prefix = "[Consumer clientId=" + config.getString("client.id") + ", groupId=" + config.getString("group.id") + "] ";
    }

    /** The most detailed level that is enabled, as the native library names it. */
    String level() {
        return LOGGER.isDebugEnabled() ? "Debug" : LOGGER.isInfoEnabled() ? "Info" : "Warn";
    }

    void write(String level, String message) {
        switch (level) {
            case "Error":
                error(message, null);
                break;
            case "Warn":
                warn(message, null);
                break;
            case "Info":
                info(message);
                break;
            default:
                LOGGER.debug(prefix + message);
        }
    }

    void info(String message) {
        LOGGER.info(prefix + message);
    }

    void warn(String message, Throwable cause) {
        LOGGER.warn(prefix + message, cause);
    }

    void error(String message, Throwable cause) {
        LOGGER.error(prefix + message, cause);
    }
}
