package weir.agent.gc;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Random;
import org.junit.jupiter.api.Test;
import weir.agent.Seed;

class TimeBudgetTest {
    @Test
    void constantDemandGetsItsShareAndOneBurst() {
        Random random = new Random(Seed.VALUE);
        for (int round = 0; round < 100; round++) {
            int longestMs = 1 + random.nextInt(8000);
            TimeBudget budget = new TimeBudget(20, 3000, 0);
            long nowMs = 0;
            long spentMs = 0;
            for (; nowMs < 3_600_000; nowMs += 10) {
                if (budget.allows(nowMs)) {
                    int durationMs = 1 + random.nextInt(longestMs);
                    budget.spend(nowMs, nowMs + durationMs);
                    nowMs += durationMs;
                    spentMs += durationMs;
                    assertTrue(spentMs <= nowMs / 20 + 3000 + longestMs);
                }
            }
            assertTrue(spentMs >= Math.min(nowMs / 20, nowMs * (longestMs / 2) / (longestMs + 20)) * 0.9);
        }
    }

    @Test
    void theLongestPauseLimitsTheDebt() {
        TimeBudget budget = new TimeBudget(20, 3000, 0).withLongestPause(30_000);
        budget.spend(0, 10_000);
        assertTrue(!budget.allows(40_000) && budget.allows(40_001));
    }

    @Test
    void aLongCalmPaysForOneBurst() {
        TimeBudget budget = new TimeBudget(20, 3000, 0);
        int collections = 0;
        for (long nowMs = 86_400_000; budget.allows(nowMs); nowMs += 1000, collections++) {
            budget.spend(nowMs, nowMs + 1000);
        }
        assertEquals(4, collections);
    }
}
