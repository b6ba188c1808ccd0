package weir.consumer;

import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Collectors;
import org.apache.kafka.clients.ClientUtils;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.errors.InvalidConfigurationException;
import org.apache.kafka.common.errors.InvalidGroupIdException;
import weir.agent.core.Options;

/** Translates a ConsumerConfig, with the defaults of the application's release of Kafka. */
final class Settings {
    static final String BUFFER_MEMORY = "buffer.memory";
    static final String CONSTRUCTION_FAILED = "Failed to construct kafka consumer";
    static final int MIN_BUFFER_BYTES = 1 << 20;

    private static final String MAX_POLL_BYTES = "max.poll.bytes";
    private static final int SMALL_POLL_BYTES = 4 << 20;
    private static final int POLLS_PER_HEAP = 32;
    private static final int MOST_POLL_BYTES = 1 << 30;
    /** Properties that mean the same in weir-client. */
    private static final List<String> SHARED = List.of(
        "allow.auto.create.topics", "check.crcs", "client.id", "connections.max.idle.ms", "default.api.timeout.ms", "enable.auto.commit",
        "fetch.max.wait.ms", "fetch.min.bytes", "isolation.level", "max.poll.records", "metadata.max.age.ms", "receive.buffer.bytes",
        "request.timeout.ms", "retry.backoff.max.ms", "retry.backoff.ms", "send.buffer.bytes", "socket.connection.setup.timeout.ms");
    /** The same, but Kafka reads and checks them only with a group. */
    private static final List<String> OF_GROUP = List.of(
        "auto.commit.interval.ms", "group.id", "group.instance.id", "heartbeat.interval.ms", "max.poll.interval.ms", "session.timeout.ms");
    private static final List<String> FETCH_SIZES = List.of("fetch.max.bytes", "max.partition.fetch.bytes");
    private static final String BY_DURATION = "by_duration:";

    final String clientId;
    final String groupId;
    final String securityProtocol;
    final boolean isClassic;
    final boolean leavesOnClose;
    final boolean excludesInternalTopics;
    final int maxPollRecords;
    final int maxPollBytes;
    final Duration apiTimeout;
    final Duration requestTimeout;
    final long retryBackoffMs;
    /** For weir-client. */
    final Map<String, String> properties = new TreeMap<>();

    Settings(ConsumerConfig config) {
        Map<String, ?> values = config.values();
        clientId = config.getString("client.id");
        groupId = config.getString("group.id");
        securityProtocol = config.getString("security.protocol").toUpperCase(Locale.ROOT);
        isClassic = !"consumer".equalsIgnoreCase((String) values.get("group.protocol"));
        leavesOnClose = !Boolean.FALSE.equals(values.get("internal.leave.group.on.close"));
        excludesInternalTopics = config.getBoolean("exclude.internal.topics");
        maxPollRecords = config.getInt("max.poll.records");
        maxPollBytes = pollBytes(config);
        apiTimeout = Duration.ofMillis(config.getInt("default.api.timeout.ms"));
        requestTimeout = Duration.ofMillis(config.getInt("request.timeout.ms"));
        retryBackoffMs = config.getLong("retry.backoff.ms");
        if (groupId != null && groupId.isEmpty() && (Releases.isAtLeast(4, 0) || !isClassic)) {
            throw new InvalidGroupIdException("The configured group.id should not be an empty string or whitespace.");
        }

        SHARED.forEach(name -> put(name, values.get(name)));
        if (groupId != null) {
            OF_GROUP.forEach(name -> put(name, values.get(name)));
        } else {
            // Since 3.6, ConsumerConfig applies this rule itself.
            if (config.originals().containsKey("enable.auto.commit") && config.getBoolean("enable.auto.commit")) {
                throw new InvalidConfigurationException("enable.auto.commit cannot be set to true when default group id (null) is used.");
            }
            put("enable.auto.commit", false);
        }
        put("security.protocol", securityProtocol);
        put("auto.offset.reset", offsetReset(config.getString("auto.offset.reset")));
        put("bootstrap.servers", bootstrapServers(config));
        put("group.protocol", isClassic ? "classic" : "consumer");
        put("group.remote.assignor", isClassic ? null : values.get("group.remote.assignor"));
        put("client.rack", "".equals(values.get("client.rack")) ? null : values.get("client.rack"));
        FETCH_SIZES.forEach(name -> put(name, fetchSize(config, name)));
        put(BUFFER_MEMORY, own(config, BUFFER_MEMORY));
        put("control.memory", own(config, "control.memory"));
    }

    /** A property that Kafka's consumer lacks. The system property with the prefix "weir." is its default. */
    static String own(ConsumerConfig config, String name) {
        Object value = config.originals().get(name);
        return value == null ? System.getProperty("weir." + name) : value.toString();
    }

    void put(String name, Object value) {
        if (value != null) {
            properties.put(name, text(value));
        }
    }

    private static String text(Object value) {
        if (value instanceof List) {
            return ((List<?>) value).stream().map(Settings::text).collect(Collectors.joining(","));
        }
        if (value instanceof Password) {
            return ((Password) value).value();
        }
        return value instanceof Class ? Releases.originalName(((Class<?>) value).getName()) : value.toString();
    }

    /** weir-client reads fewer forms of a duration than Java. Rounding up skips no record. */
    private static String offsetReset(String text) {
        if (!text.startsWith(BY_DURATION)) {
            return text;
        }
        return BY_DURATION + "PT" + Duration.parse(text.substring(BY_DURATION.length())).plusNanos(999_999_999).getSeconds() + "S";
    }

    /** Java allows 0, which like 1 asks for one batch. */
    private static int fetchSize(ConsumerConfig config, String name) {
        return Math.max(1, config.getInt(name));
    }

    /** The native library ends a poll after one fetch, as Kafka does. The default only protects the heap from what that expands to. */
    private static int pollBytes(ConsumerConfig config) {
        String text = own(config, MAX_POLL_BYTES);
        if (text == null) {
            long heapShare = Math.min(Runtime.getRuntime().maxMemory() / POLLS_PER_HEAP, MOST_POLL_BYTES);
            return Consumers.demandsHardLimit(config) ? SMALL_POLL_BYTES : (int) Math.max(SMALL_POLL_BYTES, heapShare);
        }
        long bytes = Options.parseSize(text.trim());
        if (bytes < 1 || bytes > MOST_POLL_BYTES) {
            throw new ConfigException(MAX_POLL_BYTES, text, "it must be a size from 1 byte to 1 GiB, such as 4MiB");
        }
        return (int) bytes;
    }

    /** Like Kafka, fails if no name resolves, unless the configuration allows time for that (KIP-909). */
    private static List<String> bootstrapServers(ConsumerConfig config) {
        List<String> servers = config.getList("bootstrap.servers");
        Number resolveTimeoutMs = (Number) config.values().get("bootstrap.resolve.timeout.ms");
        if (resolveTimeoutMs != null && resolveTimeoutMs.longValue() > 0) {
            return servers;
        }
        List<InetSocketAddress> addresses = ClientUtils.parseAndValidateAddresses(servers, config.getString("client.dns.lookup"));
        return addresses.stream().map(Settings::hostAndPort).distinct().collect(Collectors.toList());
    }

    private static String hostAndPort(InetSocketAddress address) {
        String host = address.getHostString();
        return (host.contains(":") ? "[" + host + "]" : host) + ":" + address.getPort();
    }
}
