package weir.consumer;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.KafkaException;

/** The release of kafka-clients, and the internal classes that differ between the supported ones. */
final class Releases {
    /** It is joined at run time, because the loader for a relocated Kafka changes such strings. */
    private static final String APACHE = String.join(".", "org", "apache", "kafka", "");
    private static final String ROOT = "org.apache.kafka.";
    /** Releases, newest first, each with a class that it introduced. None tells 4.3 from 4.2. */
    private static final String[][] LANDMARKS = {
        {"4.4", "clients.consumer.internals.GroupCoordinatorNode"},
        {"4.2", "clients.consumer.internals.ShareFetchConfig"},
        {"4.1", "clients.consumer.CloseOptions"},
        {"4.0", "clients.consumer.SubscriptionPattern"},
        {"3.9", "clients.consumer.internals.ClassicKafkaConsumer"},
        {"3.8", "common.errors.RecordDeserializationException$DeserializationExceptionOrigin"},
        {"3.7", "clients.consumer.internals.LegacyKafkaConsumer"},
        {"3.6", "clients.consumer.internals.ConsumerUtils"},
        {"3.5", "clients.consumer.internals.OffsetFetcher"},
        {"3.4", "common.security.oauthbearer.OAuthBearerLoginCallbackHandler"},
    };

    static final String VERSION = version();

    /** 100 times the major version plus the minor version. */
    private static final int NUMBER = number();

    private Releases() {
    }

    static boolean isAtLeast(int major, int minor) {
        return NUMBER >= 100 * major + minor;
    }

    static void check() throws UnsupportedException {
        if (!isAtLeast(3, 4) || isAtLeast(4, 5)) {
            throw new UnsupportedException(unsupported());
        }
    }

    static String unsupported() {
        return "kafka-clients " + VERSION + " is not supported; use 3.4 to 4.4";
    }

    /** The name that a class has in Apache Kafka's release, which is the one that weir-client knows. */
    static String originalName(String name) {
        return name.startsWith(ROOT) ? APACHE + name.substring(ROOT.length()) : name;
    }

    /** Calls a static method of AppInfoParser, which has moved to another package. */
    static void appInfo(String name, Object... arguments) {
        reflect(() -> {
            Class<?> parser;
            try {
                parser = Class.forName("org.apache.kafka.common.utils.internals.AppInfoParser");
            } catch (ClassNotFoundException e) {
                parser = Class.forName("org.apache.kafka.common.utils.AppInfoParser");
            }
            for (Method method : parser.getMethods()) {
                if (method.getName().equals(name) && method.getParameterCount() == arguments.length) {
                    return method.invoke(null, arguments);
                }
            }
            throw new NoSuchMethodException(name);
        });
    }

    /** Code that uses reflection. */
    interface Reflection<T> {
        T run() throws ReflectiveOperationException;
    }

    static <T> T reflect(Reflection<T> call) {
        try {
            return call.run();
        } catch (InvocationTargetException e) {
            throw e.getCause() instanceof RuntimeException ? (RuntimeException) e.getCause() : new KafkaException(e.getCause());
        } catch (ReflectiveOperationException e) {
            throw new KafkaException("kafka-clients " + VERSION + " differs from Apache Kafka's release", e);
        }
    }

    private static String version() {
        if (!ROOT.equals(APACHE)) {
            // A relocated copy has no version file of its own, and might find that of another copy.
            return inferVersion();
        }
        Properties properties = new Properties();
        try (InputStream in = ConsumerConfig.class.getResourceAsStream("/kafka/kafka-version.properties")) {
            if (in != null) {
                properties.load(in);
            }
        } catch (IOException e) {
            return "of an unreadable version (" + e + ")";
        }
        return properties.containsKey("version") ? properties.getProperty("version").trim() : inferVersion();
    }

    private static String inferVersion() {
        for (String[] landmark : LANDMARKS) {
            try {
                Class.forName(ROOT + landmark[1], false, ConsumerConfig.class.getClassLoader());
            } catch (ClassNotFoundException e) {
                continue;
            }
            return landmark == LANDMARKS[0] && hasUnknownMethods() ? "after " + landmark[0] : landmark[0] + ".x";
        }
        return "before 3.4";
    }

    /** Whether Kafka's consumer has methods that weir's lacks. */
    private static boolean hasUnknownMethods() {
        try {
            return Arrays.stream(WeirConsumer.class.getMethods()).anyMatch(method -> Modifier.isAbstract(method.getModifiers()));
        } catch (LinkageError e) {
            return true;
        }
    }

    private static int number() {
        Matcher parts = Pattern.compile("(\\d{1,2})\\.(\\d{1,2})\\.").matcher(VERSION);
        if (!parts.lookingAt()) {
            return 0;
        }
        // Confluent's build of 3.7 is 7.7.
        int offset = VERSION.endsWith("-ccs") ? 4 : 0;
        return 100 * (Integer.parseInt(parts.group(1)) - offset) + Integer.parseInt(parts.group(2));
    }
}
