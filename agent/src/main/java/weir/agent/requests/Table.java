package weir.agent.requests;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** The largest request of each sender, for a bounded number of senders. Time is an argument. */
final class Table {
    static final int MAX_ROWS = 32;
    static final long LOG_INTERVAL_NS = TimeUnit.MINUTES.toNanos(1);
    private final Map<String, Row> rows = new HashMap<>();
    /** The largest request since the last log line, with the count of all senders. */
    private Row unlogged = new Row();
    private Long loggedAtNs;

    synchronized void add(String sender, int bytes, String topics, long nowMs) {
        unlogged.add(sender, bytes, topics, nowMs);
        rows.computeIfAbsent(sender, key -> new Row()).add(sender, bytes, topics, nowMs);
        if (rows.size() > MAX_ROWS) {
            rows.remove(Collections.max(rows.values(), Row.LARGEST_FIRST).sender);
        }
    }

    synchronized List<String> rows() {
        List<String> lines = new ArrayList<>();
        rows.values().stream().sorted(Row.LARGEST_FIRST)
            .forEach(row -> lines.add(row + " count=" + row.count + " last=" + Instant.ofEpochSecond(row.lastMs / 1000)));
        return lines;
    }

    /** Null if there is nothing new, or if the last line is too recent. */
    synchronized String takeLogLine(long nowNs) {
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

        void add(String from, int sizeBytes, String names, long nowMs) {
            if (sizeBytes >= bytes) {
                sender = from;
                bytes = sizeBytes;
                topics = names;
            }
            count++;
            lastMs = nowMs;
        }

        @Override
        public String toString() {
            return "bytes=" + bytes + " " + sender + " topics=" + topics;
        }
    }
}
