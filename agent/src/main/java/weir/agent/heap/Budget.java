package weir.agent.heap;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;

/** The two pools of the option heap, and the counts of what the limit has done. Without a limit, the pools only count. */
public final class Budget {
    /** This covers a batch of Kafka's default maximum size, with the request or response around it. */
    public static final int SMALL_BYTES = (1 << 20) + (64 << 10);
    public final Pool clients = new Pool("clients");
    public final Pool replicas = new Pool("replicas");
    public final AtomicLong shortenedReads = new AtomicLong();
    public final AtomicLong emptyReads = new AtomicLong();
    public final AtomicLong failedAllocations = new AtomicLong();
    private final AtomicLong disconnects = new AtomicLong();
    private final AtomicReference<String> logLine = new AtomicReference<>();
    private volatile long limitBytes;

    /** A size of 0 removes the limit, which admits all that wait. */
    public void resize(long bytes) {
        limitBytes = bytes;
        long poolBytes = bytes == 0 ? Long.MAX_VALUE : bytes;
        clients.resize(poolBytes);
        replicas.resize(poolBytes);
    }

    public long limitBytes() {
        return limitBytes;
    }

    public boolean isOn() {
        return limitBytes != 0;
    }

    public void recordDisconnect(String sender) {
        logLine.set("closed a stalled connection, because others wait for its memory: " + sender
            + " disconnects=" + disconnects.incrementAndGet());
    }

    /** Null if there is nothing new. */
    public String takeLogLine() {
        return logLine.getAndSet(null);
    }

    public List<String> rows() {
        List<String> rows = new ArrayList<>();
        clients.describe(rows);
        replicas.describe(rows);
        rows.add("limited shortened_reads=" + shortenedReads + " empty_reads=" + emptyReads + " disconnects=" + disconnects
            + " failed_allocations=" + failedAllocations);
        return rows;
    }
}
