package weir.jni;

/** The MBean {@code weir:type=Memory}: the limit that {@code -Dweir.memory} sets for all consumers of the JVM. */
public interface MemoryMXBean {
    /** The limit, or 0 if there is none. The other byte counts are then 0 too. */
    long getLimitBytes();

    /** Batches, decompression, and the copies that polls are making on the heap. */
    long getUsedBytes();

    /** The highest {@link #getUsedBytes} so far. */
    long getPeakBytes();

    /** The consumers that use weir's client, and have been neither closed nor collected. */
    long getConsumers();

    /** The consumers that wait for memory which others have. */
    long getWaiters();
}
