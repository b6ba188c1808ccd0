package weir.agent.application.consumers;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import weir.agent.application.consumers.Request.Item;
import weir.agent.application.consumers.Request.Result;
import weir.agent.application.consumers.Shares.Share;

/**
 * Divides one consumer's share among its partitions that have a backlog, and decides which brokers it fetches from.
 *
 * <p>The other partitions keep their size, so a fetch session does not resend them, and only the size of the response limits them. A batch
 * above its partition's size arrives when that partition is the first with records. It soon is, because a served partition moves to the
 * end of its session, and from then on it asks for a whole batch.
 */
final class Account {
    /** A consumer that has not read for this long demands only what it uses. */
    static final long STALL_MS = 5000;
    /** A consumer with nothing to read may always wait for this many brokers, so that a slow one does not stop it. */
    private static final int MIN_BROKERS = 2;
    /** A partition is fast if it is fetched again within this time. */
    private static final long FAST_MS = 1000;
    /** A broker is slow, until its next response, once the consumer has waited this long for it. */
    private static final long SLOW_MS = 2500;
    private static final int MIN_WAIT_MS = 10;
    private static final int MIN_FETCH_BYTES = 4 << 10;
    /** Kafka's default for the largest batch. */
    private static final int FIRST_FETCH_BYTES = 1 << 20;
    /** A broker fills a size with a partial batch, which is fetched again. With this many batches, that wastes about an eighth. */
    private static final int TURN_BATCHES = 4;
    private static final int SUFFICIENT_BATCHES = 3;
    private static final int SUFFICIENT_DECOMPRESSOR_BYTES = 300 << 10;
    private static final long NOT_WAITING = Long.MAX_VALUE;

    /** Responses and decompressors. */
    long heldBytes;
    /** The buffers of responses that were partly received at the last count. */
    long arrivingBytes;
    /** The records of the last poll, or what the current one may reach. */
    long pollBytes;
    /** The mean size of a record in the last poll that had any. */
    long recordBytes;
    /** What the first fetches that are in flight might return. */
    long probeBytes;

    /** Whether the application has ever paused some partitions while it read others. Each may then keep a whole response for long. */
    private boolean pauses;
    /** The partitions that are paused now. */
    private int pausedCount;
    private final Request.Settings settings;
    private final Map<Object, Partition> partitions = new HashMap<>();
    private final Map<Integer, Stream> streams = new HashMap<>();
    private long expectedBytes;
    private int backlogs;
    /** The largest batch of the partitions with a backlog. */
    private long batchBytes;
    private boolean isCompressed;
    private long blockBytes;
    private long turns;
    private long activeMs;
    private long waitingSinceMs = NOT_WAITING;

    Account(Request.Settings settings) {
        this.settings = settings;
    }

    Set<Integer> brokers() {
        return streams.keySet();
    }

    long usedBytes() {
        return heldBytes + Math.max(expectedBytes, arrivingBytes) + pollBytes;
    }

    /** The share with which nothing would be lowered. First fetches count, or the first consumers to start would take the whole limit. */
    long demandBytes(long nowMs) {
        long wantedBytes = fetchDemandBytes() + 2 * pollBytes;
        return Math.max(usedBytes(), nowMs - activeMs > STALL_MS ? 0 : wantedBytes);
    }

    long fetchDemandBytes() {
        return (long) backlogs * settings.partitionBytes * 3 / 2 + probeBytes;
    }

    /** Enough for a fetch that waits for new records. */
    long smallFetchBytes() {
        return Math.max(FIRST_FETCH_BYTES, 2L * settings.minBytes);
    }

    /** The guide's sizing rule. */
    long sufficientBytes() {
        long largestBytes = partitions.values().stream().mapToLong(partition -> partition.batchBytes).max().orElse(0);
        long readerBytes = SUFFICIENT_BATCHES * Math.max(largestBytes, blockBytes) + (isCompressed ? SUFFICIENT_DECOMPRESSOR_BYTES : 0);
        return readerBytes * (1 + (pauses ? partitions.size() : 0)) + recordBytes;
    }

    void notePaused(int count) {
        pausedCount = count;
        pauses |= count > 0;
    }

    void assign(Set<?> assigned) {
        partitions.keySet().retainAll(assigned);
        count();
    }

    /** Forgets the requests that have failed. */
    void retainPending(Set<?> brokers) {
        streams.forEach((broker, stream) -> {
            if (!brokers.contains(broker)) {
                settle(stream);
            }
        });
    }

