package weir.agent;

import java.util.function.LongSupplier;

/** What Kafka's consumers and the native one ask before a poll. This class withholds nothing, and the guard replaces it with a subclass. */
public class MemoryProbe {
    /** A ConsumerRecord, its headers and the headers of its arrays. */
    public static final int RECORD_OVERHEAD_BYTES = 160;
    /** The system property that limits the native consumers while the option memory is off. */
    public static final String NATIVE_LIMIT = "weir.memory";

    public static volatile MemoryProbe active = new MemoryProbe();
    /** Whether weir-consumer.jar replaces Kafka's consumers, and reports those that it cannot replace. */
    public static volatile boolean replacesConsumers;
    /** The option memory, or 0. The native consumers take their limit from it. */
    public static volatile long limitBytes;
    /** What the native consumers use. */
    public static volatile LongSupplier nativeBytes;

    /** The decompressed bytes after which this consumer's poll ends, or 0 if it must return no record. It never throws. */
    public long grantBytes(Object consumer) {
        return Long.MAX_VALUE;
    }

    /** A poll has returned records of this size, including their overhead. */
    public void delivered(Object consumer, long bytes) {}
}
