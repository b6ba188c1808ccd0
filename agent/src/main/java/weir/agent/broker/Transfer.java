package weir.agent.broker;

import java.io.IOException;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;
import weir.agent.broker.pool.Pool;
import weir.agent.broker.pool.Warning;
import weir.agent.core.Members;

/**
 * Memory that a connection holds while it receives or sends.
 *
 * <p>A transfer ends by the state of its channel at the latest, so it depends neither on Kafka's release nor on a garbage collection.
 */
abstract class Transfer {
    /** A peer that moves this many bytes of any transfer within its timeout has not stalled. */
    static final int PROGRESS_BYTES = 256 << 10;
    final Poller poller;
    final Traffic traffic;
    final Pool pool;
    boolean isDisconnected;
    private long seenTick;
    private long seenPosition;
    private int stalledTicks;

    Transfer(Poller poller) {
        this.poller = poller;
        traffic = poller.traffic;
        pool = poller.isFetcher ? traffic.budget.replicas : traffic.budget.clients;
    }

    abstract String sender();

    /** Runs on the channel's thread before each poll. */
    abstract void inspect() throws ReflectiveOperationException;

    /** Releases the memory. Any thread may call it, also repeatedly. */
    abstract void end() throws ReflectiveOperationException;

    /** Ends a long poll of the channel's thread, if the transfer needs that. */
    void wake() {}

    static boolean isResponsePending(Object channel) throws ReflectiveOperationException {
        return Members.get(channel, "muteState").toString().endsWith("RESPONSE_PENDING");
    }

    /** Only ticks in which the thread has polled count, so a peer is not blamed for a blocked thread. */
    final boolean hasStalled(long position, int minProgressBytes, int timeoutTicks) {
        if (Math.abs(position - seenPosition) >= minProgressBytes) {
            seenPosition = position;
            stalledTicks = 0;
        } else if (seenTick != traffic.ticks) {
            stalledTicks++;
        }
        seenTick = traffic.ticks;
        return stalledTicks > timeoutTicks && !isDisconnected;
    }

    /** Kafka's next read or write fails, and Kafka closes the channel as it does for any lost connection. */
    final void disconnect(Object channel, Warning reason, String details) throws ReflectiveOperationException {
        isDisconnected = true;
        reason.record(details);
        try {
            ((SocketChannel) ((SelectionKey) Members.get(channel, "selectionKey")).channel()).shutdownInput().shutdownOutput();
        } catch (IOException e) {
            // The connection is already lost.
        }
    }
}
