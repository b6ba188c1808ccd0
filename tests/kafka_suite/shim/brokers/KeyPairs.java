package weir.suite;

import java.security.KeyFactory;
import java.security.KeyPair;
import java.security.interfaces.RSAPrivateCrtKey;
import java.security.spec.PKCS8EncodedKeySpec;
import java.security.spec.RSAPublicKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;

/** RSA keys from OpenSSL, which later tests reuse, because the JVM takes seconds for each. No test gets one key twice. */
public final class KeyPairs implements Extension {
    private static final List<KeyPair> GENERATED = new ArrayList<>();
    private static Outcome test;
    private static int used;

    @Override
    public void always() {
        Agent.edit("org.apache.kafka.test.TestSslUtils",
            type -> type.getDeclaredMethod("generateKeyPair").insertBefore("if ($1.equals(\"RSA\")) return KeyPairs.next();"));
    }

    public static synchronized KeyPair next() throws Exception {
        if (test != Outcome.current) used = 0;
        test = Outcome.current;
        if (used == GENERATED.size()) GENERATED.add(generate());
        return GENERATED.get(used++);
    }

    private static KeyPair generate() throws Exception {
        Process openssl = new ProcessBuilder("openssl", "genpkey", "-algorithm", "RSA").redirectError(ProcessBuilder.Redirect.DISCARD).start();
        String base64 = new String(openssl.getInputStream().readAllBytes()).replaceAll("-.*-", "");
        KeyFactory factory = KeyFactory.getInstance("RSA");
        var key = (RSAPrivateCrtKey) factory.generatePrivate(new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(base64)));
        return new KeyPair(factory.generatePublic(new RSAPublicKeySpec(key.getModulus(), key.getPublicExponent())), key);
    }
}
