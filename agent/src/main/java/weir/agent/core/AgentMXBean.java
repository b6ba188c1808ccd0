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

    String getStatus();
}
