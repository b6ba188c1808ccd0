package weir.agent.broker.pool;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import weir.agent.core.Clock;
import weir.agent.gc.Collector;
import weir.agent.gc.TimeBudget;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;

/**
 * Runs all collections that the agent forces in a broker, one at a time and from one budget.
 *
 * <p>A batch that has had a collection also gets the few more that it needs, even if the budget is used up. Later batches then wait until
 * that time is paid, but for at most 30 s. Meanwhile, large work goes on if it fits beside the least state that the agent has seen since
 * the last full collection.
 */
public final class ForcedCollections {
    private static final long IDLE_THREAD_SECONDS = 10;
    private final LiveHeap heap;
    private final TimeBudget budget;
    private final Executor background = new ThreadPoolExecutor(0, 1, IDLE_THREAD_SECONDS, TimeUnit.SECONDS, new LinkedBlockingQueue<>(),
        task -> {
            Thread thread = new Thread(task, "weir-agent-gc");
            thread.setDaemon(true);
            return thread;
        });
    /** The number of full collections that have ended. */
    private volatile long fullCount;
    private volatile long count;
    private volatile long totalMs;

    /** Whether a work can go on. */
    public enum Outcome {
        FITS,
        /** It does not fit after a full collection. */
        FULL,
        NO_BUDGET
    }

    ForcedCollections(LiveHeap heap, TimeBudget budget) {
        this.heap = heap;
        this.budget = budget;
    }

    /**
     * Collects until a work fits. It blocks, so a network thread must not call it.
     *
     * @param continues whether the work has had a collection before. It may then run into debt, because each retry would otherwise use
     *     up the budget at the same point, and never reach a result.
     */
    public Outcome collectFor(BooleanSupplier fits, boolean continues) {
        return collect(fits, fullCount, continues);
    }

    /** As {@link #collectFor}, on the agent's own thread. After a fault, the work goes on as it would without the agent. */
    public CompletableFuture<Outcome> collectLaterFor(BooleanSupplier fits) {
        long fullCountBefore = fullCount;
        return CompletableFuture.supplyAsync(() -> collect(fits, fullCountBefore, false), background).exceptionally(error -> {
            Boundary.of(Feature.TRAFFIC).fail(error.getCause());
            return Outcome.FITS;
        });
    }

    public long count() {
        return count;
    }

    public long totalMs() {
        return totalMs;
    }

    /** Works that have waited for the same full collection share its result. */
    private synchronized Outcome collect(BooleanSupplier fits, long fullCountBefore, boolean continues) {
        heap.sample();
        if (fits.getAsBoolean()) {
            return Outcome.FITS;
        } else if (fullCount != fullCountBefore) {
            return Outcome.FULL;
        }
        long startMs = Clock.nowMs();
        if (!continues && !budget.allows(startMs)) {
            return Outcome.NO_BUDGET;
        }
        try {
            count++;
            Collector.collect();
            // With Kafka's -XX:+ExplicitGCInvokesConcurrent, that can leave much garbage.
            boolean isFull = heap.sample();
            if (!isFull && !fits.getAsBoolean()) {
                isFull = Collector.collectFully();
                heap.sample();
            }
            fullCount += isFull ? 1 : 0;
            // If the JVM has not collected, only the allocation itself can tell.
            return !isFull || fits.getAsBoolean() ? Outcome.FITS : Outcome.FULL;
        } finally {
            budget.spend(startMs, Clock.nowMs());
            totalMs += Clock.nowMs() - startMs;
        }
    }
}
