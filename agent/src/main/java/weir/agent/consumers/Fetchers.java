package weir.agent.consumers;

import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import weir.agent.core.Internals;
import weir.agent.core.Members;

/** Reads the fetchers and the responses of kafka-clients 2.8 to 4.4. Each method throws if it does not recognize the release. */
final class Fetchers {
    private static final ClassValue<Boolean> READS_FIRST = new ClassValue<Boolean>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            return Arrays.stream(type.getSuperclass().getDeclaredMethods()).anyMatch(method -> method.getName().equals("bufferedNodes"));
        }
    };

    private Fetchers() {}

    /** Whether the release itself reads a broker's buffered records before it fetches from that broker again, as 4.x does. */
    static boolean readsFirst(Object fetcher) {
        return READS_FIRST.get(fetcher.getClass());
    }

    /** Before 3.5, a response is handled by an inner class. */
    static Object of(Object caller) throws ReflectiveOperationException {
        return orSelf(caller, "this$0");
    }

    /** The value of "minBytes" or "maxBytes". */
    static int setting(Object fetcher, String name) throws ReflectiveOperationException {
        return (Integer) Members.get(orSelf(fetcher, "fetchConfig"), name);
    }

    /** The CompletedFetch objects that the consumer refers to, including the last one that it has read. */
    static List<Object> buffered(Object fetcher) throws ReflectiveOperationException {
        Object buffer = orSelf(fetcher, "fetchBuffer");
        List<Object> fetches = new ArrayList<>((Collection<?>) Members.get(buffer, "completedFetches"));
        Object current = Members.get(buffer, "nextInLineFetch");
        if (current != null) {
            fetches.add(current);
        }
        return fetches;
    }

    /** The records of a partition are a slice of their response, and keep all of it on the heap. */
    static long heldBytes(List<Object> fetches) throws ReflectiveOperationException {
        Set<byte[]> responses = new HashSet<>();
        long bytes = 0;
        for (Object fetch : fetches) {
            ByteBuffer records = records(Members.get(fetch, "partitionData"));
            if (records != null && records.hasArray() && responses.add(records.array())) {
                bytes += records.array().length;
            }
        }
        return bytes;
    }

    /** Whether a poll would read from one of these fetches. It would not if its partition is paused. */
    static boolean canRead(Object fetcher, List<Object> fetches) throws ReflectiveOperationException {
        Object subscriptions = Members.get(fetcher, "subscriptions");
        Method isFetchable = null;
        for (Object fetch : fetches) {
            if (!(Boolean) Members.get(fetch, "isConsumed") && recordBytes(Members.get(fetch, "partitionData")) > 0) {
                Object partition = Members.get(fetch, "partition");
                if (isFetchable == null) {
                    isFetchable = Internals.method(subscriptions.getClass(), "isFetchable", partition.getClass());
                }
                if ((Boolean) isFetchable.invoke(subscriptions, partition)) {
                    return true;
                }
            }
        }
        return false;
    }

    static int broker(Object response) throws ReflectiveOperationException {
        return Integer.parseInt((String) Members.get(response, "destination"));
    }

    /** The bytes of records in a ClientResponse. */
    static long responseBytes(Object response) throws ReflectiveOperationException {
        long bytes = 0;
        for (Object topic : (Iterable<?>) Members.get(Members.get(Members.get(response, "responseBody"), "data"), "responses")) {
            for (Object partition : (Iterable<?>) Members.first(topic, "partitions", "partitionResponses")) {
                bytes += recordBytes(partition);
            }
        }
        return bytes;
    }

    /** Logs with the consumer's own logger, which adds its client id. */
    static void info(Object fetcher, String message) throws ReflectiveOperationException {
        Object log = Members.get(fetcher, "log");
        Method info = log.getClass().getMethod("info", String.class);
        info.setAccessible(true);
        info.invoke(log, message);
    }

    private static int recordBytes(Object partitionData) throws ReflectiveOperationException {
        ByteBuffer records = records(partitionData);
        return records == null ? 0 : records.limit();
    }

    private static ByteBuffer records(Object partitionData) throws ReflectiveOperationException {
        Object records = Members.first(partitionData, "records", "recordSet");
        return records == null ? null : (ByteBuffer) Members.get(records, "buffer");
    }

    private static Object orSelf(Object owner, String name) throws ReflectiveOperationException {
        Object member = Members.first(owner, name);
        return member == null ? owner : member;
    }
}
