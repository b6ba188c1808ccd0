package weir.suite;

import java.util.List;
import java.util.stream.Stream;
import javassist.CtMethod;

/** Limits Kafka's harnesses to released versions and separate controllers, and replaces their brokers. */
public final class Harnesses implements Extension {
    private static final String BROKER = "kafka.server.BrokerServer", TEST_KIT = "org.apache.kafka.common.test.";
    private static final String METADATA_VERSION = "org.apache.kafka.server.common.MetadataVersion";
    /** The accessors of a broker that return views, in addition to those that an extension defines. */
    private static final List<String> PARTS = List.of("socketServer", "dataPlaneRequestProcessor", "replicaManager", "logManager",
        "groupCoordinator", "groupConfigManager", "transactionCoordinator", "lifecycleManager", "shareCoordinator", "quotaManagers", "raftManager",
        "brokerTopicStats", "logDirFailureChannel", "remoteLogManagerOpt", "metrics", "kafkaScheduler", "forwardingManager",
        "dataPlaneRequestHandlerPool", "brokerMetadataPublisher", "clientToControllerChannelManager", "sharePartitionManager");

    @Override
    public void always() {
        Agent.replace(METADATA_VERSION, "latestTesting", "return latestProduction();");
        Agent.edit("org.apache.kafka.common.message.ApiMessageType", type -> type.getDeclaredMethod("highestSupportedVersion").insertBefore("$1 = false;"));
        Agent.edit(TEST_KIT + "api.ClusterConfig",
            type -> type.getDeclaredMethod("metadataVersion").insertAfter("if (!$_.isProduction()) $_ = " + METADATA_VERSION + ".latestProduction();"));
        Agent.replace(TEST_KIT + "api.ClusterConfig", "clusterTypes", "return java.util.Collections.singleton(" + TEST_KIT + "api.Type.KRAFT);");
        Agent.edit(TEST_KIT + "junit.ClusterTestExtensions",
            type -> type.getDeclaredMethod("provideTestTemplateInvocationContexts").insertAfter("$_ = Harnesses.withoutCombined($_);"));
        Agent.edit(TEST_KIT + "TestKitNodes$Builder", type -> type.getDeclaredMethod("setCombined").insertBefore("$1 = false;"));
        // A test for combined nodes leaves a separate controller with the default mechanism, which it has not enabled.
        Agent.edit(TEST_KIT + "KafkaClusterTestKit$Builder", type -> type.getDeclaredMethod("setConfigProp").insertBefore("""
            if ($1.equals("sasl.enabled.mechanisms") && $2.toString().contains("PLAIN"))
                configProps.putIfAbsent("sasl.mechanism.inter.broker.protocol", "PLAIN");"""));
        // `Main` replaces a JVM with leaked threads instead.
        Agent.disable("kafka.server.QuorumTestHarness$", "verifyNoUnexpectedThreads");
        // These cost CPU time in every test.
        Agent.disable("org.apache.kafka.common.metrics.JmxReporter", "init", "metricChange", "metricRemoval");
        Agent.disable("com.yammer.metrics.reporting.JmxReporter", "onMetricAdded", "onMetricRemoved");
        Agent.disable("org.apache.kafka.common.config.AbstractConfig", "logAll");
    }

    @Override
    public void withWeir() {
        Main.CLEANUPS.add(Node::forgetAll);
        Agent.edit("kafka.server.ControllerServer", type -> type.getDeclaredMethod("startup").insertAfter("Node.addController(this);"));
        // A stopped controller keeps its metadata for the views.
        Agent.replace("kafka.server.ControllerServer", "metadataCache_$eq", "if ($1 != null) this.metadataCache = $1;");
        Agent.replace(BROKER, "startup", "Node.of(this).start();");
        Agent.replace(BROKER, "shutdown", "Node.of(this).stop();");
        Agent.edit(BROKER, type -> {
            for (CtMethod method : type.getDeclaredMethods())
                if (PARTS.contains(method.getName()) || Views.isDefined("BrokerServer." + method.getName()))
                    method.setBody("return ($r) Views.ofBroker(Node.of(this), \"" + method.getName() + "\");");
        });
    }

    /** Drops the variants for combined nodes, unless a test has no others. */
    public static Stream<?> withoutCombined(Stream<org.junit.jupiter.api.extension.TestTemplateInvocationContext> variants) {
        var all = variants.toList();
        var separate = all.stream().filter(variant -> !variant.getDisplayName(0).contains("Raft-Combined")).toList();
        return (separate.isEmpty() ? all : separate).stream();
    }
}
