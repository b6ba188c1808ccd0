package weir.agent;

import java.util.function.BiFunction;

/** What the patched classes of Kafka's consumer call. They use it as a JDK interface, because their loader may not see this class. */
public final class FetchProbe implements BiFunction<Object, Object[], Object> {
    /** Null while no soft limit applies. It never throws. */
    public static volatile BiFunction<Object, Object[], Object> listener;

    public FetchProbe() {}

    /** Returns what Kafka uses in place of {@code value}. The context is the event's name, Kafka's object and the event's argument. */
    @Override
    public Object apply(Object value, Object[] context) {
        BiFunction<Object, Object[], Object> current = listener;
        return current == null ? value : current.apply(value, context);
    }
}
