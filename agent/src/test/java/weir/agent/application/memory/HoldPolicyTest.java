package weir.agent.application.memory;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static weir.agent.application.memory.HeapSimulation.HOLD_MS;
import static weir.agent.application.memory.HeapSimulation.MIB;
import static weir.agent.application.memory.HeapSimulation.STEP_MS;

import java.util.Random;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.Test;

/** The simulations check ratios, so their seeds are fixed. */
final class HoldPolicyTest {
    private static final int SEEDS = 40;
    private static final long HEAP = 1000 * MIB;

    private final HoldPolicy policy = new HoldPolicy(HEAP, 50 * MIB, HOLD_MS);

    @RepeatedTest(SEEDS)
    void aConsumerThatKeepsNothingIsNotHeldBelowTheThreshold(RepetitionInfo seed) {
        Random random = random(seed);
        HeapSimulation run = new HeapSimulation(random, 5 + random.nextInt(80));
        run.run(60_000, 1, (kept, now) -> 0);
        assertEquals(0, run.policy.heldMs(run.nowMs));
        assertTrue(run.deliveredBytes >= 0.85 * run.wantedBytes, "the polls have " + (double) run.deliveredBytes / run.wantedBytes);
    }

    /** Records that have been garbage so far do not make polls smaller, so one parsed poll must fit above the alarm. */
    @RepeatedTest(SEEDS)
    void aWorkerOfParsedRecordsThatStallsLateSurvives(RepetitionInfo seed) {
        Random random = random(seed);
        HeapSimulation run = new HeapSimulation(random, 5 + random.nextInt(30));
        int growth = 1 + random.nextInt((int) Math.min(11, run.percent(8) / (2 * MIB)));
        run.run(60_000, growth, (kept, now) -> Math.min(kept, run.percent(2)));
        run.run(120_000, growth, (kept, now) -> kept);
        assertEquals(-1, run.exhaustedMs);
    }

    /** The target is slow, and stops for a minute in every three. */
    @RepeatedTest(SEEDS)
    void aStallingWorkerOfParsedRecordsSurvivesAndStaysBusy(RepetitionInfo seed) {
        Random random = random(seed);
        HeapSimulation run = new HeapSimulation(random, 5 + random.nextInt(40));
        long stepBytes = 128 * MIB / (5000 + random.nextInt(5000));
        int growth = 1 + random.nextInt(11);
        run.run(1_800_000, growth, (kept, now) -> now % 180_000 < 60_000 ? kept : Math.max(0, kept - stepBytes));
        assertEquals(-1, run.exhaustedMs);
        assertEquals(0, run.holdsGivenUp);
        assertTrue(run.deliveredBytes * growth > 0.9 * stepBytes * 1_200_000 / STEP_MS, "the worker lacks records");
        assertTrue(run.policy.collectionMs() <= run.nowMs / 20);
    }

    @RepeatedTest(SEEDS)
    void aLeakIsDelayedByOneHold(RepetitionInfo seed) {
        HeapSimulation run = new HeapSimulation(random(seed), 5);
        run.run(3 * HOLD_MS, 1, (kept, now) -> kept);
        assertEquals(1, run.holdsGivenUp);
        assertTrue(run.exhaustedMs > HOLD_MS && run.exhaustedMs < HOLD_MS + 60_000, "it ends after " + run.exhaustedMs + " ms");
    }

    @Test
    void aHoldEndsWithTheCollectionThatFindsTheHeapBelowTheThreshold() {
        policy.collected(900 * MIB, 0, HEAP);
        assertTrue(policy.wantsCollection(900 * MIB, 0));
        assertEquals(0, policy.grantBytes(900 * MIB, 0));
        policy.collected(870 * MIB, 0, HEAP);
        assertTrue(policy.grantBytes(870 * MIB, 1000) > 0);
        assertFalse(policy.wantsCollection(870 * MIB, 1000) || policy.hasTimedOut(HOLD_MS));
        assertEquals(1000, policy.heldMs(HOLD_MS));
    }

    @Test
    void afterAHoldHasTimedOutNothingIsLimitedUntilTheHeapDrains() {
        policy.collected(920 * MIB, 0, HEAP);
        policy.grantBytes(920 * MIB, 0);
        assertFalse(policy.hasTimedOut(HOLD_MS - 1));
        assertTrue(policy.hasTimedOut(HOLD_MS));
        policy.giveUp(HOLD_MS);
        policy.collected(810 * MIB, 0, HEAP);
        policy.collected(950 * MIB, 0, HEAP);
        assertEquals(Long.MAX_VALUE, Math.min(policy.grantBytes(HEAP, HOLD_MS), policy.fetchLimitBytes()));
        assertFalse(policy.wantsCollection(HEAP, HOLD_MS));
        policy.collected(790 * MIB, 0, HEAP);
        policy.collected(950 * MIB, 0, HEAP);
        assertEquals(0, policy.grantBytes(HEAP, HOLD_MS));
    }

    @Test
    void fetchesAloneCannotStartAHold() {
        for (long ownBytes = 0; ownBytes < 850 * MIB; ownBytes += 10 * MIB) {
            policy.collected(ownBytes + 10 * MIB, 10 * MIB, HEAP);
            assertTrue(ownBytes + 1.5 * policy.fetchLimitBytes() <= 880 * MIB);
        }
    }

    @Test
    void evenConstantAlarmsKeepToTheBudget() {
        for (long nowMs = 0; nowMs < 600_000; nowMs += STEP_MS) {
            if (policy.wantsCollection(HEAP, nowMs)) {
                policy.forced(nowMs, nowMs + 100);
                nowMs += 100;
            }
            policy.delivered(HEAP);
            assertTrue(policy.collectionMs() <= nowMs / 30 + 100);
        }
        assertTrue(policy.collectionMs() > 10_000);
    }

    /** Consecutive seeds would begin with almost the same number. */
    private static Random random(RepetitionInfo seed) {
        return new Random(new Random(seed.getCurrentRepetition()).nextLong());
    }
}
