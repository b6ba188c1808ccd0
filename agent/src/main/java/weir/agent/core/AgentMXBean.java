package weir.agent.core;

import java.util.List;
import java.util.Map;

/** The attributes of the MBean {@code weir:type=Agent}. */
public interface AgentMXBean {
    /** 0 if the window is off. */
    int getWindowBytes();

    long getCachedBytes() throws ReflectiveOperationException;

    /** A group's threads have the same name apart from its numbers. */
    Map<String, Long> getCachedBytesByThreadGroup() throws ReflectiveOperationException;

    /** The rows of the status, with the largest request first. */
    List<String> getLargestRequests();

    /** The size of the pools, or 0 if the option heap is off. */
    long getHeapLimitBytes();

    /** The sum of both pools. */
    long getHeapHeldBytes();

    /** The number of requests, remote reads and replica fetchers that wait for memory. */
    int getHeapWaiting();

    /** The rows of the status: each pool, who holds its bytes, and who waits. */
    List<String> getHeapRows();

    /** An application's present limit, or 0 if the option memory is off. */
    long getMemoryLimitBytes();

    /** What Kafka's own consumers hold in the heap. */
    long getFetchedBytes();

    /** Kafka's own consumers that have fetched under the limit, and have been neither closed nor collected. */
    long getConsumers();

    /** What the native consumers of weir-consumer.jar hold. */
    long getNativeBytes();

    /** The buffers that the producers use or cache, while an explicit size limits them. */
    long getProducerBytes();

    /** The number of times that a producer has had to wait for the limit. */
    long getProducerWaits();

    /** Whether the consumers deliver less because the heap is full. */
    boolean isGuardHolding();

    long getGuardHeldMs();

    long getForcedCollectionMs();

    String getStatus();
}
