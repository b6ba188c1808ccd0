package weir.agent.heap;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;

/** The two pools of the option heap, and the counts of what the limit has done. Without a limit, the pools only count. */
public final class Budget {
    /** This covers a batch of Kafka's default maximum size, with the request or response around it. */
    public static final int SMALL_BYTES = (1 << 20) + (64 << 10);
    /** A request of up to this size is not charged, and never waits. */
    public static final int FREE_BYTES = 64 << 10;
    public final Warning disconnects = new Warning("closed a stalled connection, because others wait for its memory", "disconnects");
    public final Warning refusals =
        new Warning("closed a connection, because the heap cannot hold its message; raise -Xmx or send smaller batches", "refusals");
    private final Warning abandonedWaits =
        new Warning("a request timed out or was abandoned after it had waited for memory; raise -Xmx and heap", "abandoned_waits");
    public final Pool clients = new Pool("clients", System::nanoTime, abandonedWaits::record);
    public final Pool replicas = new Pool("replicas", System::nanoTime, abandonedWaits::record);
    public final AtomicLong shortenedReads = new AtomicLong();
    public final AtomicLong emptyReads = new AtomicLong();
    public final AtomicLong failedAllocations = new AtomicLong();
    public final Headroom headroom = new Headroom(clients, () -> clients.heldBytes() + replicas.heldBytes());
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

    /** Call it once a second. {@code log} gets each kind of warning, or null for one that has nothing new. */
    public void tick(Consumer<String> log) {
        clients.tick();
        replicas.tick();
        log.accept(disconnects.takeLogLine());
        log.accept(refusals.takeLogLine());
        log.accept(abandonedWaits.takeLogLine());
    }

    public List<String> rows() {
        List<String> rows = new ArrayList<>();
        clients.describe(rows);
        replicas.describe(rows);
        rows.add("limited shortened_reads=" + shortenedReads + " empty_reads=" + emptyReads + " " + disconnects
            + " failed_allocations=" + failedAllocations + " " + abandonedWaits + " " + refusals);
        return rows;
    }
}
