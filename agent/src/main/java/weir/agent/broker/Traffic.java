package weir.agent.broker;

import java.io.IOException;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.SelectionKey;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.senders.Senders;
import weir.agent.broker.senders.Table;
import weir.agent.core.Members;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;
import weir.agent.hook.Refusal;

/** Follows a broker's requests from thread to thread, and passes the hooks of remote reads on. It runs on Kafka's threads. */
final class Traffic implements Handler {
    final Budget budget = new Budget();
    /** The key is the connection id of a request, or the thread of a replica fetcher. */
    final Map<Object, Receive> receives = new ConcurrentHashMap<>();
    volatile Table table = Table.OFF;
    private final Map<Thread, Poller> pollers = new ConcurrentHashMap<>();
    /** A ThreadLocal would keep a request's buffer alive after a detach. */
    private final Map<Thread, Handling> handlers = new ConcurrentHashMap<>();
    private final RemoteReads remote = new RemoteReads(this);

    /** A thread that has ended no longer inspects its transfers. */
    void forgetEndedThreads() throws ReflectiveOperationException {
        for (Map.Entry<Thread, Poller> poller : pollers.entrySet()) {
            if (!poller.getKey().isAlive()) {
                for (Transfer transfer : poller.getValue().transfers) {
                    transfer.end();
                }
                pollers.remove(poller.getKey());
            }
        }
    }

    @Override
    public Object handle(Hook hook, Object value, long number, Object self, Object argument) throws ReflectiveOperationException {
        switch (hook) {
            case SELECTOR_POLL:
                poll(self);
                return value;
            case SELECTOR_UNMUTED:
                Poller poller = pollers.get(Thread.currentThread());
                if (poller != null) {
                    poller.muteWaiting(self);
                }
                return value;
            case RECEIVE:
                receive(self, argument, (int) number);
                return value;
            case HANDLE:
                begin(self, argument);
                return value;
            case HANDLE_END:
                Handling handling = handlers.remove(Thread.currentThread());
                end(handling == null ? null : handling.receive);
                return value;
            case APPENDED:
                appended(self);
                return value;
            case REPLICATED:
                end(receives.get(Thread.currentThread()));
                return value;
            default:
                return remote.handle(hook, value, (int) number, self, argument);
        }
    }

    private void poll(Object selector) throws ReflectiveOperationException {
        Poller poller = pollers.get(Thread.currentThread());
        if (poller == null) {
            poller = new Poller(this, selector);
            pollers.put(Thread.currentThread(), poller);
            poller.adoptReceives();
        }
        poller.inspect();
    }

    private void receive(Object networkReceive, Object transport, int bytes) throws ReflectiveOperationException {
        Poller poller = bytes > Budget.FREE_BYTES || bytes >= table.minBytes ? pollers.get(Thread.currentThread()) : null;
        if (poller == null || !poller.isBroker() || !poller.isCharged(bytes) && bytes < table.minBytes) {
            return;
        }
        Object channel = ((SelectionKey) Members.get(transport, "selectionKey")).attachment();
        try {
            // An authenticator has receives of its own, for which Kafka does not mute the channel.
            if (Members.get(channel, "receive") == networkReceive) {
                poller.receive(channel, networkReceive, bytes).admit((ReadableByteChannel) transport);
            }
        } catch (IOException e) {
            throw new Refusal(e);
        }
    }

    private void begin(Object apis, Object request) throws ReflectiveOperationException {
        Object context = Members.get(request, "context");
        Receive receive = receives.isEmpty() ? null : receives.get(Members.get(context, "connectionId"));
        Handling handling = new Handling(apis, request);
        handlers.put(Thread.currentThread(), handling);
        Object body = Members.get(request, "bodyAndSize");
        int bytes = (Integer) Members.get(body, "size");
        if (receive != null) {
            bytes = receive.bytes;
            receive.isRecorded = true;
            // A transactional batch outlives its handler while the coordinator verifies it.
            boolean isTransactional = Members.first(Members.get(body, "request"), "transactionalId") != null;
            handling.receive = isTransactional ? null : receive;
            receive.unappended = isTransactional ? context : null;
        }
        if (bytes >= table.minBytes) {
            String sender = Senders.of(Members.get(Members.get(context, "header"), "apiKey"), context);
            table.add(sender, bytes, Senders.topics(apis, Members.get(body, "request")), System.currentTimeMillis());
        }
    }

    private void appended(Object replicaManager) throws ReflectiveOperationException {
        if (receives.isEmpty()) {
            return;
        }
        Handling handling = handlers.get(Thread.currentThread());
        Object request = handling != null ? handling.request : Broker.handledRequest(replicaManager.getClass().getClassLoader());
        Object context = Members.first(request, "context");
        Receive receive = context == null ? null : receives.get(Members.get(context, "connectionId"));
        // The response may have been sent, and the connection's next request may have begun.
        end(receive != null && receive.unappended == context ? receive : null);
    }

    private static void end(Receive receive) throws ReflectiveOperationException {
        if (receive != null) {
            receive.end();
        }
    }

    /** The Fetch request that this thread handles, or null if there is none or its network thread is unknown. */
    RemoteFetch handledFetch() throws ReflectiveOperationException {
        Handling handling = handlers.get(Thread.currentThread());
        if (handling != null && handling.fetch == null) {
            Map<?, ?> processors = (Map<?, ?>) Members.get(Members.get(handling.apis, "requestChannel"), "processors");
            Object thread = Members.first(processors.get(Members.get(handling.request, "processor")), "thread");
            Poller poller = thread == null ? null : pollers.get(thread);
            if (poller != null) {
                handling.fetch = new RemoteFetch(poller, Members.get(handling.request, "context"));
                poller.transfers.add(handling.fetch);
            }
        }
        return handling == null ? null : handling.fetch;
    }

    /** A handler's current request. */
    private static final class Handling {
        final Object apis;
        final Object request;
        /** It ends when the handler returns. */
        Receive receive;
        RemoteFetch fetch;

        Handling(Object apis, Object request) {
            this.apis = apis;
            this.request = request;
        }
    }
}
