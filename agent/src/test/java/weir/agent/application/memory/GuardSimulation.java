package weir.agent.application.memory;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Random;
import java.util.function.LongBinaryOperator;
import weir.agent.application.memory.GuardPolicy.Collection;

/** Runs the guard's policy against models of applications and of a generational heap, in simulated time. The argument is a seed. */
public final class GuardSimulation {
    private static final long MIB = 1 << 20;
    private static final long STEP_MS = 10;
    private static final int ROUNDS = 40;

    /** What an application does with its kept bytes in each step. */
    private interface Application {
        long remainingBytes(long keptBytes, long nowMs);
    }

    private final Random random;
    private final boolean isConcurrent;
    private final long capacityBytes;
    private final long collectionMs;
    private final CollectionBudget budget = new CollectionBudget(0);
    private final GuardPolicy policy;
    private final long cacheBytes;
    private long keptBytes;
    private long youngBytes;
    private long oldBytes;
    private long deliveredBytes;
    private long nowMs;
    /** The time in which polls have returned nothing. */
    private long idleMs;
    /** The most that fetches add to a measured size. */
    private long fetchBytes;
    /** The time and the size of each delivery that only soft references keep. Null if the application has none. */
    private Deque<long[]> softRecords;

    private GuardSimulation(Random random, int cachePercent) {
        this(random, cachePercent, 70);
    }

    private GuardSimulation(Random random, int cachePercent, int maxCollectionMs) {
        this(random, cachePercent, maxCollectionMs, false);
    }

    private GuardSimulation(Random random, int cachePercent, int maxCollectionMs, boolean isConcurrent) {
        this.random = random;
        this.isConcurrent = isConcurrent;
        capacityBytes = 128 * MIB << random.nextInt(4);
        collectionMs = 10 + random.nextInt(maxCollectionMs - 10);
        cacheBytes = capacityBytes * cachePercent / 100;
        oldBytes = cacheBytes;
        policy = new GuardPolicy(budget, capacityBytes, cacheBytes, isConcurrent);
    }

    public static void main(String[] arguments) {
        double windowIdle = 0;
        double batchIdle = 0;
        for (int round = 0; round < ROUNDS; round++) {
            long seed = Long.parseLong(arguments[0]) + round;
            try {
                Random random = new Random(seed);
                new GuardSimulation(random, 5 + random.nextInt(85)).cache();
                new GuardSimulation(random, 5 + random.nextInt(40)).stalls();
                new GuardSimulation(random, 5 + random.nextInt(40)).flushes();
                new GuardSimulation(random, 5).batches();
                new GuardSimulation(random, 5).window();
                new GuardSimulation(random, 5).leak();
                windowIdle += new GuardSimulation(random, 5, 500).idleShare(Math::min) / ROUNDS;
                batchIdle += new GuardSimulation(random, 5, 500).idleShare((kept, size) -> kept >= size ? 0 : kept) / ROUNDS;
                new GuardSimulation(random, 5, 500).softCache();
                new GuardSimulation(random, 5, 500).leakBesideLargeFetches();
                new GuardSimulation(random, 5, 500, true).leakAfterAFalseSuspicion();
                new GuardSimulation(random, 5, 500, true).windowAfterAFalseSuspicion();
            } catch (AssertionError e) {
                throw new AssertionError("seed " + seed, e);
            }
        }
        String idle = String.format("windows wait for %.1f %% of the time, and batches for %.1f %%", 100 * windowIdle, 100 * batchIdle);
        assert windowIdle < 0.02 && batchIdle < 0.03 : idle;
        System.out.println("proved: " + idle);
        System.out.println("proved: the guard survives stalls, holds nothing for a cache, and forces collections for under 2 % of the time");
    }

    private void cache() {
        run(60_000, 1, (kept, now) -> 0);
        assert policy.heldMs() == 0 && budget.count() == 0;
    }

    /** The target is slow, and stops for a minute in every three. Records may grow when they are deserialized. */
    private void stalls() {
        long stepBytes = capacityBytes / (500 + random.nextInt(5000));
        int growth = 1 + random.nextInt(3);
        run(900_000, growth, (kept, now) -> now % 180_000 < 60_000 ? kept : Math.max(0, kept - stepBytes));
        assert deliveredBytes * growth > 0.9 * stepBytes * 600_000 / STEP_MS : "the worker lacks records";
    }

    private void flushes() {
        long intervalMs = 1000 * (10 + random.nextInt(20));
        long[] flushMs = {intervalMs};
        run(600_000, 1, (kept, now) -> {
            boolean isDue = now >= flushMs[0];
            flushMs[0] += isDue ? intervalMs : 0;
            return isDue ? 0 : kept;
        });
        assert deliveredBytes > 600_000 / intervalMs * (capacityBytes - cacheBytes) / 3 : "the flushes are small";
    }

    private void batches() {
        long batchBytes = capacityBytes * (60 + random.nextInt(20)) / 100;
        run(120_000, 1, (kept, now) -> kept >= batchBytes ? 0 : kept);
        assert deliveredBytes > 10 * batchBytes : "only " + deliveredBytes / batchBytes + " batches";
    }

