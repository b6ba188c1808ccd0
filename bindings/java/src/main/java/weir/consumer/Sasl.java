package weir.consumer;

import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.LoginException;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.security.JaasContext;
import org.apache.kafka.common.security.auth.SaslExtensions;
import org.apache.kafka.common.security.authenticator.LoginManager;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerRefreshingLogin;
import org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerSaslClientCallbackHandler;

/** Translates the SASL properties, and runs Kafka's login for OAUTHBEARER so that the application's callback handler is used. */
final class Sasl implements AutoCloseable {
    private static final long RELAY_INTERVAL_MS = 1000;

    private final Map<String, Object> values = new HashMap<>();
    private final boolean usesTokens;
    /** The application's sasl.client.callback.handler.class, or null if the tokens are those of the login. */
    private Class<?> handlerClass;
    private ClientCallbacks callbacks;
    private LoginManager login;
    private Thread relay;
    private OAuthBearerToken sent;

    Sasl(ConsumerConfig config, Settings settings) throws UnsupportedException {
        values.putAll(config.originals());
        values.putAll(config.values());
        boolean usesSasl = settings.securityProtocol.startsWith("SASL_");
        if (usesSasl) {
            // Kafka reads it from the copy, and would log it as unused.
            config.ignore("sasl.jaas.config");
        }
        usesTokens = usesSasl && "OAUTHBEARER".equals(config.getString("sasl.mechanism"));
        if (usesTokens) {
            Object handler = values.get("sasl.client.callback.handler.class");
            handlerClass = handler == OAuthBearerSaslClientCallbackHandler.class ? null : (Class<?>) handler;
            if (handlerClass != null && handler != values.get("sasl.login.callback.handler.class")) {
                throw new UnsupportedException("sasl.client.callback.handler.class is " + handler + ", which weir cannot run");
            }
        } else if (usesSasl) {
            for (String name : List.of("mechanism", "kerberos.service.name", "client.callback.handler.class", "login.class",
                "login.callback.handler.class")) {
                settings.put("sasl." + name, values.get("sasl." + name));
            }
            settings.put("sasl.jaas.config", jaas());
            checkKerberos();
        }
    }

    boolean usesTokens() {
        return usesTokens;
    }

    /** Kafka's thread refreshes the token. Another passes tokens on, because heartbeats need them while the application is busy. */
    void logIn(Session session, String clientId) throws LoginException {
        JaasContext context = JaasContext.loadClientContext(values);
        if (handlerClass != null) {
            callbacks = new ClientCallbacks(handlerClass);
            callbacks.configure(values, context);
        }
        login = LoginManager.acquireLoginManager(context, "OAUTHBEARER", OAuthBearerRefreshingLogin.class, values);
        if (callbacks == null) {
            sendToken(session);
        } else {
            session.call("ask_for_each_login");
        }
        relay = new Thread(() -> {
            try {
                while (!Thread.interrupted()) {
                    if (callbacks == null) {
                        Thread.sleep(RELAY_INTERVAL_MS);
                        sendNewToken(session);
                    } else {
                        callbacks.serve(session, login.subject());
                    }
                }
            } catch (InterruptedException | IllegalStateException closed) {
                return;
            }
        }, "weir-token-" + clientId);
        relay.setDaemon(true);
        relay.start();
    }

    synchronized void sendToken(Session session) {
        sent = newestToken();
        if (sent == null) {
            session.call(new Output("no_token").string("the login module has no token"));
            return;
        }
        Map<String, String> extensions = new HashMap<>();
        login.subject().getPublicCredentials(SaslExtensions.class).forEach(found -> extensions.putAll(found.map()));
        long lifetimeMs = Math.max(1000, sent.lifetimeMs() - System.currentTimeMillis());
        session.call(writeToken(new Output("token"), sent, extensions).int64(lifetimeMs));
    }

    static Output writeToken(Output out, OAuthBearerToken token, Map<String, String> extensions) {
        out.string(token.value());
        return out.list(extensions.entrySet(), extension -> out.string(extension.getKey()).string(extension.getValue()));
    }

    @Override
    public void close() {
        if (relay != null) {
            relay.interrupt();
        }
        if (login != null) {
            login.release();
        }
        if (callbacks != null) {
            callbacks.close();
        }
    }

    private synchronized void sendNewToken(Session session) {
        if (newestToken() != sent) {
            sendToken(session);
        }
    }

    private OAuthBearerToken newestToken() {
        return login.subject().getPrivateCredentials(OAuthBearerToken.class).stream()
            .max(Comparator.comparingLong(OAuthBearerToken::lifetimeMs)).orElse(null);
    }

    private void checkKerberos() throws UnsupportedException {
        String file = System.getProperty("java.security.krb5.conf");
        if ("GSSAPI".equals(values.get("sasl.mechanism")) && file != null && !file.equals("/etc/krb5.conf")
                && !file.equals(System.getenv("KRB5_CONFIG"))) {
            throw new UnsupportedException("MIT Kerberos does not read java.security.krb5.conf; set KRB5_CONFIG=" + file);
        }
    }

    /** The login module that Kafka finds and allows, in sasl.jaas.config or in the JVM's JAAS configuration. */
    private String jaas() throws UnsupportedException {
        JaasContext context = JaasContext.loadClientContext(values);
        if (context.configurationEntries().size() != 1) {
            throw new UnsupportedException("the JAAS section " + context.name() + " must have exactly one login module");
        }
        AppConfigurationEntry entry = context.configurationEntries().get(0);
        StringBuilder text = new StringBuilder(Releases.originalName(entry.getLoginModuleName())).append(" required");
        entry.getOptions().forEach((name, value) -> text.append(' ').append(quote(name)).append('=').append(quote(String.valueOf(value))));
        return text.append(';').toString();
    }

    private static String quote(String text) {
        return '"' + text.replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n").replace("\r", "\\r") + '"';
    }
}
