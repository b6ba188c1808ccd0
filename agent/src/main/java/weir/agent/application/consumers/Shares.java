package weir.agent.application.consumers;

import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * Divides a soft limit among consumers, by demand. It and its {@link Account}s are pure: time is an argument. They are not thread-safe.
 *
 * <p>A consumer's share covers its responses, held or expected, its decompressors and its last poll. It gets less while others use the
 * limit, but an eighth of the limit is always divided, so what paused and leaked consumers hold stops no other. Nothing waits for another
 * consumer, so nothing can deadlock.
 */
final class Shares {
    private static final int MIB = 1 << 20;

    /** Under memory=auto, nothing else needs the limit. So a poll may also use the half of its share that the fetches do not want. */
    boolean isAuto;

    /** The setting, and the part of it that the producers and the heap leave. */
    private long limitBytes;
    private long availableBytes;
    /** A consumer that is collected without a close disappears. */
    private final Map<Object, Account> accounts = new WeakHashMap<>();
    private long advisedBytes;

    Shares(long limitBytes) {
        resize(limitBytes, limitBytes);
    }

    void resize(long newLimitBytes, long newAvailableBytes) {
        advisedBytes = newLimitBytes == limitBytes ? advisedBytes : 0;
        limitBytes = newLimitBytes;
        availableBytes = newAvailableBytes;
    }

    long usedBytes() {
        return accounts.values().stream().mapToLong(Account::usedBytes).sum();
    }

    long demandBytes(long nowMs) {
        return accounts.values().stream().mapToLong(account -> account.demandBytes(nowMs)).sum();
    }

    Account open(Object consumer, Request.Settings settings) {
        return accounts.computeIfAbsent(consumer, key -> new Account(settings));
    }

    void close(Object consumer) {
        accounts.remove(consumer);
    }

    /** Sizes the requests that Kafka is about to send, and returns those to send now. A poll would return records of {@code readable}. */
    List<Request> plan(Account account, List<Request> requests, Collection<Object> readable, long nowMs) {
        account.offer(requests, nowMs);
        return account.plan(requests, readable, share(account, nowMs), nowMs);
    }

    /**
     * The decompressed bytes up to which a poll that has {@code bytes} may go on. A poll may use half of the share. That is granted in
     * steps, so that concurrent polls count each other and a small one reserves little.
     */
    long extendPoll(Account account, long bytes, long nowMs) {
        long stepBytes = Math.max(Math.max(MIB, 2 * bytes), account.pollBytes);
        long shareBytes = share(account, nowMs).bytes;
        long maxBytes = Math.max(shareBytes / 2, isAuto ? shareBytes - Math.max(account.heldBytes, account.fetchDemandBytes()) : 0);
        account.pollBytes = Math.max(bytes, Math.min(stepBytes, maxBytes));
        return account.pollBytes;
    }

    /** A limit in MiB that would hold, if this one is exceeded by a quarter and so is the last advice. Otherwise 0. */
    long takeAdviceMib() {
        long heldBytes = 0;
        for (Account account : accounts.values()) {
            heldBytes += account.heldBytes + account.arrivingBytes + account.pollBytes;
        }
        if (heldBytes / 5 * 4 <= Math.max(limitBytes, advisedBytes)) {
            return 0;
        }
        advisedBytes = Math.max(heldBytes, accounts.values().stream().mapToLong(Account::sufficientBytes).sum());
        return (advisedBytes + MIB - 1) / MIB;
    }

    private Share share(Account account, long nowMs) {
        long[] demands = new long[accounts.size()];
        int others = 0;
        int streams = 0;
        long freeBytes = availableBytes;
        Share share = new Share();
        share.probeBytes = availableBytes / 4;
        for (Account each : accounts.values()) {
            streams += each.brokers().size();
            share.probeBytes -= each.probeBytes;
            if (each != account) {
                freeBytes -= each.usedBytes();
                demands[others++] = each.demandBytes(nowMs);
            }
        }
        Arrays.sort(demands, 0, others);
        share.guaranteedBytes = rest(demands, others, availableBytes / 8);
        share.bytes = Math.max(share.guaranteedBytes, Math.min(freeBytes, rest(demands, others, availableBytes)));
        share.probeBytes = Math.min(share.probeBytes, share.bytes - account.usedBytes() - account.probeBytes);
        share.idleBytes = Math.min(availableBytes / 8 / Math.max(1, streams), isAuto ? Long.MAX_VALUE : account.smallFetchBytes());
        share.responseBytes = availableBytes / 2;
        return share;
    }

    /** What max-min fairness gives an unlimited demand beside the first {@code count} of the sorted demands. */
    private static long rest(long[] demands, int count, long poolBytes) {
        long restBytes = poolBytes;
        int index = 0;
        while (index < count && demands[index] <= restBytes / (count + 1 - index)) {
            restBytes -= demands[index++];
        }
        return restBytes / (count + 1 - index);
    }

    /** What one consumer may use now. */
    static final class Share {
        long bytes;
        /** The part that does not depend on what others hold. */
        long guaranteedBytes;
        /**
         * For one fetch without a known backlog. All of those may receive records at once, so together they get an eighth.
         * Under memory=auto it has no further limit, because a first fetch that omits partitions can leave later polls uneven.
         */
        long idleBytes;
        /** For first fetches from brokers, whose batches may have any size. */
        long probeBytes;
        /** For one response, which stays on the heap until all its partitions have been read. */
        long responseBytes;
    }
}
