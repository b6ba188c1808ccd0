package weir.agent.broker.pool;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** What a pool remembers of a sender between its attempts: its place in the queue, and how long it can wait. A null key has no entry. */
final class SenderPlaces {
    static final int MAX_SENDERS = 4096;
    /** An abandoned wait is remembered for this long. */
    static final long MEMORY_NS = TimeUnit.MINUTES.toNanos(5);
    /** A client that has timed out is back within this time: reconnect.backoff.max.ms is 1 s by default. */
    private static final long RECONNECT_NS = TimeUnit.SECONDS.toNanos(2);
    private static final long NONE = Long.MAX_VALUE;
    /** The least recently used entry is first. */
    private final Map<Object, Entry> entries = new LinkedHashMap<>(16, 0.75f, true);

    /** Long.MAX_VALUE if the sender has no place. */
    long placeOf(Object key) {
        Entry entry = entries.get(key);
        return entry == null ? NONE : entry.place;
    }

    /** The shortest wait after which the sender has recently given up, or Long.MAX_VALUE. */
    long abandonedAfterNs(Object key, long nowNs) {
        Entry entry = entries.get(key);
        return entry == null || nowNs - entry.abandonedAtNs >= MEMORY_NS ? NONE : entry.abandonedAfterNs;
    }

    void keep(Object key, long place) {
        if (key != null) {
            entry(key).place = place;
        }
    }

    void forget(Object key) {
        Entry entry = entries.get(key);
        if (entry != null) {
            entry.place = NONE;
            if (entry.abandonedAfterNs == NONE) {
                entries.remove(key);
            }
        }
    }

    void recordAttempt(Object key, long ticket) {
        Entry entry = entries.get(key);
        if (entry != null) {
            entry.lastTicket = ticket;
        }
    }

    /** If an attempt has outlasted the abandoned one and no retry has come, that was no timeout. Returns whether it is forgotten now. */
    boolean disproveTimeout(Object key, long ticket, long waitedNs) {
        Entry entry = entries.get(key);
        boolean isDisproved = entry != null && entry.lastTicket == ticket && waitedNs > entry.abandonedAgeNs + RECONNECT_NS;
        if (isDisproved) {
            entry.abandonedAfterNs = NONE;
        }
        return isDisproved;
    }

    /** {@code ageNs} covers the wait and the transfer. */
    void recordAbandoned(Object key, long waitedNs, long ageNs, long nowNs) {
        if (key != null && waitedNs <= abandonedAfterNs(key, nowNs)) {
            Entry entry = entry(key);
            entry.abandonedAfterNs = waitedNs;
            entry.abandonedAgeNs = ageNs;
            entry.abandonedAtNs = nowNs;
        }
    }

    private Entry entry(Object key) {
        Entry entry = entries.computeIfAbsent(key, it -> new Entry());
        if (entries.size() > MAX_SENDERS) {
            entries.remove(entries.keySet().iterator().next());
        }
        return entry;
    }

    private static final class Entry {
        long place = NONE;
        long abandonedAfterNs = NONE;
        long abandonedAgeNs;
        long abandonedAtNs;
        long lastTicket;
    }
}
