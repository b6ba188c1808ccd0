package weir.consumer;

import java.io.IOException;
import java.security.PrivilegedActionException;
import java.security.PrivilegedExceptionAction;
import java.util.Map;
import javax.security.auth.Subject;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import org.apache.kafka.common.security.JaasContext;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.auth.SaslExtensionsCallback;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.utils.Utils;

/** Asks the application's sasl.client.callback.handler.class for the token of each OAUTHBEARER authentication, as Kafka does. */
final class ClientCallbacks implements AutoCloseable {
    /** The longest native wait, after which the thread notices that the consumer is closed. */
    private static final long SLICE_NS = 100_000_000;

    private final AuthenticateCallbackHandler handler;

    ClientCallbacks(Class<?> type) {
        handler = Utils.newInstance(type.asSubclass(AuthenticateCallbackHandler.class));
    }

    void configure(Map<String, ?> values, JaasContext context) {
        handler.configure(values, "OAUTHBEARER", context.configurationEntries());
    }

    /** Waits briefly for a connection that needs a token, and responds to it. The handler runs as the login's subject. */
    @SuppressWarnings("removal")
    void serve(Session session, Subject subject) {
        if (!session.call(new Output("wait_for_login").int64(SLICE_NS)).flag()) {
            return;
        }
        Output response;
        try {
            response = Subject.doAs(subject, (PrivilegedExceptionAction<Output>) this::token);
        } catch (PrivilegedActionException | RuntimeException | LinkageError e) {
            Throwable cause = e instanceof PrivilegedActionException ? e.getCause() : e;
            response = new Output("answer_login").flag(false).string(handler.getClass().getName() + " failed: " + cause);
        }
        session.call(response);
    }

    @Override
    public void close() {
        handler.close();
    }

    private Output token() throws IOException, UnsupportedCallbackException {
        OAuthBearerTokenCallback callback = new OAuthBearerTokenCallback();
        handler.handle(new Callback[] {callback});
        if (callback.token() == null) {
            throw new IOException("it returned no token: " + callback.errorDescription());
        }
        return Sasl.writeToken(new Output("answer_login").flag(true), callback.token(), extensions());
    }

    private Map<String, String> extensions() throws IOException {
        SaslExtensionsCallback callback = new SaslExtensionsCallback();
        try {
            handler.handle(new Callback[] {callback});
            return callback.extensions().map();
        } catch (UnsupportedCallbackException e) {
            return Map.of();
        }
    }
}