    /** A poll has ended with {@code bytes} of decompressed records. */
    void endPoll(long bytes, int records, long nowMs) {
        pollBytes = bytes;
        if (records > 0) {
            recordBytes = bytes / records;
            activeMs = nowMs;
        }
        waitingSinceMs = records > 0 ? NOT_WAITING : Math.min(waitingSinceMs, nowMs);
    }

    /** Notes where each partition is now, after any seek or change of its leader. */
    void offer(List<Request> requests, long nowMs) {
        for (Request request : requests) {
            Stream stream = streams.computeIfAbsent(request.broker, key -> new Stream());
            stream.turn = Long.MAX_VALUE;
            for (Item item : request.items) {
                Partition partition = partitions.computeIfAbsent(item.partition, key -> new Partition());
                partition.stream = stream;
                partition.nextOffset = item.offset;
                if (partition.hasBacklog() || !stream.isKnown) {
                    stream.turn = Math.min(stream.turn, partition.turn);
                    activeMs = nowMs;
                }
            }
        }
        count();
    }

    /** Brokers take turns while their responses do not fit. A fetch that only waits for new records needs no turn. */
    List<Request> plan(List<Request> requests, Collection<Object> readable, Share share, long nowMs) {
        List<Request> ready = ready(requests, readable, share);
        int waiting = ready.stream().mapToInt(request -> backlog(request).size()).sum();
        long spareBytes = Math.max(0, share.bytes - usedBytes()) / Math.max(1, waiting);
        List<Request> sent = new ArrayList<>();
        boolean isFull = false;
        for (Request request : ready) {
            Stream stream = streams.get(request.broker);
            long freeBytes = share.bytes - usedBytes();
            long bytes = size(request, share, spareBytes, nowMs);
            if (stream.needsTurn()) {
                isFull |= stream.isKnown ? bytes > freeBytes : FIRST_FETCH_BYTES > share.probeBytes;
                if (isFull && (!readable.isEmpty() || awaitsEnough(nowMs))) {
                    continue;
                }
            }
            stream.request = request;
            stream.sentMs = nowMs;
            stream.expectedBytes = bytes;
            expectedBytes += bytes;
            if (!stream.isKnown) {
                probeBytes += FIRST_FETCH_BYTES;
                share.probeBytes -= FIRST_FETCH_BYTES;
            }
            sent.add(request);
        }
        for (Request request : sent) {
            // A broker without records must not use up the time of those that wait for their turn.
            if (sent.size() < ready.size() && !streams.get(request.broker).isKnown) {
                request.maxWaitMs = 0;
            }
        }
        return sent;
    }

    void receive(int broker, List<Result> results, long nowMs) {
        long bytes = results.stream().mapToLong(result -> result.bytes).sum();
        heldBytes += bytes;
        arrivingBytes = Math.max(0, arrivingBytes - bytes);
        Stream stream = streams.get(broker);
        if (stream == null || stream.request == null) {
            // The agent was attached after this request.
            return;
        }
        Request request = stream.request;
        long tailBytes = 0;
        for (Result result : results) {
            Partition partition = partitions.get(result.partition);
            if (partition != null) {
                tailBytes += partition.hasBacklog() ? 0 : result.bytes;
                partition.receive(result, ++turns, nowMs);
                isCompressed |= result.isCompressed;
                blockBytes = Math.max(blockBytes, result.blockBytes);
            }
        }
        for (Item item : request.items) {
            Partition partition = partitions.get(item.partition);
            if (partition != null) {
                boolean isResponseCut = request.maxBytes < settings.maxBytes && !partition.isReserved;
                partition.isCut = partition.hasBacklog() && (isResponseCut || item.maxBytes < settings.partitionBytes);
                stream.cutMs = partition.isCut ? nowMs : stream.cutMs;
            }
        }
        settle(stream);
        // A broker that withholds a backlog, as under a quota or during a remote read, must not use up the turns of the others.
        stream.isSlow = bytes == 0 && stream.isKnown && stream.needsTurn();
        stream.isKnown = true;
        stream.tailBytes = Math.max(2 * tailBytes, stream.tailBytes / 2);
        count();
        if (bytes > 0) {
            stream.maxServed = maxServed(request, results, request.maxBytes - bytes);
        }
    }

