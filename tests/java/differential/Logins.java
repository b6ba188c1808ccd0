import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.security.oauthbearer.internals.secured.BasicOAuthBearerToken;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Prints what a consumer does once its credentials have changed: `BOOTSTRAP_SERVERS TOPIC`. As with Amazon MSK's IAM, this class is both
 * callback handlers, and makes each token from the current credentials.
 */
public final class Logins implements AuthenticateCallbackHandler {
    private static final Duration LONG = Duration.ofMinutes(1);
    private static final AtomicInteger OPEN = new AtomicInteger();

    private static volatile String credentials;

    public static void main(String[] args) {
        for (List<String> change : List.of(List.of("expired", "valid"), List.of("valid", "expired"), List.of("valid", "missing"))) {
            credentials = change.get(0);
            Map<String, Object> properties = Map.of("bootstrap.servers", args[0], "security.protocol", "SASL_PLAINTEXT",
                "sasl.mechanism", "OAUTHBEARER", "sasl.jaas.config", OAuthBearerLoginModule.class.getName() + " required;",
                "sasl.login.callback.handler.class", Logins.class, "sasl.client.callback.handler.class", Logins.class);
            Object outcome;
            try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                credentials = change.get(1);
                outcome = consumer.endOffsets(List.of(new TopicPartition(args[1], 0)), LONG).values();
            } catch (RuntimeException e) {
                outcome = e.getClass().getSimpleName();
            }
            System.out.println(String.join(", then ", change) + "\t" + outcome + " with " + OPEN + " handlers left open");
        }
    }

    @Override
    public void configure(Map<String, ?> properties, String mechanism, List<AppConfigurationEntry> modules) {
        OPEN.incrementAndGet();
    }

    @Override
    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        if (!(callbacks[0] instanceof OAuthBearerTokenCallback)) {
            throw new UnsupportedCallbackException(callbacks[0]);
        }
        if (credentials.equals("missing")) {
            throw new IOException("no credentials");
        }
        long now = System.currentTimeMillis() / 1000;
        long expiry = credentials.equals("valid") ? now + 900 : now - 900;
        String token = base64("{\"alg\":\"none\"}") + "." + base64("{\"sub\":\"alice\",\"exp\":" + expiry + "}") + ".";
        ((OAuthBearerTokenCallback) callbacks[0]).token(new BasicOAuthBearerToken(token, Set.of(), 1000 * (now + 900), "alice", 1000 * now));
    }

    @Override
    public void close() {
        OPEN.decrementAndGet();
    }

    private static String base64(String text) {
        return Base64.getUrlEncoder().withoutPadding().encodeToString(text.getBytes(UTF_8));
    }
}
