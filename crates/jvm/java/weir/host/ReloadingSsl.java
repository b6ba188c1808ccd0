package weir.host;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.KeyStoreException;
import java.security.PrivateKey;
import java.security.Signature;
import java.security.SignatureException;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLEngine;
import org.apache.kafka.common.config.SslConfigs;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.security.auth.SslEngineFactory;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;

/**
 * Kafka's TLS, but a new connection uses the stores' files as they are now. That includes the connections to other voters, which
 * no dynamic config reaches. Stores that cannot be used leave the previous ones in use.
 */
public final class ReloadingSsl implements SslEngineFactory {
    /** A failed reload is repeated after this even without a change, because a certificate can become valid. */
    private static final long RETRY_NANOS = TimeUnit.SECONDS.toNanos(60);
    /** Those that have accepted a connection. Kafka also makes instances only to validate a change, and never closes them. */
    private static final Set<ReloadingSsl> SERVING = ConcurrentHashMap.newKeySet();

    private Map<String, ?> configs;
    private volatile SslEngineFactory current;
    private List<Object> attemptedFiles;
    private long attemptedNanos;
    private volatile boolean isStale;

    @Override
    public synchronized void configure(Map<String, ?> configs) {
        this.configs = configs;
        attemptedFiles = files();
        current = load();
    }

    /** Adds whether any listener's stores are stale, and when the first certificate expires. */
    static void report(Map<String, Object> metrics) throws KeyStoreException {
        for (ReloadingSsl ssl : SERVING) {
            KeyStore store = ssl.refreshed().keystore();
            metrics.merge("tls_reload_failed", ssl.isStale ? 1 : 0, (a, b) -> Math.max((Integer) a, (Integer) b));
            for (String alias : keysOf(store)) {
                long seconds = ((X509Certificate) store.getCertificate(alias)).getNotAfter().getTime() / 1000;
                metrics.merge("tls_expiry", seconds, (a, b) -> Math.min((Long) a, (Long) b));
            }
        }
    }

    private static List<String> keysOf(KeyStore store) throws KeyStoreException {
        List<String> aliases = new ArrayList<>();
        for (String alias : store == null ? Collections.<String>emptyList() : Collections.list(store.aliases())) {
            if (store.entryInstanceOf(alias, KeyStore.PrivateKeyEntry.class)) {
                aliases.add(alias);
            }
        }
        return aliases;
    }

    private SslEngineFactory load() {
        SslEngineFactory loaded = new DefaultSslEngineFactory();
        loaded.configure(configs);
        return loaded;
    }

    /** Differs once a store was replaced or rewritten. */
    private List<Object> files() {
        List<Object> files = new ArrayList<>();
        for (String name : new String[] {SslConfigs.SSL_KEYSTORE_LOCATION_CONFIG, SslConfigs.SSL_TRUSTSTORE_LOCATION_CONFIG}) {
            String path = (String) configs.get(name);
            try {
                files.add(path == null ? null : Files.readAttributes(Paths.get(path), "fileKey,size,lastModifiedTime"));
            } catch (IOException unreadable) {
                files.add(null);
            }
        }
        return files;
    }

    private synchronized SslEngineFactory refreshed() {
        List<Object> files = files();
        if (!files.equals(attemptedFiles) || isStale && System.nanoTime() - attemptedNanos >= RETRY_NANOS) {
            attemptedFiles = files;
            attemptedNanos = System.nanoTime();
            try {
                SslEngineFactory loaded = load();
                checkKeys(loaded.keystore());
                current = loaded;
                isStale = false;
            } catch (GeneralSecurityException | RuntimeException error) {
                isStale = true;
                System.err.println("keeping the previous TLS configuration of the controller: " + error);
            }
        }
        return current;
    }

    /** The JDK loads a certificate that has expired or belongs to another key, and then fails every handshake. */
    private void checkKeys(KeyStore store) throws GeneralSecurityException {
        for (String alias : keysOf(store)) {
            X509Certificate certificate = (X509Certificate) store.getCertificate(alias);
            certificate.checkValidity();
            PrivateKey key = (PrivateKey) store.getKey(alias, keyPassword());
            if (key.getAlgorithm().equals("RSA") || key.getAlgorithm().equals("EC")) {
                Signature signature = Signature.getInstance(key.getAlgorithm().equals("RSA") ? "SHA256withRSA" : "SHA256withECDSA");
                signature.initSign(key);
                byte[] signed = signature.sign();
                signature.initVerify(certificate.getPublicKey());
                if (!signature.verify(signed)) {
                    throw new SignatureException("the certificate does not belong to the private key");
                }
            }
        }
    }

    private char[] keyPassword() {
        Object password = configs.get(SslConfigs.SSL_KEY_PASSWORD_CONFIG);
        password = password != null ? password : configs.get(SslConfigs.SSL_KEYSTORE_PASSWORD_CONFIG);
        return password == null ? null : ((Password) password).value().toCharArray();
    }

    @Override
    public SSLEngine createClientSslEngine(String peerHost, int peerPort, String endpointIdentification) {
        return refreshed().createClientSslEngine(peerHost, peerPort, endpointIdentification);
    }

    @Override
    public SSLEngine createServerSslEngine(String peerHost, int peerPort) {
        SERVING.add(this);
        return refreshed().createServerSslEngine(peerHost, peerPort);
    }

    @Override
    public boolean shouldBeRebuilt(Map<String, Object> nextConfigs) {
        return current.shouldBeRebuilt(nextConfigs);
    }

    @Override
    public Set<String> reconfigurableConfigs() {
        return current.reconfigurableConfigs();
    }

    @Override
    public KeyStore keystore() {
        return current.keystore();
    }

    @Override
    public KeyStore truststore() {
        return current.truststore();
    }

    @Override
    public void close() throws IOException {
        SERVING.remove(this);
        current.close();
    }
}
