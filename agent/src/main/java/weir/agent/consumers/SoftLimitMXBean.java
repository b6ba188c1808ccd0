package weir.agent.consumers;

/**
 * The MBean {@code weir:type=SoftLimit}: the limit that the option memory or {@code -Dweir.memory} sets for Kafka's own consumers.
 * Programs name this interface in their proxies, so it keeps its package.
 */
public interface SoftLimitMXBean {
    /** Always "soft": the consumers can exceed the limit. */
    String getKind();

    long getLimitBytes();

    /** The responses that the consumers hold or are receiving, their decompressors, their last polls, and the queues of Kafka Streams. */
    long getUsedBytes();

    /** The consumers that have fetched, and have been neither closed nor collected. */
    long getConsumers();
}
