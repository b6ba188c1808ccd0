package weir.agent.application.consumers;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.LockSupport;
import weir.agent.MemoryProbe;
import weir.agent.core.Clock;
import weir.agent.core.Members;
import weir.agent.hook.Hook;

/**
 * Applies the policy to one of Kafka's consumers. The {@link Shares} are the lock of all accounts, and Kafka is called only outside it.
 * Kafka serializes the events of fetches, and those of polls, but the two kinds can run on different threads.
 */
final class LimitedConsumer {
    /** Other threads count for a consumer that has not done so for this long. */
    static final long ABSENT_MS = 1000;
    /** A poll that neither starts nor finishes a fetch frees nothing, except after a seek. Such polls count only this often. */
    private static final long COUNT_MS = 100;
    /** Kafka does not wait while it has fetched records, so a poll that the guard holds would spin until its timeout. */
    private static final long HELD_ROUND_MS = 20;

    private final Shares shares;
    private final Account account;
    private final WeakReference<Object> owner;
    private final Request.Settings settings;
    private final String endOffsetName;

    /** The requests that Kafka is building, by broker. */
    private final Map<Object, Request> planned = new HashMap<>();
    private Object assignmentId;
    /** While this equals {@link #counts}, the consumer is still reading the records for which all its requests were deferred. */
    private long deferredCounts = -1;

    private long pollBytes;
    private long grantedBytes;
    /** What the guard allows the current or the last poll. */
    private long guardedBytes = Long.MAX_VALUE;
    private int pollRecords;
    private int bytesReadBefore;
    /** The most that were open at once, because Kafka caches their buffers. */
    private volatile long decompressorBytes;
    private volatile long queuedRecords;
    private boolean mustCount;
    private volatile long counts;
    private volatile long countedMs = Clock.nowMs();
    /** It tells whether the application still has the last poll. */
    private volatile WeakReference<Object> lastRecord = new WeakReference<>(null);

    LimitedConsumer(Shares shares, Object fetcher) throws ReflectiveOperationException {
        this.shares = shares;
        owner = new WeakReference<>(fetcher);
        settings = Fetchers.settings(fetcher);
        endOffsetName = Fetchers.endOffsetName(fetcher);
        Object subscriptions = Fetchers.subscriptions(fetcher);
        synchronized (shares) {
            account = shares.open(subscriptions, settings);
        }
    }

    /** Returns what Kafka uses in place of {@code value}. */
    Object handle(Hook hook, Object caller, Object value, Object argument) throws ReflectiveOperationException {
        Object fetcher = owner.get();
        if (fetcher == null) {
            return value;
        }
        switch (hook) {
            case REQUESTS:
                plan(fetcher, (Map<?, ?>) value);
                return value;
            case RESPONSE:
                receive(fetcher, Integer.parseInt((String) Members.get(argument, "destination")), (Map<?, ?>) value);
                return value;
            case ROUND:
                if (guardedBytes == 0) {
                    LockSupport.parkNanos(Math.min(HELD_ROUND_MS, (Long) Members.get(argument, "remainingMs")) * 1_000_000);
                    Members.get(argument, "update");
                }
                return value;
            case POLL_START:
                guardedBytes = MemoryProbe.active.grantBytes(this);
                return guardedBytes == 0 ? 0 : value;
            case READ:
                bytesReadBefore = (Integer) Members.get(caller, "bytesRead");
                return (int) Math.max(1, Math.min((Integer) value, remainingPollBytes()));
            case READ_DONE:
                endRead(caller, (List<?>) value);
                return value;
            case REMAINING:
                return (Integer) value > 0 && pollRecords > 0 && remainingPollBytes() == 0 ? 0 : value;
            case POLL_DONE:
                endPoll(fetcher);
                return value;
            default:
                Request request = planned.get(Members.get(argument, "id"));
                return request == null ? value : setting(hook, request);
        }
    }

    /** What is on the heap now. Unlike the account, this has no response that is still at its broker. */
    long usedBytes() throws ReflectiveOperationException {
        long arrivingBytes = arrivingBytes();
        synchronized (shares) {
            return countedBytes() - account.arrivingBytes + arrivingBytes + queuedRecords * account.recordBytes;
        }
    }

    /** The same as of the last count, and without the records in the queues of Kafka Streams, which no share bounds. */
    long countedBytes() {
        synchronized (shares) {
            return account.heldBytes + account.arrivingBytes + (lastRecord.get() == null ? 0 : account.pollBytes);
        }
    }

    /** A consumer also frees memory without a poll, when it unsubscribes or the application drops its records. */
    void countIfAbsent() throws ReflectiveOperationException {
        Object fetcher = owner.get();
        if (fetcher != null && Clock.nowMs() - countedMs > ABSENT_MS) {
            count(Fetchers.buffered(fetcher));
            boolean isUnassigned = Fetchers.isUnassigned(fetcher);
            synchronized (shares) {
                account.pollBytes = lastRecord.get() == null ? 0 : account.pollBytes;
                if (isUnassigned) {
                    account.retainPending(Collections.emptySet());
                }
            }
        }
    }

    private void count(List<Object> fetches) throws ReflectiveOperationException {
        long heldBytes = Fetchers.responseBytes(fetches) + Fetchers.blockBytes(fetches) + decompressorBytes;
        long arrivingBytes = arrivingBytes();
        synchronized (shares) {
            account.heldBytes = heldBytes;
            account.arrivingBytes = arrivingBytes;
        }
    }

    private long arrivingBytes() throws ReflectiveOperationException {
        long bytes = 0;
        List<Integer> brokers;
        synchronized (shares) {
            brokers = new ArrayList<>(account.brokers());
        }
        for (int broker : brokers) {
            bytes += Fetchers.arrivingBytes(owner.get(), broker);
        }
        return bytes;
    }