    /** Each record evicts an old one, so the heap is full of garbage that looks like kept records. */
    private void window() {
        long windowBytes = capacityBytes * (30 + random.nextInt(48)) / 100;
        run(90_000, 1, (kept, now) -> Math.min(kept, windowBytes));
        long learnedMs = policy.heldMs();
        run(900_000, 1, (kept, now) -> Math.min(kept, windowBytes));
        assert policy.heldMs() == learnedMs : "held for " + learnedMs + " ms, and then until " + policy.heldMs();
    }

    /** The application keeps records up to a size, so it works without the guard. Returns the share of the time in which it gets none. */
    private double idleShare(LongBinaryOperator remainingBytes) {
        long sizeBytes = capacityBytes * (30 + random.nextInt(48)) / 100;
        fetchBytes = capacityBytes * random.nextInt(9) / 100;
        run(900_000, 1 + random.nextInt(3), (kept, now) -> remainingBytes.applyAsLong(kept, sizeBytes));
        return (double) idleMs / nowMs;
    }

    /** Its sizes are those of a leak, so the guard slows it. It must not stop: new records replace those that the JVM clears. */
    private void softCache() {
        softRecords = new ArrayDeque<>();
        run(900_000, 1, (kept, now) -> kept);
        assert deliveredBytes > 2 * capacityBytes : "a soft cache gets only " + deliveredBytes + " bytes";
    }

    private void leak() {
        for (int minute = 0; minute < 9; minute++) {
            long earlierBytes = deliveredBytes;
            run(60_000, 1, (kept, now) -> kept);
            assert deliveredBytes > earlierBytes : "nothing is delivered in minute " + minute;
        }
    }

    /** G1 also collects when it allocates a large response. So few records lie between two sizes, and the fetches look like their growth. */
    private void leakBesideLargeFetches() {
        fetchBytes = capacityBytes * (2 + random.nextInt(7)) / 100;
        run(20_000, 1, (kept, now) -> {
            if (random.nextInt(8) == 0) {
                collect(Collection.PARTIAL);
            }
            return kept;
        });
        assert cacheBytes + keptBytes < capacityBytes * 0.94 : "the records fill " + 100 * keptBytes / capacityBytes + " % of the heap";
    }

    /** The budget affords no further collection in time, so only the collector's own cycles show the leak. */
    private void leakAfterAFalseSuspicion() {
        budget.spend(1000, 0);
        run(20_000, 1, (kept, now) -> kept);
    }

    /** Minor cycles leave the garbage of a window in the old generation, so several in a row end at the ceiling. */
    private void windowAfterAFalseSuspicion() {
        long windowBytes = capacityBytes * (20 + random.nextInt(15)) / 100;
        budget.spend(1000, 0);
        run(50_000, 1, (kept, now) -> Math.min(kept, windowBytes));
        assert policy.heldMs() == 0 : "held for " + policy.heldMs() + " ms";
    }

    private void run(long durationMs, int growth, Application application) {
        for (long endMs = nowMs + durationMs; nowMs < endMs; nowMs += STEP_MS) {
            long bytes = Math.min(policy.grantBytes(() -> oldBytes + youngBytes, nowMs), MIB + random.nextInt((int) MIB));
            if (policy.takeCollection()) {
                nowMs += collectionMs;
                collect(Collection.FORCED);
                policy.endCollection(collectionMs, nowMs);
                assert isConcurrent || budget.count() == 1 || budget.totalMs() <= nowMs / 50
                    : "collections take " + budget.totalMs() + " of " + nowMs;
            }
            // A concurrent collector starts early, because the application keeps allocating during its cycles.
            if (youngBytes + bytes * growth > Math.min(capacityBytes / 4, (capacityBytes - oldBytes) / (isConcurrent ? 4 : 1))) {
                collect(!isConcurrent && oldBytes + youngBytes > capacityBytes * 0.85 ? Collection.FULL : Collection.PARTIAL);
            }
            youngBytes += bytes * growth;
            keptBytes += bytes * growth;
            deliveredBytes += bytes;
            policy.delivered(bytes);
            assert cacheBytes + keptBytes < capacityBytes * 0.97 : "out of memory after " + nowMs + " ms";
            keptBytes = application.remainingBytes(keptBytes, nowMs);
            idleMs += bytes == 0 ? STEP_MS : 0;
            if (softRecords != null && bytes > 0) {
                softRecords.add(new long[] {nowMs, bytes});
            }
        }
    }

    /** The kept records are the newest. A partial collection leaves the old garbage. */
    private void collect(Collection kind) {
        if (softRecords != null && kind != Collection.PARTIAL) {
            clearSoftRecords();
        }
        oldBytes = kind == Collection.PARTIAL ? oldBytes + Math.min(youngBytes, keptBytes) : cacheBytes + keptBytes;
        youngBytes = 0;
        policy.collected(kind, oldBytes + (fetchBytes == 0 ? 0 : random.nextInt((int) fetchBytes)), capacityBytes, nowMs);
    }

    /** HotSpot keeps an unused soft reference for a second per free MiB, and clears all before it runs out of memory. */
    private void clearSoftRecords() {
        long lifeMs = cacheBytes + keptBytes > capacityBytes * 0.95 ? 0 : (capacityBytes - oldBytes) / MIB * 1000;
        while (!softRecords.isEmpty() && nowMs - softRecords.peek()[0] >= lifeMs) {
            keptBytes -= softRecords.remove()[1];
        }
    }
}
