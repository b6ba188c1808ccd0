// The decisions of the JDK and of Kafka's classes. A line is a command of Base64 words; a response is "ok" or "refused" and a text.

import java.io.*;
import java.net.*;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.security.*;
import java.security.cert.*;
import java.security.spec.*;
import java.util.*;
import java.util.concurrent.*;
import javax.net.ssl.*;
import org.apache.kafka.common.config.types.Password;
import org.apache.kafka.common.security.kerberos.*;
import org.apache.kafka.common.security.oauthbearer.internals.secured.ValidatorAccessTokenValidator;
import org.apache.kafka.common.security.ssl.*;

public class Oracle {
    static final InetAddress LOOPBACK = InetAddress.getLoopbackAddress();
    static final int TIMEOUT_MS = 120_000;

    public static void main(String[] arguments) throws Exception {
        PrintStream out = System.out;
        System.setOut(System.err);
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = in.readLine()) != null; ) {
            String[] words = Arrays.stream(line.split(" ", -1))
                .map(word -> new String(Base64.getDecoder().decode(word), StandardCharsets.UTF_8)).toArray(String[]::new);
            String kind = "ok ", text;
            try {
                text = run(words);
            } catch (Exception error) {
                kind = "refused ";
                text = error + (error.getCause() == null ? "" : ": " + error.getCause());
            }
            out.println(kind + Base64.getEncoder().encodeToString(text.getBytes(StandardCharsets.UTF_8)));
            out.flush();
        }
        System.exit(0);
    }

    static String run(String[] w) throws Exception {
        switch (w[0]) {
            case "keytool": {
                Class<?> tool = Class.forName("sun.security.tools.keytool.Main");
                var constructor = tool.getDeclaredConstructor();
                constructor.setAccessible(true);
                var parse = tool.getDeclaredMethod("parseArgs", String[].class);
                var execute = tool.getDeclaredMethod("doCommands", PrintStream.class);
                parse.setAccessible(true);
                execute.setAccessible(true);
                Object instance = constructor.newInstance();
                parse.invoke(instance, (Object) Arrays.copyOfRange(w, 1, w.length));
                execute.invoke(instance, System.err);
                return "";
            }
            // The presenter's role, the TLS version, its identity; the verifier's identity, trust store, CRLs and expected host.
            case "verdict":
                return connect(context(w[3], null), context(w[4], trust(w[5], w[6])), w[1].equals("client"), w[2], w[7]);
            // The same first three, then the port of weir's end.
            case "present":
                try (Socket socket = new Socket(LOOPBACK, Integer.parseInt(w[4]))) {
                    return handshake(context(w[3], null), socket, w[1].equals("client"), w[2], "");
                }
            // A key store, its type, its password and its key's.
            case "serve": {
                Map<String, Object> configs = new HashMap<>(Map.of("ssl.protocol", "TLSv1.3", "ssl.keystore.location", w[1], "ssl.keystore.type", w[2]));
                if (!w[2].equals("PEM")) configs.put("ssl.keystore.password", new Password(w[3]));
                if (!w[4].isEmpty()) configs.put("ssl.key.password", new Password(w[4]));
                DefaultSslEngineFactory factory = new DefaultSslEngineFactory();
                factory.configure(configs);
                return connect(factory.sslContext(), context("", null), false, "TLSv1.3", "");
            }
            case "subject": {
                SslPrincipalMapper mapper;
                try {
                    mapper = SslPrincipalMapper.fromRules(w[1]);
                } catch (IllegalArgumentException error) {
                    throw new Exception("invalid rules", error);
                }
                return mapper.getName(w[2]);
            }
            case "kerberos":
                return KerberosShortNamer.fromUnparsedRules("HOME", List.of(w[1].split(","))).shortName(KerberosName.parse(w[2]));
            case "token": {
                var keys = new org.jose4j.keys.resolvers.JwksVerificationKeyResolver(new org.jose4j.jwk.JsonWebKeySet(w[1]).getJsonWebKeys());
                return new ValidatorAccessTokenValidator(30, Set.of("kafka"), "idp", keys, "scope", "sub").validate(w[2]).principalName();
            }
            default:
                throw new AssertionError(w[0]);
        }
    }

    /** The verifier's side of a handshake between two contexts. */
    static String connect(SSLContext presenter, SSLContext verifier, boolean presentsClient, String version, String host) throws Exception {
        try (ServerSocket listener = new ServerSocket(0, 1, LOOPBACK);
             Socket one = new Socket(LOOPBACK, listener.getLocalPort());
             Socket other = listener.accept()) {
            new Thread(new FutureTask<>(() -> handshake(presenter, one, presentsClient, version, ""))).start();
            return handshake(verifier, other, !presentsClient, version, host);
        }
    }

    /** Returns the peer's subject, or nothing. */
    static String handshake(SSLContext context, Socket plain, boolean isClient, String version, String host) throws Exception {
        plain.setSoTimeout(TIMEOUT_MS);
        plain.setTcpNoDelay(true);
        SSLSocket socket = (SSLSocket) context.getSocketFactory().createSocket(plain, host.isEmpty() ? "127.0.0.1" : host, 1, true);
        socket.setUseClientMode(isClient);
        SSLParameters parameters = socket.getSSLParameters();
        parameters.setProtocols(new String[] {version});
        parameters.setWantClientAuth(true);
        parameters.setEndpointIdentificationAlgorithm(host.isEmpty() ? null : "HTTPS");
        socket.setSSLParameters(parameters);
        socket.startHandshake();
        return socket.getSession().getPeerPrincipal().getName();
    }

    static X509Certificate[] certificates(String path) throws Exception {
        String text = Files.readString(Path.of(path));
        InputStream in = new ByteArrayInputStream(text.substring(text.indexOf("-----BEGIN CERT")).getBytes());
        return CertificateFactory.getInstance("X.509").generateCertificates(in).toArray(X509Certificate[]::new);
    }

    /** As Kafka creates them. CRLs are given to the checker that com.sun.net.ssl.checkRevocation turns on. */
    static TrustManager[] trust(String path, String crls) throws Exception {
        KeyStore store = KeyStore.getInstance("PKCS12");
        if (path.endsWith(".pem")) {
            store.load(null, null);
            for (X509Certificate it : certificates(path)) store.setCertificateEntry("kafka" + store.size(), it);
        } else {
            store.load(new ByteArrayInputStream(Files.readAllBytes(Path.of(path))), "changeit".toCharArray());
        }
        TrustManagerFactory factory = TrustManagerFactory.getInstance("PKIX");
        if (crls.isEmpty()) {
            factory.init(store);
        } else {
            var lists = CertificateFactory.getInstance("X.509").generateCRLs(new ByteArrayInputStream(Files.readAllBytes(Path.of(crls))));
            PKIXBuilderParameters parameters = new PKIXBuilderParameters(store, null);
            parameters.addCertStore(CertStore.getInstance("Collection", new CollectionCertStoreParameters(lists)));
            factory.init(new CertPathTrustManagerParameters(parameters));
        }
        return factory.getTrustManagers();
    }

    /** Without `trust` it accepts any peer. */
    static SSLContext context(String identity, TrustManager[] trust) throws Exception {
        SSLContext context = SSLContext.getInstance("TLSv1.3");
        context.init(identity.isEmpty() ? null : new KeyManager[] {new Presenter(identity)}, trust == null ? new TrustManager[] {new Anyone()} : trust, null);
        return context;
    }

    /** Sends the chain of a PEM file as it is, whatever authorities the peer names. */
    static class Presenter extends X509ExtendedKeyManager {
        final X509Certificate[] chain;
        final PrivateKey key;

        Presenter(String path) throws Exception {
            chain = certificates(path);
            byte[] der = Base64.getMimeDecoder().decode(Files.readString(Path.of(path)).split("-----")[2]);
            key = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(new PKCS8EncodedKeySpec(der));
        }

        public String chooseClientAlias(String[] types, Principal[] issuers, Socket socket) { return Arrays.asList(types).contains(key.getAlgorithm()) ? "key" : null; }
        public String chooseServerAlias(String type, Principal[] issuers, Socket socket) { return chooseClientAlias(new String[] {type}, issuers, socket); }
        public String[] getClientAliases(String type, Principal[] issuers) { return null; }
        public String[] getServerAliases(String type, Principal[] issuers) { return null; }
        public X509Certificate[] getCertificateChain(String alias) { return chain; }
        public PrivateKey getPrivateKey(String alias) { return key; }
    }

    static class Anyone extends X509ExtendedTrustManager {
        public void checkClientTrusted(X509Certificate[] chain, String type) {}
        public void checkClientTrusted(X509Certificate[] chain, String type, Socket socket) {}
        public void checkClientTrusted(X509Certificate[] chain, String type, SSLEngine engine) {}
        public void checkServerTrusted(X509Certificate[] chain, String type) {}
        public void checkServerTrusted(X509Certificate[] chain, String type, Socket socket) {}
        public void checkServerTrusted(X509Certificate[] chain, String type, SSLEngine engine) {}
        public X509Certificate[] getAcceptedIssuers() { return new X509Certificate[0]; }
    }
}
