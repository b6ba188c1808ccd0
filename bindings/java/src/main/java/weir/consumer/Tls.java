package weir.consumer;

import java.security.GeneralSecurityException;
import java.security.Key;
import java.security.KeyStore;
import java.security.Security;
import java.security.cert.Certificate;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;

/** Translates the TLS properties. Kafka and the JDK check them and read the stores, so weir-client trusts no more than they would. */
final class Tls {
    private static final String HOST_CHECK = "ssl.endpoint.identification.algorithm";
    private static final String REVOCATION = "com.sun.net.ssl.checkRevocation";

    private Tls() {
    }

    static void translate(Map<String, ?> values, Settings settings) throws UnsupportedException, GeneralSecurityException {
        Object factory = values.get("ssl.engine.factory.class");
        require(factory == null || factory == DefaultSslEngineFactory.class,
            "ssl.engine.factory.class is " + factory + ", which weir cannot run");
        require(!Boolean.getBoolean(REVOCATION), REVOCATION + " is set, but weir does not check for revocation");
        String hostCheck = Objects.toString(values.get(HOST_CHECK), "");
        require(hostCheck.isEmpty() || hostCheck.equalsIgnoreCase("https"), HOST_CHECK + " is " + hostCheck + "; use https or nothing");
        settings.put(HOST_CHECK, hostCheck);
        // weir-client refuses the values that name a plug-in.
        for (String name : List.of("security.providers", "ssl.protocol", "ssl.keymanager.algorithm", "ssl.trustmanager.algorithm")) {
            settings.put(name, values.get(name));
        }
        try (DefaultSslEngineFactory kafka = new DefaultSslEngineFactory()) {
            kafka.configure(values);
            String provider = kafka.sslContext().getProvider().getName();
            require(provider.equals("SunJSSE"), "the TLS provider is " + provider + ", which weir cannot run");
            cryptography(kafka.createClientSslEngine(null, -1, hostCheck), settings);
            trust(kafka.truststore(), (String) values.get("ssl.trustmanager.algorithm"), settings);
            if (kafka.keystore() != null) {
                Object password = values.get("ssl.key.password");
                identity(kafka.keystore(), (Password) (password == null ? values.get("ssl.keystore.password") : password), settings);
            }
        }
    }

    /** What the engine has enabled and the JVM has not disabled. To weir-client, an empty list would mean all. */
    private static void cryptography(SSLEngine engine, Settings settings) throws UnsupportedException {
        List<String> protocols = new ArrayList<>(List.of(engine.getEnabledProtocols()));
        for (String disabled : Objects.toString(Security.getProperty("jdk.tls.disabledAlgorithms"), "").split(",")) {
            protocols.removeIf(disabled.replace('"', ' ').trim()::equalsIgnoreCase);
        }
        List<String> suites = new ArrayList<>(List.of(engine.getEnabledCipherSuites()));
        suites.retainAll(List.of(engine.getSupportedCipherSuites()));
        require(!protocols.isEmpty() && !suites.isEmpty(), "jdk.tls.disabledAlgorithms leaves no protocol or no cipher suite");
        settings.put("ssl.enabled.protocols", protocols);
        settings.put("ssl.cipher.suites", suites);
    }

    /** Null stands for the JVM's default store. Without certificates, weir-client would trust the system's. */
    private static void trust(KeyStore store, String algorithm, Settings settings) throws UnsupportedException, GeneralSecurityException {
        TrustManagerFactory factory =
            TrustManagerFactory.getInstance(algorithm == null ? TrustManagerFactory.getDefaultAlgorithm() : algorithm);
        factory.init(store);
        Certificate[] roots = ((X509TrustManager) factory.getTrustManagers()[0]).getAcceptedIssuers();
        require(roots.length > 0, "the trust store has no trusted certificate");
        settings.put("ssl.truststore.certificates", pem(roots));
    }

    private static void identity(KeyStore store, Password password, Settings settings)
            throws UnsupportedException, GeneralSecurityException {
        List<String> aliases = new ArrayList<>();
        for (String alias : Collections.list(store.aliases())) {
            if (store.entryInstanceOf(alias, KeyStore.PrivateKeyEntry.class)) {
                aliases.add(alias);
            }
        }
        // The JDK would choose by the issuers that the broker accepts.
        require(aliases.size() <= 1, "the key store has " + aliases.size() + " private keys; weir needs a store with one");
        for (String alias : aliases) {
            Key key = store.getKey(alias, password == null ? null : password.value().toCharArray());
            require("PKCS#8".equals(key.getFormat()), "the key store does not reveal its private key");
            settings.put("ssl.keystore.key", pem("PRIVATE KEY", key.getEncoded()));
            settings.put("ssl.keystore.certificate.chain", pem(store.getCertificateChain(alias)));
        }
    }

    private static String pem(Certificate[] certificates) throws GeneralSecurityException {
        StringBuilder text = new StringBuilder();
        for (Certificate certificate : certificates) {
            text.append(pem("CERTIFICATE", certificate.getEncoded()));
        }
        return text.toString();
    }

    private static String pem(String label, byte[] bytes) {
        return "-----BEGIN " + label + "-----\n" + Base64.getMimeEncoder().encodeToString(bytes) + "\n-----END " + label + "-----\n";
    }

    private static void require(boolean isSupported, String reason) throws UnsupportedException {
        if (!isSupported) {
            throw new UnsupportedException(reason);
        }
    }
}
