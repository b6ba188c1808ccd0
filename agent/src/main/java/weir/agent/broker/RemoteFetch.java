package weir.agent.broker;

import java.util.ArrayList;
import java.util.List;
import weir.agent.broker.senders.Senders;
import weir.agent.core.Members;

/** A Fetch request with remote reads, until its response has been sent or its connection is closed. */
final class RemoteFetch extends Transfer {
    final Object connectionId;
    final String sender;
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
    void inspect() throws ReflectiveOperationException {
        Object channel = poller.channels.get(connectionId);
        if (channel == null || !isResponsePending(channel)) {
            end();
        }
    }

    @Override
    synchronized void end() {
        isOver = true;
        reads.forEach(RemoteRead::fetchEnded);
        poller.transfers.remove(this);
    }
}
