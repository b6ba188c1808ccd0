package weir.suite;

import java.util.*;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.server.authorizer.Authorizer;

/** A broker's state and identity, and the controller's metadata and ACLs in place of the broker's. */
public final class MetadataViews implements Extension {
    @Override
    public void withWeir() {
        Views.define("BrokerServer.brokerState BrokerLifecycleManager.state", call -> state(call.node()));
        // A startup returns only when weir is ready.
        Views.define("BrokerLifecycleManager.initialUnfenceFuture", call -> java.util.concurrent.CompletableFuture.completedFuture(null));
        Views.define("BrokerServer.isShutdown", call -> !call.node().alive());
        Views.define("SocketServer.boundPort", call -> call.node().ports.get(((ListenerName) call.args()[0]).value().toUpperCase()));
        Views.define("*.brokerId *.localBrokerId", call -> call.node().config.nodeId());
        Views.define("*.clusterId", call -> call.node().shared.clusterId());
        Views.define("*.brokerEpoch", call -> call.node().catchUp().cluster().broker(call.node().config.nodeId()).epoch());
        Views.define("*.replicaManager *.logManager *.groupCoordinator *.transactionManager", call -> call.view(null));
        Views.define("MetadataLoader.lastAppliedOffset", call -> {
            call.node().catchUp();
            return call.node().metadataOffset();
        });
        Views.define("*.isConsumerGroupProtocolEnabled",
            call -> call.node().catchUp().features().finalizedVersions().getOrDefault("group.version", (short) 0) > 0);
        Views.define("BrokerServer.metadataCache *.metadataCache BrokerServer.tokenCache",
            call -> mirror(call.node(), call.method().getReturnType(), ofController(call)));
        Views.define("BrokerServer.credentialProvider", call -> {
            call.node().catchUp();
            return ofController(call);
        });
        Views.define("BrokerServer.authorizer *.authorizer",
            call -> ((scala.Option<?>) ofController(call)).map(authorizer -> mirror(call.node(), Authorizer.class, authorizer)));
        Views.define("BrokerServer.authorizerPlugin *.authorizerPlugin",
            call -> ((scala.Option<?>) ofController(call)).map(plugin -> Views.of(plugin.getClass(), call.node(), plugin)));
        Views.define("Plugin.get", call -> mirror(call.node(), Authorizer.class, Views.invoke(call.subject(), "get")));
    }

    private static BrokerState state(Node node) {
        // Kafka's broker stays in SHUTTING_DOWN after it has stopped.
        if (!node.alive()) return node.weir != null ? BrokerState.SHUTTING_DOWN : BrokerState.NOT_RUNNING;
        return node.ready ? BrokerState.RUNNING : BrokerState.STARTING;
    }

    private static Object ofController(Views.Call call) throws Exception {
        return Views.invoke(call.node().controller(), call.method().getName());
    }

    /** Each call returns only when weir has applied what the caller has seen. */
    private static Object mirror(Node node, Class<?> type, Object real) {
        return Views.proxy(type, (self, method, original, args) -> {
            Object seen = method.invoke(real, args);
            node.catchUp();
            return seen;
        });
    }
}
