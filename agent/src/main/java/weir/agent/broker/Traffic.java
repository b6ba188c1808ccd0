package weir.agent.broker;

import java.io.IOException;
import java.lang.invoke.MethodHandle;
import java.nio.ByteBuffer;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.SelectionKey;
import java.util.Arrays;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import weir.agent.Probe;
import weir.agent.core.Members;
import weir.agent.heap.Budget;
import weir.agent.requests.Senders;
import weir.agent.requests.Table;

/** Follows a broker's large buffers from thread to thread. It runs on Kafka's threads, and leaves its own failures to the agent's. */
final class Traffic extends Probe {
    final Budget budget = new Budget();
    /** The key is the connection id of a request, or the thread of a replica fetcher. */
    final Map<Object, Receive> receives = new ConcurrentHashMap<>();
    volatile Table table = Table.OFF;
    /** The first failure, for which the agent's thread stops the parts. */
    volatile Throwable failure;
    /** Seconds in which the JVM has run. A pause of the garbage collector counts as at most one. */
    volatile long ticks;
    private final Map<Thread, Poller> pollers = new ConcurrentHashMap<>();
    /** The key is the RemoteLogReader, which never runs if its task is cancelled or rejected. */
    private final Map<Object, RemoteRead> submitted = Collections.synchronizedMap(new WeakHashMap<>());
    /** A ThreadLocal would keep a request's buffer alive after a detach. */
    private final Map<Thread, Handling> handlers = new ConcurrentHashMap<>();
    private final ThreadLocal<RemoteRead> currentRead = new ThreadLocal<>();
    private final ThreadLocal<RemoteSearch> currentSearch = new ThreadLocal<>();

    void tick() {
        ticks++;
        pollers.forEach((thread, poller) -> {
            if (thread.isAlive()) {
                poller.transfers.forEach(Transfer::wake);
            } else {
                poller.transfers.forEach(Transfer::end);
                pollers.remove(thread);
            }
        });
    }

    void fail(Throwable error) {
        // A full heap says nothing about the release.
        if (failure == null && !(error instanceof VirtualMachineError || error.getCause() instanceof VirtualMachineError)) {
            failure = error;
        }
    }

    @Override
    public void polling(Object selector) {
        try {
            Poller poller = pollers.get(Thread.currentThread());
            if (poller == null) {
                poller = new Poller(this, selector);
                pollers.put(Thread.currentThread(), poller);
                poller.adoptReceives();
            }
            poller.inspect();
        } catch (Throwable e) {
            fail(e);
        }
    }

    @Override
    public boolean muteWaiting() {
        try {
            Poller poller = pollers.get(Thread.currentThread());
            return poller != null && poller.muteWaiting();
        } catch (Throwable e) {
            fail(e);
            // The selector unmutes its channels again in the next poll.
            return true;
        }
    }

    @Override
    public Object poolFor(Object networkReceive, Object transport, Object pool, int bytes) throws IOException {
        Poller poller = bytes > Budget.FREE_BYTES || bytes >= table.minBytes ? pollers.get(Thread.currentThread()) : null;
        if (poller == null || !poller.isBroker() || !poller.isCharged(bytes) && bytes < table.minBytes) {
            return pool;
        }
        try {
            Object channel = ((SelectionKey) Members.get(transport, "selectionKey")).attachment();
            // An authenticator has receives of its own, for which Kafka does not mute the channel.
            if (Members.get(channel, "receive") != networkReceive) {
                return pool;
            }
            ByteBuffer buffer = poller.receive(channel, networkReceive, bytes).tryAllocate((ReadableByteChannel) transport);
            return MemoryPools.returning(networkReceive, buffer);
        } catch (ReflectiveOperationException | UnsupportedOperationException | ClassCastException e) {
            fail(e);
            // The first bytes may have been read, so this connection cannot continue.
            throw new IOException("weir-agent does not recognize this connection", e);
        }
    }

