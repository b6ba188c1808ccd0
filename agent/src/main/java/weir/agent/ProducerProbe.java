package weir.agent;

import java.util.function.ObjIntConsumer;

/** What a producer's patched BufferPool calls. It uses this class as a JDK interface, because its loader may not see the class. */
public final class ProducerProbe implements ObjIntConsumer<Object> {
    /** Null while no limit applies. It never throws. */
    public static volatile ObjIntConsumer<Object> listener;

    public ProducerProbe() {}

    /** The pool holds its lock. It is about to allocate {@code wantedBytes} or, if those are 0, has taken a buffer back. */
    @Override
    public void accept(Object pool, int wantedBytes) {
        ObjIntConsumer<Object> current = listener;
        if (current != null) {
            current.accept(pool, wantedBytes);
        }
    }
}
