package weir.suite;

import java.io.*;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import kafka.server.BrokerServer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.DescribeConfigsRequestData;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.requests.DescribeConfigsResponse.ConfigSource;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/** The configs of brokers, topics and groups, as the controller stores them or as weir describes them. */
public final class ConfigViews implements Extension {
    /** The tests whose subject is these views. Others have no open listener, or would notice the requests. */
    private static final String ASKING_WEIR = ".*\\.(DynamicConfigChangeTest#|PlaintextAdminIntegrationTest#test\\w*Config).*";
    /** The cluster's default configs and the broker's own, as last applied to its KafkaConfig. */
    private static final Map<WeirProcess, List<Properties>> APPLIED = new ConcurrentHashMap<>();

    @Override
    public void withWeir() {
        Main.CLEANUPS.add(APPLIED::clear);
        Agent.edit("kafka.server.BrokerServer", type -> type.getDeclaredMethod("config").insertAfter("ConfigViews.refresh(this);"));
        Views.define("*.config", call -> call.node().config);
        Views.define("UnifiedLog.config", call -> {
            Properties topic = stored(call.node(), ConfigResource.Type.TOPIC, LogViews.replica(call).partition().topic());
            refresh(call.node());
            call.node().catchUp();
            return LogConfig.fromProps(call.node().config.extractLogConfigMap(), topic);
        });
        Views.define("LogManager.currentDefaultConfig", call -> {
            refresh(call.node());
            return new LogConfig(call.node().config.extractLogConfigMap());
        });
        Views.define("LogManager.initialDefaultConfig", call -> new LogConfig(call.node().config.extractLogConfigMap()));
        Views.define("LogManager.producerStateManagerConfig", call -> call.view(null));
        Views.define("ProducerStateManagerConfig.producerIdExpirationMs", call -> {
            refresh(call.node());
            return call.node().config.getInt("producer.id.expiration.ms");
        });
        Views.define("*.groupConfig", call -> {
            Properties group = stored(call.node(), ConfigResource.Type.GROUP, (String) call.args()[0]);
            call.node().catchUp();
            return group.isEmpty() ? null : new GroupConfig(group);
        });
        // The harnesses create the internal topics with these.
        Views.define("*.groupMetadataTopicConfigs *.transactionTopicConfigs *.transactionStateTopicConfigs", call -> {
            Properties configs = new Properties();
            configs.put("cleanup.policy", "compact");
            configs.put("compression.type", call.method().getName().startsWith("group") ? "producer" : "uncompressed");
            return configs;
        });
    }

    static Properties stored(Node node, ConfigResource.Type type, String name) throws InterruptedException {
        if (!node.ready || !Outcome.current.name.matches(ASKING_WEIR)) return node.controller().metadataCache().config(new ConfigResource(type, name));
        node.catchUp();
        ConfigSource own = switch (type) {
            case TOPIC -> ConfigSource.TOPIC_CONFIG;
            case GROUP -> ConfigSource.GROUP_CONFIG;
            default -> name.isEmpty() ? ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG : ConfigSource.DYNAMIC_BROKER_CONFIG;
        };
        Properties configs = new Properties();
        for (var config : describe(node, type, name).data().results().get(0).configs())
            if (config.configSource() == own.id() && config.value() != null) configs.put(config.name(), config.value());
        return configs;
    }

    private static DescribeConfigsResponse describe(Node node, ConfigResource.Type type, String name) {
        var resource = new DescribeConfigsRequestData.DescribeConfigsResource().setResourceType(type.id()).setResourceName(name);
        var request = new DescribeConfigsRequest.Builder(new DescribeConfigsRequestData().setResources(List.of(resource))).build();
        var header = new RequestHeader(request.apiKey(), request.version(), "shim", 0);
        try (Socket socket = new Socket("localhost", node.ports.get("PLAINTEXT"))) {
            byte[] frame = Utils.toArray(request.serializeWithHeader(header));
            socket.getOutputStream().write(ByteBuffer.allocate(Integer.BYTES + frame.length).putInt(frame.length).put(frame).array());
            var input = new DataInputStream(socket.getInputStream());
            return (DescribeConfigsResponse) AbstractResponse.parseResponse(ByteBuffer.wrap(input.readNBytes(input.readInt())), header);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    public static void refresh(BrokerServer broker) throws InterruptedException {
        Node node = Node.ALL.get(broker);
        if (node != null) refresh(node);
    }

    private static void refresh(Node node) throws InterruptedException {
        if (!node.ready) return;
        Properties defaults = stored(node, ConfigResource.Type.BROKER, ""), own = stored(node, ConfigResource.Type.BROKER, "" + node.config.nodeId());
        if (List.of(defaults, own).equals(APPLIED.getOrDefault(node.weir, List.of(new Properties(), new Properties())))) return;
        node.catchUp();
        APPLIED.put(node.weir, List.of(defaults, own));
        node.config.dynamicConfig().updateDefaultConfig(defaults, false);
        node.config.dynamicConfig().updateBrokerConfig(node.config.nodeId(), own, false);
    }
}