    @Override
    public void handling(Object apis, Object request) {
        try {
            Object context = Members.get(request, "context");
            Receive receive = receives.isEmpty() ? null : receives.get(Members.get(context, "connectionId"));
            Handling handling = new Handling(apis, request);
            handlers.put(Thread.currentThread(), handling);
            Object body = Members.get(request, "bodyAndSize");
            int bytes = (Integer) Members.get(body, "size");
            if (receive != null) {
                bytes = receive.bytes;
                receive.isRecorded = true;
                // A transactional batch outlives its handler while the coordinator verifies it, so it is charged until its response.
                boolean isTransactional = Members.first(Members.get(body, "request"), "transactionalId") != null;
                handling.receive = isTransactional ? null : receive;
            }
            if (bytes >= table.minBytes) {
                String sender = Senders.of(Members.get(Members.get(context, "header"), "apiKey"), context);
                table.add(sender, bytes, Senders.topics(apis, Members.get(body, "request")), System.currentTimeMillis());
            }
        } catch (Throwable e) {
            fail(e);
        }
    }

    @Override
    public void handled() {
        try {
            Handling handling = handlers.remove(Thread.currentThread());
            if (handling != null) {
                end(handling.receive);
            }
        } catch (Throwable e) {
            fail(e);
        }
    }

    @Override
    public void replicated() {
        try {
            end(receives.get(Thread.currentThread()));
        } catch (Throwable e) {
            fail(e);
        }
    }

    private static void end(Receive receive) {
        if (receive != null) {
            receive.end();
        }
    }

    @Override
    public void submitting(Object reader) {
        try {
            Handling handling = handlers.get(Thread.currentThread());
            if (handling == null || isForShareGroup() || submitted.containsKey(reader)) {
                return;
            }
            if (handling.fetch == null) {
                Object request = handling.request;
                Map<?, ?> processors = (Map<?, ?>) Members.get(Members.get(handling.apis, "requestChannel"), "processors");
                Object thread = Members.first(processors.get(Members.get(request, "processor")), "thread");
                Poller poller = thread == null ? null : pollers.get(thread);
                if (poller == null) {
                    return;
                }
                handling.fetch = new RemoteFetch(poller, Members.get(request, "context"));
                poller.transfers.add(handling.fetch);
            }
            submitted.put(reader, handling.fetch.addRead());
        } catch (Throwable e) {
            fail(e);
        }
    }

    /** Any client's request can start the remote read of a waiting share fetch, so that read has no known sender. */
    private static boolean isForShareGroup() {
        return Arrays.stream(new Throwable().getStackTrace()).anyMatch(frame -> frame.getClassName().contains(".server.share."));
    }

    @Override
    public Object read(Object reader, Object manager, Object fetchInfo, MethodHandle original) throws Throwable {
        RemoteRead known = submitted.remove(reader);
        RemoteRead read = known != null ? known : new RemoteRead(this, null, true);
        try {
            read.prepare(manager, fetchInfo);
        } catch (ReflectiveOperationException | RuntimeException e) {
            fail(e);
            return super.read(reader, manager, fetchInfo, original);
        }
        try {
            currentRead.set(read);
            return read.run(manager, fetchInfo, original);
        } finally {
            currentRead.remove();
        }
    }

    @Override
    public void searching() {
        currentSearch.set(new RemoteSearch(budget.clients));
    }

    @Override
    public void searched() {
        RemoteSearch search = currentSearch.get();
        if (search != null) {
            currentSearch.remove();
            search.end();
        }
    }

    @Override
    public ByteBuffer allocateBatch(Object stream, int bytes) {
        RemoteSearch search = currentSearch.get();
        if (search != null) {
            search.awaitBatch(bytes);
        }
        RemoteRead read = currentRead.get();
        return read == null ? super.allocateBatch(stream, bytes) : read.allocateBatch(stream, bytes);
    }

    @Override
    public ByteBuffer allocateRecords(int bytes) {
        RemoteRead read = currentRead.get();
        return read == null ? super.allocateRecords(bytes) : read.allocateRecords(bytes);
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
