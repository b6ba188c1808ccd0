package weir.agent.broker.sizes;

import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import weir.agent.broker.Broker;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.pool.ForcedCollections;
import weir.agent.broker.pool.ForcedCollections.Outcome;
import weir.agent.broker.pool.LiveHeap;
import weir.agent.core.Clock;
import weir.agent.core.Members;
import weir.agent.gc.Collector;
import weir.agent.hook.Hook;
import weir.agent.hook.Refusal;

/**
 * Decides whether a work of at least a sixteenth of the heap may go on.
 *
 * <p>Such works take turns, so that they do not fail for each other's memory. A work is refused for good only if it does not fit after a
 * full collection, even without the other work in progress. In every other shortage, its client retries or its cleaner returns later.
 */
final class LargeWorks {
    /** A handler may hold its log's lock while it waits, so this stays well below replica.lag.time.max.ms. */
    private static final long TURN_WAIT_SECONDS = 10;
    private static final String ADVICE = "use smaller batches or requests, or raise the broker's -Xmx";
    private final LiveHeap heap;
    private final ForcedCollections collections;
    private final Refusals refusals;
    private final Supplier<List<Work>> allWorks;
    private final Postponed postponed = new Postponed();
    /** Its holder takes none of Kafka's locks. */
    private final Semaphore turn = new Semaphore(1, true);
    /** What all large works have added to the heap's count. */
    private long countedBytes;
    /** What they were last allowed to allocate. The heap counts that only at their next check. */
    private long claimedBytes;
    private boolean isClosed;

    LargeWorks(Budget budget, Refusals refusals, Supplier<List<Work>> allWorks) {
        heap = budget.heap;
        collections = budget.collections;
        this.refusals = refusals;
        this.allWorks = allWorks;
    }

    /** Admits all that wait, and no longer counts the works in progress. */
    synchronized void close() {
        isClosed = true;
        heap.addWork(-countedBytes);
        turn.release(Integer.MAX_VALUE / 2);
    }

    /** Throws a Refusal unless the heap can hold this many bytes beside what the work has. */
    void admit(Work work, long bytes) throws ReflectiveOperationException {
        if (bytes > heap.capacityBytes) {
            throw end(work, bytes, Outcome.FULL);
        }
        if (work.large == null) {
            begin(work);
        }
        count(work.large, work.bytes());
        long neededBytes = work.bytes() + bytes;
        BooleanSupplier fits = () -> tryClaim(work, bytes, this::freeBytes);
        if (fits.getAsBoolean() || neededBytes <= work.large.assuredBytes) {
            return;
        }
        if (work.kind == Hook.PARSE) {
            // A network thread must not wait. The retry needs a measurement without this attempt's objects, and without old garbage.
            work.large.afterEnd = () -> collections.collectLaterFor(() -> neededBytes + heap.largeBytes <= heap.freeBytes());
            throw end(work, bytes, Outcome.NO_BUDGET);
        }
        // The batches of a steady load leave old garbage, which the JVM collects by itself. They must not depend on the budget.
        LongSupplier probablyFreeBytes = () -> heap.mostFreeBytes() - work.objectBytes;
        long countBefore = collections.count();
        Outcome outcome = collections.collectFor(fits, work.large.assuredBytes > 0 && bytes > probablyFreeBytes.getAsLong());
        if (outcome == Outcome.FULL || outcome == Outcome.NO_BUDGET && !tryClaim(work, bytes, probablyFreeBytes)) {
            throw end(work, bytes, outcome);
        } else if (collections.count() > countBefore) {
            // Half of the free heap allows for the lower bounds, and a work that keeps growing needs only a few collections.
            work.large.assuredBytes = neededBytes + Math.max(0, heap.freeBytes() - bytes) / 2;
        }
    }

    /** What the work has decoded is garbage now. */
    void release(Work work) {
        Work.Large large = work.large;
        work.large = null;
        try {
            count(large, 0);
        } finally {
            if (large.hasTurn) {
                turn.release();
            }
        }
        large.afterEnd.run();
    }

