package weir.agent.application.consumers;

import java.lang.reflect.Constructor;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.locks.Lock;
import weir.agent.core.Members;

/** Reads and changes the objects of kafka-clients 2.8 to 4.4. Each method throws if it does not recognize the release. */
final class Fetchers {
    /** The heap buffers of an open batch, by the id of its codec: none, gzip, snappy, lz4 and zstd. */
    private static final int[] DECOMPRESSOR_KIB = {0, 24, 66, 66, 144};
    private static final ByteBuffer NO_RECORDS = ByteBuffer.allocate(0);

    private Fetchers() {}

    /** The SubscriptionState, which all patched objects of a consumer share. Before 3.5, some are inner objects of the fetcher. */
    static Object subscriptions(Object caller) throws ReflectiveOperationException {
        return Members.get(orSelf(caller, "this$0"), "subscriptions");
    }

    static Request.Settings settings(Object fetcher) throws ReflectiveOperationException {
        Object config = orSelf(fetcher, "fetchConfig");
        return new Request.Settings((Integer) Members.get(config, "minBytes"), (Integer) Members.get(config, "maxBytes"),
            (Integer) Members.get(config, "maxWaitMs"), (Integer) Members.get(config, "fetchSize"));
    }

    /** The member of a response's partition that has the offset up to which this consumer reads. */
    static String endOffsetName(Object fetcher) throws ReflectiveOperationException {
        Enum<?> level = (Enum<?>) Members.get(orSelf(fetcher, "fetchConfig"), "isolationLevel");
        return level.name().equals("READ_COMMITTED") ? "lastStableOffset" : "highWatermark";
    }

    /** It is 0 while all partitions are paused, because nothing is fetched then. */
    static int pausedCount(Object fetcher) throws ReflectiveOperationException {
        Object subscriptions = subscriptions(fetcher);
        int paused = ((Set<?>) Members.get(subscriptions, "pausedPartitions")).size();
        return paused < (Integer) Members.get(subscriptions, "numAssignedPartitions") ? paused : 0;
    }

    /** It takes no lock of the consumer, because another consumer's thread asks. */
    static boolean isUnassigned(Object fetcher) throws ReflectiveOperationException {
        return (Integer) Members.get(Members.get(subscriptions(fetcher), "assignment"), "size") == 0;
    }

    /** The FetchRequest.PartitionData of each partition of a FetchSessionHandler.Builder. */
    @SuppressWarnings("unchecked")
    static Map<Object, Object> partitions(Object builder) throws ReflectiveOperationException {
        return (Map<Object, Object>) Members.get(builder, "next");
    }

    /** A copy of a FetchRequest.PartitionData with another size. */
    static Object resized(Object data, int maxBytes) throws ReflectiveOperationException {
        Object topicId = Members.first(data, "topicId");
        Object offset = Members.get(data, "fetchOffset");
        Object start = Members.get(data, "logStartOffset");
        Object epoch = Members.get(data, "currentLeaderEpoch");
        Class<?> type = data.getClass();
        if (topicId == null) {
            return type.getConstructor(long.class, long.class, int.class, Optional.class).newInstance(offset, start, maxBytes, epoch);
        }
        Constructor<?> create = type.getConstructor(topicId.getClass(), long.class, long.class, int.class, Optional.class);
        return create.newInstance(topicId, offset, start, maxBytes, epoch);
    }

    /** The CompletedFetch objects that the consumer refers to. */
    static List<Object> buffered(Object fetcher) throws ReflectiveOperationException {
        Object buffer = orSelf(fetcher, "fetchBuffer");
        List<Object> fetches = new ArrayList<>((Collection<?>) Members.get(buffer, "completedFetches"));
        Object current = Members.get(buffer, "nextInLineFetch");
        if (current != null) {
            fetches.add(current);
        }
        return fetches;
    }

    /** Kafka refers to a consumed fetch, and so to its response, until it reads the next. Only the polling thread may call this. */
    static void dropConsumed(Object fetcher) throws ReflectiveOperationException {
        Object buffer = orSelf(fetcher, "fetchBuffer");
        Object current = Members.get(buffer, "nextInLineFetch");
        if (current != null && (Boolean) Members.get(current, "isConsumed")) {
            if (buffer == fetcher) {
                Members.set(fetcher, "nextInLineFetch", null);
            } else {
                // This takes the lock that the consumer's network thread uses.
                Members.call(buffer, "setNextInLineFetch", current.getClass(), null);
            }
        }
    }

