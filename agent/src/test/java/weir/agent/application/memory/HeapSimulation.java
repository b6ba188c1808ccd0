package weir.agent.application.memory;

import java.util.Random;

/** Runs the {@link HoldPolicy} against a model of a consumer and of a generational heap, in simulated time. */
final class HeapSimulation {
    static final long MIB = 1 << 20;
    static final long STEP_MS = 10;
    static final long HOLD_MS = 300_000;

    /** What an application does with its kept bytes in each step. */
    interface Application {
        long remainingBytes(long keptBytes, long nowMs);
    }

    final HoldPolicy policy;
    final long capacityBytes;
    final long collectionMs;
    long nowMs;
    long wantedBytes;
    long deliveredBytes;
    int holdsGivenUp;
    /** When the live heap first exceeded the capacity, or -1. The run ends there. */
    long exhaustedMs = -1;

    private final Random random;
    private final long cacheBytes;
    private long keptBytes;
    private long youngBytes;
    private long oldBytes;

    HeapSimulation(Random random, int cachePercent) {
        this.random = random;
        capacityBytes = 128 * MIB << random.nextInt(6);
        collectionMs = 10 + random.nextInt(200);
        cacheBytes = percent(cachePercent);
        oldBytes = cacheBytes;
        policy = new HoldPolicy(capacityBytes, cacheBytes, HOLD_MS);
    }

    long percent(int share) {
        return capacityBytes * share / 100;
    }

    /** Each record takes {@code growth} times its size while it is kept, and leaves garbage of a third of its size. */
    void run(long durationMs, int growth, Application application) {
        for (long endMs = nowMs + durationMs; nowMs < endMs && exhaustedMs < 0; nowMs += STEP_MS) {
            if (policy.wantsCollection(oldBytes + youngBytes, nowMs)) {
                policy.forced(nowMs, nowMs + collectionMs);
                nowMs += collectionMs;
                collect(true);
            }
            if (policy.hasTimedOut(nowMs)) {
                policy.giveUp(nowMs);
                holdsGivenUp++;
            }
            long pollBytes = MIB + random.nextInt((int) MIB);
            long bytes = Math.min(policy.grantBytes(oldBytes + youngBytes, nowMs), pollBytes);
            wantedBytes += pollBytes;
            deliveredBytes += bytes;
            policy.delivered(bytes);
            allocate(bytes * growth, bytes / 3);
            keptBytes = application.remainingBytes(keptBytes, nowMs);
        }
    }

    private void allocate(long liveBytes, long garbageBytes) {
        if (youngBytes + liveBytes + garbageBytes > Math.min(capacityBytes / 4, capacityBytes - oldBytes)) {
            collect(oldBytes + Math.min(youngBytes, keptBytes) > percent(90));
        }
        youngBytes += liveBytes + garbageBytes;
        keptBytes += liveBytes;
        exhaustedMs = cacheBytes + keptBytes > capacityBytes ? nowMs : -1;
    }

    /** The kept records are the newest. A partial collection leaves the old garbage. */
    private void collect(boolean isFull) {
        oldBytes = isFull ? cacheBytes + keptBytes : oldBytes + Math.min(youngBytes, keptBytes);
        youngBytes = 0;
        policy.collected(oldBytes, 0, capacityBytes);
    }
}