    /** The number of partitions that got records, if the broker skipped another whose batch would have fitted. */
    private int maxServed(Request request, List<Result> results, long unusedBytes) {
        Set<Object> served = results.stream().filter(it -> it.bytes > 0).map(it -> it.partition).collect(Collectors.toSet());
        for (Item item : request.items) {
            Partition partition = partitions.get(item.partition);
            boolean fits = batchBytes <= Math.min(item.maxBytes, unusedBytes);
            if (fits && partition != null && partition.hasBacklog() && !served.contains(item.partition)) {
                return served.size();
            }
        }
        return Integer.MAX_VALUE;
    }

    /**
     * The requests in the order of their turns. Once the limit acts, a broker's records are read before it gets another request, as in
     * Kafka 4. Older releases would fetch until each partition has a response, which also upsets the order of the fetch session.
     */
    private List<Request> ready(List<Request> requests, Collection<Object> readable, Share share) {
        streams.values().forEach(stream -> stream.mustRead = false);
        for (Object name : readable) {
            Partition partition = partitions.get(name);
            if (partition != null) {
                partition.stream.mustRead = partition.stream.isCut || usedBytes() >= share.bytes;
            }
        }
        List<Request> ready = new ArrayList<>(requests);
        ready.removeIf(request -> streams.get(request.broker).mustRead);
        ready.sort(Comparator.comparingLong(request -> streams.get(request.broker).turn));
        return ready;
    }

    /** Lowers a request, and returns the likely size of its response. {@code spareBytes} are free for each partition that waits. */
    private long size(Request request, Share share, long spareBytes, long nowMs) {
        Stream stream = streams.get(request.broker);
        List<Item> backlog = backlog(request);
        long freeBytes = share.bytes - usedBytes();
        long maxBytes = Math.min(settings.maxBytes, share.responseBytes);
        // A third of the share is left for polls, decompressors, fast partitions and new backlogs.
        long evenBytes = Math.max(0, share.bytes - Math.max(share.bytes / 3, pollBytes)) / Math.max(1, backlogs);
        // The partitions that a broker serves get the parts of those that it skips. One more turn fits, and shows when it serves more.
        // Records that may stay paused leave every other partition half of its part.
        long partBytes = pauses ? Math.min(evenBytes, spareBytes - evenBytes / 2) : evenBytes;
        long grownBytes = (Math.min(maxBytes, partBytes * backlog.size()) - batchBytes) / (stream.maxServed + 1L);
        boolean takesFreeBytes = pauses && grownBytes <= evenBytes;
        // One paused partition keeps a whole response, so each response leaves room for the next.
        long keepableBytes = Math.max(freeBytes / 2, share.guaranteedBytes / Math.max(1, pausedCount));
        long budgetBytes = Math.min(maxBytes, takesFreeBytes ? keepableBytes : evenBytes * backlog.size());
        long turnBytes = Math.min(budgetBytes, Math.max(evenBytes, TURN_BATCHES * batchBytes));

        // The response ends after a whole turn. Otherwise the same partitions could get the remainder each time.
        long backlogBytes = 0;
        boolean fits = true;
        for (Item item : backlog) {
            Partition partition = partitions.get(item.partition);
            long bytes = Math.max(grownBytes, pauses ? partition.pausableBytes(evenBytes, spareBytes, nowMs) : turnBytes);
            if (bytes < item.maxBytes) {
                item.maxBytes = (int) Math.min(item.maxBytes, partition.inBatches(bytes, batchBytes));
                request.minBytes = Math.min(request.minBytes, 1);
            }
            fits &= backlogBytes == 0 || backlogBytes + item.maxBytes <= budgetBytes;
            backlogBytes += fits ? item.maxBytes : 0;
        }
        for (Item item : request.items) {
            Partition partition = partitions.get(item.partition);
            partition.isReserved = fits && partition.hasBacklog();
        }

        long tailBytes = 0;
        if (fits && backlog.size() < request.items.size()) {
            tailBytes = Math.max(0, Math.min(Math.max(share.idleBytes, stream.tailBytes), (freeBytes - backlogBytes) / 2));
        }
        request.maxBytes = (int) Math.min(maxBytes, Math.max(MIN_FETCH_BYTES, backlogBytes + tailBytes));
        lowerWait(request, stream, nowMs);
        long likelyBytes = Math.min(request.maxBytes, backlogBytes + Math.min(tailBytes, stream.tailBytes));
        return backlog.isEmpty() ? likelyBytes : Math.max(likelyBytes, batchBytes);
    }

