package weir.suite;

import java.util.Map;
import kafka.server.BrokerServer;

/** The counts of connections and logins, from weir's metrics. */
public final class ConnectionViews implements Extension {
    @Override
    public void withWeir() {
        // All connections of a test come from one address.
        Views.define("SocketServer.connectionCount", call -> (int) call.node().weir.metric("kafka_server_socketservermetrics_connection_count", Map.of()));
        Agent.edit("kafka.utils.TestUtils$", type -> type.getMethod("totalMetricValue", "(Lkafka/server/KafkaBroker;Ljava/lang/String;)J")
            .insertBefore("if ($2.matches(\".*authentication.*|expired-connections.*\")) return ConnectionViews.logins($1, $2);"));
    }

    /** A broker without SASL has no logins, and no such metrics. */
    public static long logins(Object broker, String name) {
        Node node = Node.of((BrokerServer) broker);
        if (!node.config.listeners().exists(listener -> listener.securityProtocol().name.startsWith("SASL"))) return 0;
        return (long) node.weir.metric("kafka_server_socket_server_metrics_" + name.replace('-', '_'), Map.of());
    }
}