    /** A CompletedFetch keeps its last decompressed record, but reads it again only after an exception. */
    static void dropLastRecord(Object fetch) throws ReflectiveOperationException {
        if (Members.get(fetch, "cachedRecordException") == null) {
            Members.set(fetch, "lastRecord", null);
        }
    }

    /** The selector refers to parsed responses until its next poll, which the classic consumer omits while it has records. */
    static void dropParsed(Object fetcher) throws ReflectiveOperationException {
        Lock lock = (Lock) Members.first(Members.first(fetcher, "client"), "lock");
        if (lock != null && lock.tryLock()) {
            try {
                Object receives = Members.first(selector(fetcher), "completedReceives");
                if (receives instanceof Map) {
                    ((Map<?, ?>) receives).clear();
                }
            } finally {
                lock.unlock();
            }
        }
    }

    /** The buffer of the response that is arriving from a broker. Any thread may ask, because this only reads fields. */
    static int arrivingBytes(Object fetcher, int broker) throws ReflectiveOperationException {
        Map<?, ?> channels = (Map<?, ?>) Members.first(selector(fetcher), "channels");
        Object channel = channels == null ? null : channels.get(Integer.toString(broker));
        ByteBuffer buffer = (ByteBuffer) Members.first(Members.first(channel, "receive"), "buffer");
        return buffer == null ? 0 : buffer.capacity();
    }

    /** The records of a partition are a slice of their response, and keep all of it on the heap. */
    static long responseBytes(List<Object> fetches) throws ReflectiveOperationException {
        Set<byte[]> responses = new HashSet<>();
        long bytes = 0;
        for (Object fetch : fetches) {
            ByteBuffer records = records(Members.get(fetch, "partitionData"));
            if (records.hasArray() && responses.add(records.array())) {
                bytes += records.array().length;
            }
        }
        return bytes;
    }

    static long decompressorBytes(List<Object> fetches) throws ReflectiveOperationException {
        long bytes = 0;
        for (Object fetch : fetches) {
            if (Members.get(fetch, "records") != null) {
                int codec = ((Enum<?>) Members.get(Members.get(fetch, "currentBatch"), "compressionType")).ordinal();
                bytes += DECOMPRESSOR_KIB[Math.min(codec, DECOMPRESSOR_KIB.length - 1)] << 10;
            }
        }
        return bytes;
    }

    static long blockBytes(List<Object> fetches) throws ReflectiveOperationException {
        long bytes = 0;
        for (Object fetch : fetches) {
            ByteBuffer batch = (ByteBuffer) Members.first(Members.get(fetch, "currentBatch"), "buffer");
            bytes += batch == null ? 0 : Batches.blockBytes(batch, 0, batch.limit());
        }
        return bytes;
    }

    /** The partitions from which a poll would return records. It would not from a paused one. */
    static List<Object> readable(Object fetcher) throws ReflectiveOperationException {
        Object subscriptions = subscriptions(fetcher);
        List<Object> partitions = new ArrayList<>();
        for (Object fetch : buffered(fetcher)) {
            if (!(Boolean) Members.get(fetch, "isConsumed") && records(Members.get(fetch, "partitionData")).hasRemaining()) {
                Object partition = Members.get(fetch, "partition");
                if ((Boolean) Members.call(subscriptions, "isFetchable", partition.getClass(), partition)) {
                    partitions.add(partition);
                }
            }
        }
        return partitions;
    }

    static ByteBuffer records(Object partitionData) throws ReflectiveOperationException {
        Object records = Members.get(partitionData, "records");
        return records == null ? NO_RECORDS : (ByteBuffer) Members.get(records, "buffer");
    }

    /** Logs with the consumer's own logger, which adds its client id. */
    static void log(Object fetcher, String level, String message) throws ReflectiveOperationException {
        Object log = Members.get(fetcher, "log");
        Method write = log.getClass().getMethod(level, String.class);
        write.setAccessible(true);
        write.invoke(log, message);
    }

    private static Object selector(Object fetcher) throws ReflectiveOperationException {
        return Members.first(Members.first(Members.first(fetcher, "client", "networkClientDelegate"), "client"), "selector");
    }

    private static Object orSelf(Object owner, String name) throws ReflectiveOperationException {
        Object member = Members.first(owner, name);
        return member == null ? owner : member;
    }
}
