package weir.agent;

import java.util.function.BiConsumer;
import java.util.function.Consumer;

/** What a producer's patched classes call. They use this class as a JDK interface, because their loader may not see the class. */
public final class ProducerProbe implements BiConsumer<Object, long[]>, Consumer<Object> {
    /** These are null while no limit applies. They never throw. */
    public static volatile BiConsumer<Object, long[]> poolListener;
    public static volatile Consumer<Object> batchListener;

    public ProducerProbe() {}

    /** The pool holds its lock. The request has the size and the timeout of an allocation, or zeros after a buffer has returned. */
    @Override
    public void accept(Object pool, long[] request) {
        BiConsumer<Object, long[]> current = poolListener;
        if (current != null) {
            current.accept(pool, request);
        }
    }

    /** The batch is about to be closed for appends, which it may already be. */
    @Override
    public void accept(Object batch) {
        Consumer<Object> current = batchListener;
        if (current != null) {
            current.accept(batch);
        }
    }
}
