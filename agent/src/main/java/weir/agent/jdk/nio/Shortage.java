package weir.agent.jdk.nio;

import java.util.function.LongConsumer;

/** Tells the agent that an allocation of direct memory is about to fail. It is public for java.nio.Bits. */
public final class Shortage {
    /** It never throws. */
    static LongConsumer listener;

    private Shortage() {}

    /** Runs before each of the JDK's further attempts, after its garbage collection has not freed enough. */
    public static void report(long wantedBytes) {
        if (Window.sizeBytes > 0) {
            listener.accept(wantedBytes);
        }
    }
}
