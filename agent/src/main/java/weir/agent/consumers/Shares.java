package weir.agent.consumers;

import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * Divides a soft limit among the fetches of consumers, by demand. It is pure: time is an argument. It is not thread-safe.
 *
 * <p>A stream is the fetches of one consumer from one broker. Its demand is twice its recent responses, so it doubles while there is a
 * backlog and vanishes when there is none. Half of the limit is divided among the demands, because a stream has two responses on the heap:
 * Kafka refers to the last one until it reads the next. A fetch gets less if the limit is in use, but an eighth is always divided, so
 * what paused and leaked consumers hold stops no other. Nothing waits for another consumer, so nothing can deadlock.
 */
final class Shares {
    static final int MIN_FETCH_BYTES = 4 << 10;
    /** A stream loses its demand if it has not fetched for this long, plus twice the interval of the stream that is being sized. */
    static final long STALL_MS = 5000;
    /** Kafka's default size for one partition. */
    private static final int FIRST_FETCH_BYTES = 1 << 20;

    private final long limitBytes;
    /** A consumer that is collected without a close disappears. */
    private final Map<Object, Account> accounts = new WeakHashMap<>();

    Shares(long limitBytes) {
        this.limitBytes = limitBytes;
    }

    /** The max_bytes of a fetch that is about to be sent. {@code minBytes} and {@code maxBytes} are the consumer's settings. */
    int request(Object consumer, int broker, int minBytes, int maxBytes, long nowMs) {
        Account account = accounts.computeIfAbsent(consumer, key -> new Account());
        Stream stream = account.streams.computeIfAbsent(broker, key -> new Stream(nowMs));
        stream.intervalMs = Math.max(nowMs - stream.requestedMs, stream.intervalMs * 3 / 4);
        stream.requestedMs = nowMs;
        stream.expectedBytes = 0;
        account.requestedMs = nowMs;

        // Consumers that are equally slow count each other, however long they take between fetches.
        long activeSinceMs = nowMs - STALL_MS - 2 * stream.intervalMs;
        long freeBytes = limitBytes;
        long[] demands = new long[accounts.size()];
        int active = 0;
        for (Account other : accounts.values()) {
            freeBytes -= other.heldBytes;
            for (Stream each : other.streams.values()) {
                if (each.requestedMs >= activeSinceMs) {
                    freeBytes -= each.expectedBytes;
                    demands = active < demands.length ? demands : Arrays.copyOf(demands, 2 * active);
                    demands[active++] = each.demandBytes;
                }
            }
        }
        // Streams without demand may all receive records at once, so together they ask for an eighth.
        long bytes = Math.min(Math.max(FIRST_FETCH_BYTES, 2L * minBytes), limitBytes / 8 / active);
        if (stream.demandBytes > bytes) {
            Arrays.sort(demands, 0, active);
            long available = Math.max(freeBytes, level(demands, active, limitBytes / 8));
            bytes = Math.min(stream.demandBytes, Math.min(available, level(demands, active, limitBytes / 2)));
        }
        stream.sizeBytes = (int) Math.min(maxBytes, Math.max(bytes, MIN_FETCH_BYTES));
        stream.expectedBytes = Math.min(stream.sizeBytes, stream.demandBytes);
        return stream.sizeBytes;
    }

    /** The min_bytes of a fetch of {@code sizeBytes}. Whole batches may fill only half of it, and a broker must not wait for more. */
    static int minBytes(int minBytes, int maxBytes, int sizeBytes) {
        return sizeBytes < maxBytes ? Math.min(minBytes, sizeBytes / 2) : minBytes;
    }

    /** A response with {@code bytes} of records has arrived. */
    void receive(Object consumer, int broker, long bytes) {
        Account account = accounts.get(consumer);
        Stream stream = account == null ? null : account.streams.get(broker);
        if (stream != null) {
            account.heldBytes += bytes;
            stream.expectedBytes = 0;
            stream.demandBytes = Math.max(2 * bytes, stream.demandBytes / 2);
        }
    }

    /** Notes the responses that a consumer refers to. Returns whether they exceed one fetch from each broker, so it should read first. */
    boolean hold(Object consumer, long bytes) {
        Account account = accounts.get(consumer);
        if (account == null) {
            return false;
        }
        account.heldBytes = bytes;
        long roundBytes = 0;
        for (Stream stream : account.streams.values()) {
            roundBytes += stream.requestedMs >= account.requestedMs - STALL_MS ? stream.sizeBytes : 0;
        }
        return bytes > roundBytes;
    }

    void close(Object consumer) {
        accounts.remove(consumer);
    }

    int consumers() {
        return accounts.size();
    }

    long heldBytes() {
        return accounts.values().stream().mapToLong(account -> account.heldBytes).sum();
    }

    /** The size to which the larger of the sorted demands must be cut so that all fit in {@code poolBytes} (max-min fairness). */
    private static long level(long[] demands, int count, long poolBytes) {
        long restBytes = poolBytes;
        for (int index = 0; index < count; index++) {
            if (demands[index] > restBytes / (count - index)) {
                return restBytes / (count - index);
            }
            restBytes -= demands[index];
        }
        return poolBytes;
    }

    private static final class Account {
        final Map<Integer, Stream> streams = new HashMap<>();
        long heldBytes;
        long requestedMs;
    }

    private static final class Stream {
        long requestedMs;
        /** The longest recent time between two fetches. */
        long intervalMs;
        long demandBytes;
        /** The likely size of the response that is in flight. */
        long expectedBytes;
        int sizeBytes;

        Stream(long nowMs) {
            requestedMs = nowMs;
        }
    }
}
