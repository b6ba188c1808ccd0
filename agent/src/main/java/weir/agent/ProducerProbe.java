package weir.agent;

import java.util.function.BiConsumer;

/** What a producer's patched BufferPool calls. It uses this class as a JDK interface, because its loader may not see the class. */
public final class ProducerProbe implements BiConsumer<Object, long[]> {
    /** Null while no limit applies. It never throws. */
    public static volatile BiConsumer<Object, long[]> listener;

    public ProducerProbe() {}

    /** The pool holds its lock. The request has the size and the timeout of an allocation, or zeros after a buffer has returned. */
    @Override
    public void accept(Object pool, long[] request) {
        BiConsumer<Object, long[]> current = listener;
        if (current != null) {
            current.accept(pool, request);
        }
    }
}
