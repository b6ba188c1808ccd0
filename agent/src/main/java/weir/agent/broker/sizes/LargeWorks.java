package weir.agent.broker.sizes;

import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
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
    private final Supplier<Budget> budget;
    private final Refusals refusals;
    private final Postponed postponed = new Postponed();
    /** Its holder takes none of Kafka's locks. */
    private final Semaphore turn = new Semaphore(1, true);

    LargeWorks(Supplier<Budget> budget, Refusals refusals) {
        this.budget = budget;
        this.refusals = refusals;
    }

    /** Admits all that wait, because the works in progress will not report their end. */
    void close() {
        turn.release(Integer.MAX_VALUE / 2);
    }

    /** Throws a Refusal unless the heap can hold this many bytes beside what the work has. */
    void admit(Work work, long bytes) throws ReflectiveOperationException {
        LiveHeap heap = (work.large == null ? budget.get() : work.large.budget).heap;
        if (bytes > heap.capacityBytes) {
            throw end(work, bytes, heap, Outcome.FULL);
        }
        if (work.large == null) {
            begin(work);
        }
        // The sample comes first, because the collection that it reads may have preceded the latest allocation.
        heap.sample();
        heap.addWork(work.bytes() - work.large.countedBytes);
        work.large.countedBytes = work.bytes();
        // The work's small objects count only with lower bounds, so a heap that is full of anything needs a collection.
        BooleanSupplier fits = () -> bytes <= heap.freeBytes() && Collector.usedBytes() <= heap.capacityBytes;
        if (work.bytes() + bytes <= work.large.assuredBytes || fits.getAsBoolean()) {
            return;
        }
        ForcedCollections collections = work.large.budget.collections;
        if (work.isOnNetworkThread()) {
            // The retry needs a measurement without this attempt's objects, and without old garbage.
            long neededBytes = work.bytes() + bytes;
            Refusal refusal = end(work, bytes, heap, Outcome.NO_BUDGET);
            work.large.afterEnd = () -> collections.collectLaterFor(() -> neededBytes + heap.largeBytes <= heap.freeBytes());
            throw refusal;
        }
        Outcome outcome = collections.collectFor(fits, work.large.assuredBytes > 0);
        if (outcome != Outcome.FITS) {
            throw end(work, bytes, heap, outcome);
        }
        // Half of the free heap allows for those lower bounds, and a work that keeps growing needs only a few collections.
        work.large.assuredBytes = work.bytes() + bytes + Math.max(0, heap.freeBytes() - bytes) / 2;
    }

    /** What the work has decoded is garbage now. */
    void release(Work work) {
        Work.Large large = work.large;
        work.large = null;
        if (large.hasTurn) {
            turn.release();
        }
        large.budget.heap.sample();
        large.budget.heap.addWork(-large.countedBytes);
        large.afterEnd.run();
    }

    boolean isPostponed(Object partition) {
        return postponed.skips(partition, budget.get().heap.freeBytes(), Clock.nowMs());
    }

    private void begin(Work work) {
        work.large = new Work.Large(budget.get());
        try {
            work.large.hasTurn = !work.isOnNetworkThread() && turn.tryAcquire(TURN_WAIT_SECONDS, TimeUnit.SECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        work.large.freeBytesBefore = work.large.budget.heap.freeBytes();
    }

    private Refusal end(Work work, long bytes, LiveHeap heap, Outcome outcome) throws ReflectiveOperationException {
        long freeBytes = Math.min(heap.freeBytes(), outcome == Outcome.FULL ? Long.MAX_VALUE : heap.capacityBytes - Collector.usedBytes());
        String shortage = "the decoded " + (work.kind == Hook.PARSE ? "request" : "batch") + " needs at least another " + Math.max(1, bytes)
            + " bytes, but only " + Math.max(0, freeBytes) + " are available in a heap of " + heap.maxBytes;
        if (work.kind == Hook.COMPACT) {
            long neededBytes = Math.max(work.bytes() + bytes, work.large == null ? 0 : work.large.freeBytesBefore);
            postponed.add(work.cleanedPartition, neededBytes + heap.largeBytes, Clock.nowMs());
            return refusals.abortCleaning(work, shortage + "; if this repeats, raise the broker's -Xmx");
        } else if (outcome == Outcome.NO_BUDGET) {
            return refusals.askToRetry(work, shortage + " without a collection; if this repeats, " + ADVICE);
        }
        // A retry would bring its own request again.
        long othersBytes = heap.workBytes() - (work.large == null ? 0 : work.large.countedBytes) - heap.footprintBytes(requestBytes());
        boolean lacksOnlyOthers = othersBytes > 0 && bytes <= freeBytes + othersBytes;
        return lacksOnlyOthers ? refusals.askToRetry(work, shortage + ", while other requests hold " + othersBytes)
            : refusals.refuse(work, shortage + ": " + ADVICE);
    }

    /** The size of the request that this thread handles, or 0. */
    private long requestBytes() throws ReflectiveOperationException {
        Object bytes = Members.first(Broker.handledRequest(refusals.kafka), "sizeInBytes", "sizeOfBodyInBytes");
        return bytes == null ? 0 : ((Number) bytes).longValue();
    }
}
