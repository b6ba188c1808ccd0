package weir.suite;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.Callable;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.SaslAuthenticateRequest;
import org.apache.kafka.common.requests.SaslHandshakeRequest;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.security.auth.KafkaPrincipalBuilder;
import org.apache.kafka.common.security.auth.PlaintextAuthenticationContext;

/** Stands in for a principal builder on plaintext listeners: asks it for each connection's user, and logs in to weir under that name. */
public final class Relay implements Extension {
    private static final String BUILDER = "principal.builder.class", PROTOCOLS = "listener.security.protocol.map";
    /** The listener on which brokers reach each other without a relay. */
    private static final String PEERS = "PEERS";
    private static final int BACKLOG = 200, TOKEN_SECONDS = 3600;
    private static final short VERSION = 1;

    @Override
    public void withWeir() {
        Node.beforeStart(Relay::install);
    }

    private static void install(Node node, Properties properties) throws Exception {
        boolean hasBuilder = properties.stringPropertyNames().stream().anyMatch(name -> name.endsWith(BUILDER));
        if (!hasBuilder || properties.getProperty(PROTOCOLS, "").matches(".*:(SSL|SASL).*")) return;
        Properties original = (Properties) properties.clone();
        // A login cannot give another type of principal, so weir is left to refuse such a builder.
        for (String listener : node.ports.keySet())
            if (!principal(original, listener).getPrincipalType().equals(KafkaPrincipal.USER_TYPE)) return;

        String peers = PEERS + "://localhost:" + WeirProcess.freePort();
        List<String> listeners = new ArrayList<>(List.of(peers));
        List<String> protocols = new ArrayList<>(List.of("CONTROLLER:PLAINTEXT", PEERS + ":SASL_PLAINTEXT"));
        String module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=\"%s\";"
            .formatted(principal(original, node.config.interBrokerListenerName().value()).getName());
        properties.put(prefix(PEERS) + "oauthbearer.sasl.jaas.config", module);
        for (String listener : node.ports.keySet()) {
            listeners.add(listener + "://localhost:" + listen(node, original, listener));
            protocols.add(listener + ":SASL_PLAINTEXT");
            properties.put(prefix(listener) + "oauthbearer.sasl.jaas.config", module);
        }
        properties.keySet().removeIf(name -> name.toString().endsWith(BUILDER) || name.equals("security.inter.broker.protocol"));
        properties.put("advertised.listeners", original.get("listeners") + "," + peers);
        properties.put("listeners", Node.text(listeners));
        properties.put(PROTOCOLS, Node.text(protocols));
        properties.put("inter.broker.listener.name", PEERS);
        properties.put("sasl.enabled.mechanisms", "OAUTHBEARER");
        properties.put("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER");
    }

    private static String prefix(String listener) {
        return "listener.name." + listener.toLowerCase() + ".";
    }

    private static KafkaPrincipal principal(Properties properties, String listener) throws ReflectiveOperationException {
        String name = properties.getProperty(prefix(listener) + BUILDER, properties.getProperty(BUILDER));
        if (name == null) return KafkaPrincipal.ANONYMOUS;
        var builder = (KafkaPrincipalBuilder) Class.forName(name).getConstructor().newInstance();
        return builder.build(new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), listener));
    }

    /** Takes the listener's port, and returns the port that weir gets instead. */
    private static int listen(Node node, Properties properties, String listener) throws IOException {
        int weirPort = WeirProcess.freePort();
        ServerSocket server = new ServerSocket(node.ports.get(listener), BACKLOG, InetAddress.getLoopbackAddress());
        node.resources.add(server);
        spawn(() -> {
            while (true) {
                Socket client = server.accept();
                spawn(() -> relay(client, weirPort, principal(properties, listener).getName()));
            }
        });
        return weirPort;
    }

    private static long relay(Socket client, int weirPort, String user) throws IOException {
        try (client; Socket weir = new Socket("localhost", weirPort)) {
            client.setTcpNoDelay(true);
            weir.setTcpNoDelay(true);
            logIn(weir, user);
            spawn(() -> {
                try (weir) {
                    return client.getInputStream().transferTo(weir.getOutputStream());
                }
            });
            return weir.getInputStream().transferTo(client.getOutputStream());
        }
    }

    private static void logIn(Socket weir, String user) throws IOException {
        String claims = "{\"sub\":\"%s\",\"exp\":%d}".formatted(user, System.currentTimeMillis() / 1000 + TOKEN_SECONDS);
        String message = "n,,\1auth=Bearer %s.%s.\1\1".formatted(base64("{\"alg\":\"none\"}"), base64(claims));
        exchange(weir, new SaslHandshakeRequest(new SaslHandshakeRequestData().setMechanism("OAUTHBEARER"), VERSION));
        exchange(weir, new SaslAuthenticateRequest(new SaslAuthenticateRequestData().setAuthBytes(message.getBytes()), VERSION));
    }

    private static String base64(String text) {
        return Base64.getUrlEncoder().withoutPadding().encodeToString(text.getBytes());
    }

    private static void exchange(Socket weir, AbstractRequest request) throws IOException {
        ByteBuffer body = request.serializeWithHeader(new RequestHeader(request.apiKey(), request.version(), "relay", 0));
        weir.getOutputStream().write(ByteBuffer.allocate(Integer.BYTES + body.remaining()).putInt(body.remaining()).put(body).array());
        var response = new DataInputStream(weir.getInputStream());
        response.skipNBytes(response.readInt());
    }

    private static void spawn(Callable<?> work) {
        Thread thread = new Thread(() -> {
            try {
                work.call();
            } catch (IOException closed) {
                // A closed socket ends each of these threads.
            } catch (Exception error) {
                Outcome.current.fail(error);
            }
        }, "relay");
        thread.setDaemon(true);
        thread.start();
    }
}