    boolean isPostponed(Object partition) {
        return postponed.skips(partition, heap.freeBytes(), Clock.nowMs());
    }

    private void begin(Work work) {
        work.large = new Work.Large();
        try {
            work.large.hasTurn = work.kind != Hook.PARSE && turn.tryAcquire(TURN_WAIT_SECONDS, TimeUnit.SECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        work.large.freeBytesBefore = heap.freeBytes();
    }

    /** The sample comes first, because the collection that it reads has preceded this change. A full heap can make it fail. */
    private synchronized void count(Work.Large large, long bytes) {
        try {
            heap.sample();
        } finally {
            long addedBytes = isClosed ? 0 : bytes - large.countedBytes;
            heap.addWork(addedBytes);
            countedBytes += addedBytes;
            large.countedBytes = bytes;
            claimedBytes -= large.claimedBytes;
            large.claimedBytes = 0;
        }
    }

    /** Batches that have not got their turn in time go on together, and must not be granted the same free bytes. */
    private synchronized boolean tryClaim(Work work, long bytes, LongSupplier freeBytes) {
        boolean fits = Math.max(1, bytes) <= freeBytes.getAsLong() - claimedByOthers(work);
        if (fits && work.kind != Hook.PARSE) {
            claimedBytes += bytes - work.large.claimedBytes;
            work.large.claimedBytes = bytes;
        }
        return fits;
    }

    /** A request takes no turn, so it would lose its connection for the claim of any batch. */
    private synchronized long claimedByOthers(Work work) {
        return work.kind == Hook.PARSE || work.large == null ? 0 : claimedBytes - work.large.claimedBytes;
    }

    /** Small objects count only with lower bounds, so a heap that is full of anything has nothing free until it is collected. */
    private long freeBytes() {
        long unusedBytes = heap.capacityBytes - Collector.usedBytes();
        return unusedBytes < 0 ? Math.min(unusedBytes, heap.freeBytes()) : heap.freeBytes();
    }

    private Refusal end(Work work, long wantedBytes, Outcome outcome) throws ReflectiveOperationException {
        long bytes = Math.max(1, wantedBytes);
        long freeBytes = freeBytes();
        String shortage = "the decoded " + (work.kind == Hook.PARSE ? "request" : "batch") + " needs at least another " + bytes
            + " bytes, but only " + Math.max(0, freeBytes) + " are available in a heap of " + heap.maxBytes;
        if (work.kind == Hook.COMPACT) {
            long neededBytes = Math.max(work.bytes() + bytes, work.large == null ? 0 : work.large.freeBytesBefore);
            postponed.add(work.cleanedPartition, neededBytes + heap.largeBytes, Clock.nowMs());
            return refusals.abortCleaning(work, shortage + "; if this repeats, raise the broker's -Xmx");
        } else if (outcome == Outcome.NO_BUDGET) {
            return refusals.askToRetry(work, shortage + " without a collection; if this repeats, " + ADVICE);
        }
        long othersBytes = othersBytes(work);
        return bytes <= freeBytes + othersBytes ? refusals.askToRetry(work, shortage + ", while other requests hold " + othersBytes)
            : refusals.refuse(work, shortage + ": " + ADVICE);
    }

    /** What the pools and the other threads' works hold, small ones too. A retry would bring its own request again. */
    private long othersBytes(Work work) throws ReflectiveOperationException {
        long ownBytes = (work.large == null ? 0 : work.large.countedBytes) + heap.footprintBytes(requestBytes());
        long smallBytes = allWorks.get().stream().filter(other -> other != work && other.large == null).mapToLong(Work::bytes).sum();
        // A claim that has been allocated already seems to be state.
        return Math.max(0, heap.workBytes() - ownBytes) + smallBytes + claimedByOthers(work);
    }

    /** The size of the request that this thread handles, or 0. */
    private long requestBytes() throws ReflectiveOperationException {
        Object bytes = Members.first(Broker.handledRequest(refusals.kafka), "sizeInBytes", "sizeOfBodyInBytes");
        return bytes == null ? 0 : ((Number) bytes).longValue();
    }
}