    /** A broker must not wait because of a size that was lowered. */
    private void lowerWait(Request request, Stream stream, long nowMs) {
        if (request.maxBytes < settings.maxBytes) {
            // Whole batches may fill only half of a response.
            request.minBytes = Math.min(request.minBytes, request.maxBytes / 2);
        }
        if (stream.isCut && stream.needsTurn()) {
            request.minBytes = Math.min(request.minBytes, 1);
        } else if (stream.isCut) {
            // The partitions that were cut are paused, and their next fetch must follow this one. That costs an eighth of their time.
            request.maxWaitMs = (int) Math.min(request.maxWaitMs, Math.max(MIN_WAIT_MS, (nowMs - stream.cutMs) / 8));
        }
    }

    private List<Item> backlog(Request request) {
        List<Item> items = new ArrayList<>(request.items);
        items.removeIf(item -> !partitions.get(item.partition).hasBacklog());
        return items;
    }

    /** Whether enough brokers have their turn, of which one is not slow. */
    private boolean awaitsEnough(long nowMs) {
        int count = 0;
        boolean areAllSlow = true;
        for (Stream stream : streams.values()) {
            if (stream.request != null && stream.needsTurn()) {
                stream.isSlow |= Math.max(stream.sentMs, waitingSinceMs) < nowMs - SLOW_MS;
                areAllSlow &= stream.isSlow;
                count++;
            }
        }
        return count >= MIN_BROKERS && !areAllSlow;
    }

    private void settle(Stream stream) {
        if (stream.request != null) {
            expectedBytes -= stream.expectedBytes;
            probeBytes -= stream.isKnown ? 0 : FIRST_FETCH_BYTES;
            stream.request = null;
        }
    }

    private void count() {
        backlogs = 0;
        batchBytes = 0;
        for (Stream stream : streams.values()) {
            stream.isCut = false;
            stream.isUsed = stream.request != null;
        }
        for (Partition partition : partitions.values()) {
            partition.stream.isUsed = true;
            if (partition.hasBacklog()) {
                backlogs++;
                batchBytes = Math.max(batchBytes, partition.batchBytes);
                partition.stream.isCut |= partition.isCut;
            }
        }
        streams.values().removeIf(stream -> !stream.isUsed);
    }

    /** The fetches from one broker. */
    private static final class Stream {
        /** Null unless it is in flight. */
        Request request;
        long sentMs;
        long expectedBytes;
        /** Twice the recent records of partitions that had no known backlog. */
        long tailBytes;
        /** The most partitions that it serves in a response. Kafka 3.9 reads only one from its remote store. */
        int maxServed = Integer.MAX_VALUE;
        /** The oldest turn of the partitions of its latest request that may have a backlog. */
        long turn;
        /** Whether one of its partitions is cut, and when the last one was. */
        boolean isCut;
        long cutMs;
        /** Whether the broker has ever responded. */
        boolean isKnown;
        boolean isSlow;
        boolean isUsed;
        boolean mustRead;

        boolean needsTurn() {
            return turn != Long.MAX_VALUE;
        }
    }

    private static final class Partition {
        Stream stream;
        long nextOffset;
        long endOffset;
        /** The largest recent batch, or 0 before the first. */
        long batchBytes;
        long receivedBytes;
        long receivedMs;
        /** It orders the partitions by their last records. */
        long turn;
        /** Whether the size of its latest request included its own. */
        boolean isReserved;
        /** Whether its last response might have had more without the limit. */
        boolean isCut;

        boolean hasBacklog() {
            return nextOffset < endOffset;
        }

        void receive(Result result, long newTurn, long nowMs) {
            endOffset = result.endOffset;
            if (result.batchBytes > 0) {
                nextOffset = result.nextOffset;
                batchBytes = Math.max(result.batchBytes, (batchBytes + result.batchBytes) / 2);
                receivedBytes = result.bytes;
                receivedMs = nowMs;
                turn = newTurn;
            }
        }

        /** A fast partition grows beyond its even part, into half of what the slow ones leave. */
        long pausableBytes(long evenBytes, long spareBytes, long nowMs) {
            long fastBytes = nowMs - receivedMs < FAST_MS ? Math.min(3 * receivedBytes, spareBytes / 2) : 0;
            return Math.max(fastBytes, Math.min(evenBytes, spareBytes));
        }

        /** Rounds down to whole batches, with a margin for slightly larger ones. Only a batch that it has seen raises its size. */
        long inBatches(long bytes, long guessedBytes) {
            long unitBytes = batchBytes > 0 ? batchBytes : Math.min(bytes, guessedBytes);
            long wholeBytes = unitBytes == 0 ? bytes : Math.max(1, bytes / unitBytes) * unitBytes;
            return wholeBytes + unitBytes / 32 + 1;
        }
    }
}
