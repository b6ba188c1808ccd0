package weir.agent.broker;

import java.util.ArrayList;
import java.util.List;
import weir.agent.broker.senders.Senders;
import weir.agent.core.Members;

/** A Fetch request with remote reads, until its response has been sent or its connection is closed. */
final class RemoteFetch implements Transfer {
    final Object connectionId;
    final String sender;
    private final Poller poller;
    private final List<RemoteRead> reads = new ArrayList<>();
    private volatile boolean isOver;

    RemoteFetch(Poller poller, Object context) throws ReflectiveOperationException {
        this.poller = poller;
        connectionId = Members.get(context, "connectionId");
        sender = Senders.of(RemoteRead.API, context);
    }

    synchronized RemoteRead addRead() {
        RemoteRead read = new RemoteRead(poller.traffic, this, reads.isEmpty());
        reads.add(read);
        return read;
    }

    boolean isOver() {
        return isOver;
    }

    @Override
    public void inspect() throws ReflectiveOperationException {
        Object channel = poller.channels.get(connectionId);
        if (channel == null || !Transfer.isResponsePending(channel)) {
            end();
        }
    }

    @Override
    public synchronized void end() {
        isOver = true;
        reads.forEach(RemoteRead::fetchEnded);
        poller.transfers.remove(this);
    }
}
