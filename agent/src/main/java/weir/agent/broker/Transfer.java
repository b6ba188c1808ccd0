package weir.agent.broker;

import weir.agent.core.Members;

/**
 * Memory that a connection holds while it receives or sends.
 *
 * <p>A transfer ends by the state of its channel at the latest, so it depends neither on Kafka's release nor on a garbage collection.
 */
interface Transfer {
    /** Runs on the channel's thread before each poll. */
    void inspect() throws ReflectiveOperationException;

    /** Releases the memory. Any thread may call it, also repeatedly. */
    void end() throws ReflectiveOperationException;

    static boolean isResponsePending(Object channel) throws ReflectiveOperationException {
        return Members.get(channel, "muteState").toString().endsWith("RESPONSE_PENDING");
    }
}
