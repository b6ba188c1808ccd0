package weir.agent.broker;

import java.util.Arrays;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import weir.agent.hook.Hook;

/** Finds the read or the search to which a hook of the remote log belongs. */
final class RemoteReads {
    private final Traffic traffic;
    /** The key is the RemoteLogReader, which never runs if its task is cancelled or rejected. */
    private final Map<Object, RemoteRead> submitted = Collections.synchronizedMap(new WeakHashMap<>());
    private final ThreadLocal<RemoteRead> currentRead = new ThreadLocal<>();
    private final ThreadLocal<RemoteSearch> currentSearch = new ThreadLocal<>();

    RemoteReads(Traffic traffic) {
        this.traffic = traffic;
    }

    Object handle(Hook hook, Object value, int bytes, Object self, Object argument) throws ReflectiveOperationException {
        RemoteRead read = currentRead.get();
        RemoteSearch search = currentSearch.get();
        if (hook == Hook.READER_CREATED) {
            submit(self);
        } else if (hook == Hook.READER_RUNS) {
            RemoteRead known = submitted.remove(self);
            currentRead.set(known != null ? known : new RemoteRead(traffic, null, true));
        } else if (hook == Hook.REMOTE_SEARCH) {
            currentSearch.set(new RemoteSearch(traffic.budget));
        } else if (search != null && hook == Hook.REMOTE_BATCH) {
            search.awaitBatch(bytes);
        } else if (search != null && hook == Hook.REMOTE_SEARCH_END) {
            currentSearch.remove();
            search.end();
        } else if (read != null) {
            return advance(read, hook, value, bytes, self, argument);
        }
        return value;
    }

    private Object advance(RemoteRead read, Hook hook, Object value, int bytes, Object self, Object argument)
            throws ReflectiveOperationException {
        switch (hook) {
            case REMOTE_READ:
                read.begin(self, argument);
                return value;
            case REMOTE_BATCH:
                read.awaitBatch(self, bytes);
                return value;
            case REMOTE_RECORDS:
                return read.grantRecords((Integer) value);
            case REMOTE_READ_END:
                currentRead.remove();
                return read.end((Throwable) value);
            default:
                return value;
        }
    }

    private void submit(Object reader) throws ReflectiveOperationException {
        RemoteFetch fetch = isForShareGroup() || submitted.containsKey(reader) ? null : traffic.handledFetch();
        if (fetch != null) {
            submitted.put(reader, fetch.addRead());
        }
    }

    /** Any client's request can start the remote read of a waiting share fetch, so that read has no known sender. */
    private static boolean isForShareGroup() {
        return Arrays.stream(new Throwable().getStackTrace()).anyMatch(frame -> frame.getClassName().contains(".server.share."));
    }
}
