package weir.suite;

import java.util.*;
import javassist.CannotCompileException;
import javassist.expr.ExprEditor;
import javassist.expr.MethodCall;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTopicsOptions;

/** Replaces the brokers of Streams' harness with one standalone server, which gets the properties of the first broker. */
public final class StreamsCluster implements Extension {
    private static final String PACKAGE = "org.apache.kafka.streams.integration.utils.";
    private static final String CLUSTER = PACKAGE + "EmbeddedKafkaCluster", BROKER = PACKAGE + "KafkaEmbedded";
    private static WeirProcess weir;
    public static String address;

    @Override
    public void withWeir() {
        Agent.edit(BROKER, type -> type.instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getMethodName().equals("createServer")) call.replace("StreamsCluster.start(effectiveConfig); $_ = null;");
                else if (call.getMethodName().equals("awaitShutdown")) call.replace("{}");
            }
        }));
        Agent.replace(BROKER, "brokerList", "return StreamsCluster.address;");
        Agent.replace(BROKER, "stopAsync", "StreamsCluster.stop();");
        // A standalone server has one replica of each partition, and knows a topic when it responds to CreateTopics.
        Agent.edit(BROKER, type -> type.getMethod("createTopic", "(Ljava/lang/String;IILjava/util/Map;)V").insertBefore("$3 = 1;"));
        Agent.disable(PACKAGE + "IntegrationTestUtils", "waitForTopicPartitions");
        Agent.replace(CLUSTER, "getAllTopicsInCluster", "return StreamsCluster.topics();");
    }

    public static void start(Properties ofBroker) throws Exception {
        if (!ofBroker.get("broker.id").equals(0)) return;
        Properties properties = new Properties();
        ofBroker.forEach((name, value) -> {
            if (!name.toString().startsWith("zookeeper.")) properties.put(name, value.toString());
        });
        int port = WeirProcess.freePort();
        Evidence.PORTS.add(port);
        address = "localhost:" + port;
        properties.put("listeners", "PLAINTEXT://" + address);
        weir = new WeirProcess(0, properties, Map.of());
        weir.awaitReady();
    }

    public static void stop() throws InterruptedException {
        weir.stop();
    }

    public static Set<String> topics() throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
            return new HashSet<>(admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get());
        }
    }
}
