package weir.agent.broker;

import weir.agent.broker.pool.Pool;
import weir.agent.core.Members;

/**
 * Memory that a connection holds while it receives or sends.
 *
 * <p>A transfer ends by the state of its channel at the latest, so it depends neither on Kafka's release nor on a garbage collection.
 */
abstract class Transfer {
    final Poller poller;
    final Traffic traffic;
    final Pool pool;

    Transfer(Poller poller) {
        this.poller = poller;
        traffic = poller.traffic;
        pool = poller.isFetcher ? traffic.budget.replicas : traffic.budget.clients;
    }

    /** Runs on the channel's thread before each poll. */
    abstract void inspect() throws ReflectiveOperationException;

    /** Releases the memory. Any thread may call it, also repeatedly. */
    abstract void end() throws ReflectiveOperationException;

    /** Ends a long poll of the channel's thread, if the transfer needs that. */
    void wake() {}

    static boolean isResponsePending(Object channel) throws ReflectiveOperationException {
        return Members.get(channel, "muteState").toString().endsWith("RESPONSE_PENDING");
    }
}
