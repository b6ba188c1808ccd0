package weir.agent.broker.sizes;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;

class PostponedTest {
    @Test
    void aPartitionIsSkippedUntilTheHeapHasDrainedOrItsGrowingPauseHasEnded() {
        Postponed postponed = new Postponed();
        for (int failures = 0; failures < 70; failures++) {
            long pauseMs = Math.min(Postponed.FIRST_PAUSE_MS << Math.min(failures, 10), Postponed.MAX_PAUSE_MS);
            postponed.add("orders-0", 100, 0);
            assertTrue(postponed.skips("orders-0", 99, pauseMs - 1));
            assertFalse(postponed.skips("orders-0", 99, pauseMs));
            assertFalse(postponed.skips("orders-0", 100, 0));
            assertFalse(postponed.skips("orders-1", 0, 0));
        }
        long laterMs = 3 * Postponed.MAX_PAUSE_MS;
        postponed.add("orders-0", 100, laterMs);
        assertFalse(postponed.skips("orders-0", 99, laterMs + Postponed.FIRST_PAUSE_MS));
    }
}
