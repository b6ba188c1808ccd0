package weir.agent;

import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.Consumer;

/** What Kafka's patched classes call. The listeners are null while the agent is detached, and never throw. */
public final class Probe {
    public static volatile BiConsumer<Object, Object> onRequest;
    public static volatile BiFunction<Object, Consumer<Object>, Consumer<Object>> onRemoteRead;

    private Probe() {}

    public static void request(Object apis, Object request) {
        BiConsumer<Object, Object> listener = onRequest;
        if (listener != null) {
            listener.accept(apis, request);
        }
    }

    /** Returns the callback that Kafka uses in place of its own. */
    public static Consumer<Object> remoteRead(Object fetchInfo, Consumer<Object> callback) {
        BiFunction<Object, Consumer<Object>, Consumer<Object>> listener = onRemoteRead;
        return listener == null ? callback : listener.apply(fetchInfo, callback);
    }
}
