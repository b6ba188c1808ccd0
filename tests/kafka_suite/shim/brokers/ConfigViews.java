package weir.suite;

import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import kafka.server.BrokerServer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/** The configs of brokers, topics and groups, as the controller stores them. */
public final class ConfigViews implements Extension {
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
        Views.define("*.groupConfig", call -> {
            Properties group = stored(call.node(), ConfigResource.Type.GROUP, (String) call.args()[0]);
            call.node().catchUp();
            return group.isEmpty() ? null : new GroupConfig(group);
        });
        // The harnesses create the internal topics with these.
        Views.define("*.groupMetadataTopicConfigs *.transactionTopicConfigs *.transactionStateTopicConfigs", call -> {
            Properties configs = new Properties();
            configs.put("cleanup.policy", "compact");
            return configs;
        });
    }

    private static Properties stored(Node node, ConfigResource.Type type, String name) throws InterruptedException {
        return node.controller().metadataCache().config(new ConfigResource(type, name));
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
