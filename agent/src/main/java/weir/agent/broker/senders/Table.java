package weir.agent.broker.senders;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;

/** The largest request of each sender, for the largest senders of the last hour and the most recent others. Time is an argument. */
public final class Table {
    public static final Table OFF = new Table(Long.MAX_VALUE);
    static final int MAX_ROWS = 32;
    static final int LARGEST_ROWS = MAX_ROWS / 2;
    static final long LARGEST_AGE_MS = TimeUnit.HOURS.toMillis(1);
    static final long LOG_INTERVAL_NS = TimeUnit.MINUTES.toNanos(1);
    /** Smaller requests are ignored. */
    public final long minBytes;
    /** The least recent sender is first. */
    private final Map<String, Row> rows = new LinkedHashMap<>();
    /** The largest request since the last log line, with the count of all senders. */
    private Row unlogged = new Row();
    private Long loggedAtNs;

    public Table(long minBytes) {
        this.minBytes = minBytes;
    }

    /** Lists a request that has begun. */
    public synchronized void announce(String sender, int bytes, String topics, long nowMs) {
        if (bytes < minBytes) {
            return;
        }
        Row row = rows.containsKey(sender) ? rows.remove(sender) : new Row();
        row.update(sender, bytes, topics, nowMs);
        rows.put(sender, row);
        if (rows.size() > MAX_ROWS) {
            List<Row> kept = rows.values().stream().filter(it -> nowMs - it.lastMs < LARGEST_AGE_MS).sorted(Row.LARGEST_FIRST)
                .limit(LARGEST_ROWS).collect(Collectors.toList());
            rows.remove(rows.values().stream().filter(it -> !kept.contains(it)).findFirst().get().sender);
        }
    }

    /** Lists, counts and logs a request that is complete, has failed or was abandoned. */
    public synchronized void add(String sender, int bytes, String topics, long nowMs) {
        if (bytes >= minBytes) {
            announce(sender, bytes, topics, nowMs);
            rows.get(sender).count++;
            unlogged.update(sender, bytes, topics, nowMs);
            unlogged.count++;
        }
    }

    public synchronized List<String> rows() {
        List<String> lines = new ArrayList<>();
        rows.values().stream().sorted(Row.LARGEST_FIRST)
            .forEach(row -> lines.add(row + " count=" + row.count + " last=" + Instant.ofEpochSecond(row.lastMs / 1000)));
        return lines;
    }

    /** Null if there is nothing new, or if the last line is too recent. */
    public synchronized String takeLogLine(long nowNs) {
        if (unlogged.count == 0 || loggedAtNs != null && nowNs - loggedAtNs < LOG_INTERVAL_NS) {
            return null;
        }
        String line = "large request " + unlogged + " suppressed=" + (unlogged.count - 1);
        unlogged = new Row();
        loggedAtNs = nowNs;
        return line;
    }

    private static final class Row {
        static final Comparator<Row> LARGEST_FIRST = Comparator.<Row>comparingInt(row -> -row.bytes).thenComparingLong(row -> -row.lastMs);
        String sender;
        String topics;
        int bytes;
        long count;
        long lastMs;

        void update(String from, int sizeBytes, String names, long nowMs) {
            if (sizeBytes > bytes || sizeBytes == bytes && !names.isEmpty()) {
                sender = from;
                bytes = sizeBytes;
                topics = names;
            }
            lastMs = nowMs;
        }

        @Override
        public String toString() {
            return "bytes=" + bytes + " " + sender + " topics=" + topics;
        }
    }
}
