package weir.consumer;

import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.X509Certificate;
import java.util.Base64;
import java.util.Comparator;
import java.util.HashMap;
import java.util.Map;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import javax.security.auth.Subject;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.LoginException;
import org.apache.kafka.clients.consumer.ConsumerConfig;
import org.apache.kafka.common.security.JaasContext;
import org.apache.kafka.common.security.auth.SaslExtensions;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.security.authenticator.LoginManager;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerRefreshingLogin;
import org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerSaslClientCallbackHandler;

/** Translates the TLS and SASL properties, and runs Kafka's login for OAUTHBEARER so that the application's callback handler is used. */
final class Security implements AutoCloseable {
    private final Map<String, Object> values = new HashMap<>();
    private final boolean usesTokens;
    private LoginManager login;

    Security(ConsumerConfig config, Settings settings) throws UnsupportedException, GeneralSecurityException {
        values.putAll(config.originals());
        values.putAll(config.values());
        SecurityProtocol protocol = SecurityProtocol.forName(config.getString("security.protocol"));
        boolean usesSasl = protocol.name.startsWith("SASL_");
        usesTokens = usesSasl && "OAUTHBEARER".equals(config.getString("sasl.mechanism"));
        settings.put("security.protocol", protocol.name);
        if (protocol.name.endsWith("SSL")) {
            copy(config, settings, "ssl.");
            settings.put("security.providers", values.get("security.providers"));
            if (values.get("ssl.truststore.location") == null && values.get("ssl.truststore.certificates") == null) {
                settings.properties.remove("ssl.truststore.password");
                settings.put("ssl.truststore.type", "PEM");
                settings.put("ssl.truststore.certificates", trustedByJvm());
            }
        }
        if (usesTokens) {
            Object handler = values.get("sasl.client.callback.handler.class");
            if (handler != null && handler != OAuthBearerSaslClientCallbackHandler.class
                    && handler != values.get("sasl.login.callback.handler.class")) {
                throw new UnsupportedException("sasl.client.callback.handler.class is " + handler + ", which weir cannot run");
            }
        } else if (usesSasl) {
            for (String name : new String[] {"mechanism", "kerberos.service.name", "client.callback.handler.class", "login.class",
                "login.callback.handler.class"}) {
                settings.put("sasl." + name, values.get("sasl." + name));
            }
            Object jaas = values.get("sasl.jaas.config");
            settings.put("sasl.jaas.config", jaas == null ? jaasOfJvm() : jaas);
            checkKerberos();
        }
    }

    boolean usesTokens() {
        return usesTokens;
    }

    void logIn() throws LoginException {
        JaasContext context = JaasContext.loadClientContext(values);
        login = LoginManager.acquireLoginManager(context, "OAUTHBEARER", OAuthBearerRefreshingLogin.class, values);
    }

    /** The request that hands over the newest token. Kafka's own thread refreshes it. */
    Output token() {
        Subject subject = login.subject();
        OAuthBearerToken token = subject.getPrivateCredentials(OAuthBearerToken.class).stream()
            .max(Comparator.comparingLong(OAuthBearerToken::lifetimeMs)).orElse(null);
        if (token == null) {
            return new Output("no_token").string("the login module has no token");
        }
        Map<String, String> extensions = new HashMap<>();
        subject.getPublicCredentials(SaslExtensions.class).forEach(found -> extensions.putAll(found.map()));
        Output out = new Output("token").string(token.value()).int64(Math.max(1000, token.lifetimeMs() - System.currentTimeMillis()));
        return out.list(extensions.entrySet(), extension -> out.string(extension.getKey()).string(extension.getValue()));
    }

    @Override
    public void close() {
        if (login != null) {
            login.release();
        }
    }

    /** Only what the application has set: weir-client has Kafka's defaults for these. */
    private void copy(ConsumerConfig config, Settings settings, String prefix) {
        Map<String, ?> known = config.values();
        for (String name : config.originals().keySet()) {
            if (name.startsWith(prefix)) {
                settings.put(name, known.get(name));
            }
        }
    }

    private void checkKerberos() throws UnsupportedException {
        String file = System.getProperty("java.security.krb5.conf");
        if ("GSSAPI".equals(values.get("sasl.mechanism")) && file != null && !file.equals("/etc/krb5.conf")
                && !file.equals(System.getenv("KRB5_CONFIG"))) {
            throw new UnsupportedException("MIT Kerberos does not read java.security.krb5.conf; set KRB5_CONFIG=" + file);
        }
    }

    /** The section KafkaClient of the JVM's JAAS configuration, in the form of sasl.jaas.config. */
    private String jaasOfJvm() throws UnsupportedException {
        JaasContext context = JaasContext.loadClientContext(values);
        if (context.configurationEntries().size() != 1) {
            throw new UnsupportedException("the JAAS section " + context.name() + " must have exactly one login module");
        }
        AppConfigurationEntry entry = context.configurationEntries().get(0);
        StringBuilder text = new StringBuilder(entry.getLoginModuleName()).append(" required");
        entry.getOptions().forEach((name, value) -> text.append(' ').append(name).append("=\"")
            .append(value.toString().replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n")).append('"'));
        return text.append(';').toString();
    }

    /** The JVM's default trust store as PEM. It may differ from the system's, and javax.net.ssl.trustStore replaces it. */
    private String trustedByJvm() throws GeneralSecurityException {
        TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init((KeyStore) null);
        StringBuilder pem = new StringBuilder();
        for (X509Certificate root : ((X509TrustManager) factory.getTrustManagers()[0]).getAcceptedIssuers()) {
            pem.append("-----BEGIN CERTIFICATE-----\n").append(Base64.getMimeEncoder().encodeToString(root.getEncoded()));
            pem.append("\n-----END CERTIFICATE-----\n");
        }
        return pem.toString();
    }
}