    private static int setting(Hook hook, Request request) {
        return hook == Hook.MAX_WAIT ? request.maxWaitMs : hook == Hook.MIN_BYTES ? request.minBytes : request.maxBytes;
    }

    private void plan(Object fetcher, Map<?, ?> builders) throws ReflectiveOperationException {
        planned.clear();
        long seenCounts = counts;
        if (builders.isEmpty() || deferredCounts == seenCounts) {
            builders.clear();
            return;
        }
        List<Request> requests = new ArrayList<>();
        for (Map.Entry<?, ?> builder : builders.entrySet()) {
            Request request = new Request((Integer) Members.get(builder.getKey(), "id"), settings);
            for (Map.Entry<Object, Object> partition : Fetchers.partitions(builder.getValue()).entrySet()) {
                request.add(partition.getKey(), (Long) Members.get(partition.getValue(), "fetchOffset"));
            }
            requests.add(request);
        }
        // This order decides the first turns. If it were fixed, short-lived consumers would rarely read from the last broker.
        Collections.shuffle(requests, ThreadLocalRandom.current());
        followSubscriptions(fetcher);
        List<Object> readable = Fetchers.readable(fetcher);
        Set<?> pending = (Set<?>) Members.get(fetcher, "nodesWithPendingFetchRequests");
        synchronized (shares) {
            account.retainPending(pending);
            shares.plan(account, requests, readable, Clock.nowMs()).forEach(request -> planned.put(request.broker, request));
        }
        deferredCounts = planned.isEmpty() && !readable.isEmpty() ? seenCounts : -1;
        for (Object node : new ArrayList<>(builders.keySet())) {
            Request request = planned.get(Members.get(node, "id"));
            if (request == null) {
                builders.remove(node);
            } else {
                resize(Fetchers.partitions(builders.get(node)), request);
            }
        }
    }

    private void resize(Map<Object, Object> partitions, Request request) throws ReflectiveOperationException {
        for (Request.Item item : request.items) {
            if (item.maxBytes < settings.partitionBytes) {
                partitions.put(item.partition, Fetchers.resized(partitions.get(item.partition), item.maxBytes));
            }
        }
    }

    private void followSubscriptions(Object fetcher) throws ReflectiveOperationException {
        Object subscriptions = Fetchers.subscriptions(fetcher);
        Object id = Members.get(subscriptions, "assignmentId");
        Set<?> assigned = id.equals(assignmentId) ? null : (Set<?>) Members.get(subscriptions, "assignedPartitions");
        assignmentId = id;
        int pausedCount = Fetchers.pausedCount(fetcher);
        synchronized (shares) {
            account.notePaused(pausedCount);
            if (assigned != null) {
                account.assign(assigned);
            }
        }
    }

    private void receive(Object fetcher, int broker, Map<?, ?> partitions) throws ReflectiveOperationException {
        followSubscriptions(fetcher);
        Fetchers.dropParsed(fetcher);
        deferredCounts = -1;
        List<Request.Result> results = new ArrayList<>();
        for (Map.Entry<?, ?> partition : partitions.entrySet()) {
            Request.Result result = Batches.summarize(Fetchers.records(partition.getValue()));
            result.partition = partition.getKey();
            result.endOffset = (Long) Members.get(partition.getValue(), endOffsetName);
            results.add(result);
        }
        synchronized (shares) {
            account.receive(broker, results, Clock.nowMs());
        }
    }

    private long remainingPollBytes() {
        if (pollBytes >= grantedBytes) {
            synchronized (shares) {
                grantedBytes = shares.extendPoll(account, pollBytes, Clock.nowMs());
            }
        }
        return Math.max(0, Math.min(grantedBytes, guardedBytes) - pollBytes);
    }

    private void endRead(Object fetch, List<?> records) throws ReflectiveOperationException {
        mustCount |= bytesReadBefore == 0 || (Boolean) Members.get(fetch, "isConsumed");
        if (!records.isEmpty()) {
            pollRecords += records.size();
            pollBytes += (Integer) Members.get(fetch, "bytesRead") - bytesReadBefore;
            pollBytes += (long) records.size() * MemoryProbe.RECORD_OVERHEAD_BYTES;
            lastRecord = new WeakReference<>(records.get(records.size() - 1));
            Fetchers.dropLastRecord(fetch);
        }
    }

    /** The buffer has all fetches again here. A poll takes out the paused ones while it runs. */
    private void endPoll(Object fetcher) throws ReflectiveOperationException {
        Fetchers.dropConsumed(fetcher);
        long nowMs = Clock.nowMs();
        boolean isCounting = mustCount || pollRecords == 0 || nowMs - countedMs > COUNT_MS;
        if (isCounting) {
            List<Object> fetches = Fetchers.buffered(fetcher);
            decompressorBytes = Math.max(decompressorBytes, Fetchers.decompressorBytes(fetches));
            count(fetches);
            queuedRecords = StreamsQueues.records(fetcher);
            countedMs = nowMs;
            counts++;
            mustCount = false;
        }
        long adviceMib;
        synchronized (shares) {
            account.endPoll(pollBytes, pollRecords, nowMs);
            adviceMib = isCounting && pollRecords > 0 ? shares.takeAdviceMib() : 0;
        }
        if (pollBytes > 0) {
            MemoryProbe.active.delivered(this, pollBytes);
        }
        pollBytes = 0;
        grantedBytes = 0;
        pollRecords = 0;
        if (adviceMib > 0) {
            Fetchers.log(fetcher, "warn", "The consumers exceed the soft limit of weir's agent, because each consumer and each paused "
                + "partition needs whole batches; set memory=" + adviceMib + "MiB, or produce smaller batches");
        }
    }
}
