package weir.agent.broker;

import java.util.ArrayList;
import java.util.List;
import weir.agent.broker.senders.Senders;
import weir.agent.core.Members;

/** A Fetch request with remote reads, until its response has been sent or its connection is closed. */
final class RemoteFetch extends Transfer {
    /** This is longer than for an upload, because a healthy consumer may not read between two polls. */
    private static final int STALL_TICKS = 15;
    final Object connectionId;
    private final String sender;
    private final List<RemoteRead> reads = new ArrayList<>();
    private volatile boolean isOver;

    RemoteFetch(Poller poller, Object context) throws ReflectiveOperationException {
        super(poller);
        connectionId = Members.get(context, "connectionId");
        sender = Senders.of(RemoteRead.API, context);
    }

    synchronized RemoteRead addRead() {
        RemoteRead read = new RemoteRead(traffic, this, reads.isEmpty());
        reads.add(read);
        return read;
    }

    boolean isOver() {
        return isOver;
    }

    @Override
    String sender() {
        return sender;
    }

    @Override
    void inspect() throws ReflectiveOperationException {
        Object channel = poller.channels.get(connectionId);
        if (channel == null || !isResponsePending(channel)) {
            end();
            return;
        }
        Object send = Members.first(Members.get(channel, "send"), "send");
        Number position = (Number) Members.first(send, "totalWritten", "remaining");
        if (position != null && hasStalled(position.longValue(), PROGRESS_BYTES, STALL_TICKS) && pool.waitingCount() > 0) {
            disconnect(channel, traffic.budget.disconnects, sender);
        }
    }

    @Override
    synchronized void end() {
        isOver = true;
        reads.forEach(RemoteRead::fetchEnded);
        poller.transfers.remove(this);
    }
}
