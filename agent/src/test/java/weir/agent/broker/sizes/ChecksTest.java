package weir.agent.broker.sizes;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.pool.Budgets;
import weir.agent.gc.Collector;
import weir.agent.hook.Hook;
import weir.agent.hook.Refusal;

/** Calls the checks as Kafka's threads do, in a real heap of 128 MiB. */
class ChecksTest {
    private static final int MIB = 1 << 20;
    private static final String ACCEPTED = "accepted";
    private static final String REFUSED = "InvalidRecordException";
    private static final String RETRY = "TimeoutException";
    private static final String ABORTED = "LogCleaningAbortedException";
    /** The checks read these members of Kafka's LogToClean and LogValidator. */
    final String topicPartition = "orders-0";
    final boolean compactedTopic = true;
    private final List<byte[]> live = new ArrayList<>();
    private final List<String> log = Collections.synchronizedList(new ArrayList<>());
    private Budget budget;
    private Checks checks;

    ChecksTest() {
        use(Budgets.withAmpleTime());
    }

    private void use(Budget newBudget) {
        budget = newBudget;
        checks = new Checks(budget, new Refusals(getClass().getClassLoader(), log::add));
    }

    @AfterEach
    void nothingStaysCounted() {
        live.clear();
        assertEquals(0, budget.heap.workBytes());
    }

    @Test
    void smallWorkIsNeverMeasuredHoweverFullTheHeapIs() {
        fillHeapTo(122);
        assertEquals(ACCEPTED, record(Hook.VALIDATE, 7));
        assertEquals(ACCEPTED, work(Hook.PARSE, () -> repeat(300_000, Hook.ELEMENT, 0)));
        assertEquals(0, budget.collections.count());
    }

    @Test
    void whatKafkaDropsAtOnceDoesNotAddUp() {
        fillHeapTo(122);
        cleanerTurnsToThePartition();
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> repeat(1_000_000, Hook.HEADERS, 5)));
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> repeat(1_000_000, Hook.SKIPPED_RECORD, 1000)));
        assertEquals(ACCEPTED, work(Hook.COMPACT, () -> {
            repeat(1000, Hook.RECORD, MIB);
            for (int batch = 0; batch < 1000; batch++) {
                call(Hook.BATCH, 0);
                call(Hook.RECORD, MIB);
                call(Hook.ELEMENT, 0);
            }
        }));
        assertEquals(0, budget.collections.count());
    }

    @Test
    void whatKafkaDecodesForItselfIsNeverRefused() {
        call(Hook.RECORD, 1500 * MIB);
        assertEquals(ACCEPTED, record(Hook.COMPACT, 1500), "the partition is unknown, so it could not be postponed");
        assertEquals(Collections.emptyList(), log);
    }

    @Test
    void largeWorkThatFitsNeedsNoCollection() {
        fillHeapTo(30);
        assertEquals(ACCEPTED, record(Hook.VALIDATE, 80));
        assertEquals(0, budget.collections.count());
    }

    @Test
    void aFullCollectionPrecedesARefusal() {
        fillHeapTo(100);
        assertEquals(REFUSED, record(Hook.VALIDATE, 60));
        assertEquals(1, budget.collections.count());
        // Each old region keeps some live objects, so a concurrent cycle frees none of them.
        for (int i = 0; i < live.size(); i++) {
            live.set(i, i % 8 == 0 ? live.get(i) : null);
        }
        assertEquals(ACCEPTED, record(Hook.VALIDATE, 60));
    }

    @Test
    void aBatchThatGrowsIsRefusedBeforeTheHeapEnds() {
        assertEquals(REFUSED, work(Hook.VALIDATE, this::growForEver));
        assertEquals(ACCEPTED, record(Hook.VALIDATE, 60));
    }

    @Test
    void aWorkThatHasHadACollectionReachesAResult() {
        use(Budgets.withTimeForOneCollection());
        fillHeapTo(100);
        live.clear();
        assertEquals(REFUSED, work(Hook.VALIDATE, () -> {
            call(Hook.BUFFER, 40 * MIB);
            call(Hook.BUFFER, 0);
            assertEquals(1, budget.collections.count());
            growForEver();
        }));
        assertTrue(budget.collections.count() <= 10, budget.collections.count() + " collections");
    }

    @Test
    void aShortageThatOtherRequestsCauseIsRetried() {
        fillHeapTo(20);
        budget.heap.addWork(70 * MIB);
        fillHeapTo(90);
        assertEquals(RETRY, record(Hook.VALIDATE, 50));
        assertEquals(REFUSED, record(Hook.VALIDATE, 115));
        budget.heap.addWork(-70 * MIB);
    }

    @Test
    void withoutTimeForACollectionTheClientRetries() {
        use(Budgets.withoutTime());
        fillHeapTo(100);
        assertEquals(RETRY, record(Hook.VALIDATE, 60));
        assertEquals(REFUSED, record(Hook.VALIDATE, 1500), "no collection could help");
        assertEquals(0, budget.collections.count());
    }

    @Test
    void aNetworkThreadNeitherCollectsNorWaitsAndTheRetryFindsTheGarbageGone() {
        fillHeapTo(100);
        live.clear();
        assertEquals(RETRY, record(Hook.PARSE, 60));
        budget.collections.collectLaterFor(() -> true).join();
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> {
            call(Hook.RECORD, 10 * MIB);
            assertEquals(ACCEPTED, onAnotherThread(() -> record(Hook.PARSE, 60)).join());
        }));
    }

    @Test
    void onlyLargeWorksTakeTurns() {
        fillHeapTo(20);
        List<CompletableFuture<String>> waiting = new ArrayList<>();
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> {
            call(Hook.RECORD, 10 * MIB);
            assertEquals(ACCEPTED, onAnotherThread(() -> record(Hook.VALIDATE, 7)).join());
            Thread[] thread = new Thread[1];
            waiting.add(CompletableFuture.supplyAsync(() -> record(Hook.VALIDATE, 9), task -> (thread[0] = new Thread(task)).start()));
            while (thread[0].getState() != Thread.State.TIMED_WAITING) {
                assertTrue(thread[0].isAlive(), "it has not waited");
            }
        }));
        assertEquals(ACCEPTED, waiting.get(0).join());
    }

    @Test
    void worksThatMissTheirTurnAreNotGrantedTheSameFreeBytes() {
        fillHeapTo(20);
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> {
            call(Hook.RECORD, 60 * MIB);
            assertEquals(RETRY, withoutTurn(60), "the first record is not allocated yet");
            assertEquals(ACCEPTED, withoutTurn(30));
            fillHeapTo(80);
            assertEquals(RETRY, withoutTurn(60), "the first record is allocated, but not counted yet");
        }));
    }

    @Test
    void theCleanerReturnsToAPartitionWhenTheHeapHasDrained() {
        fillHeapTo(100);
        cleanerTurnsToThePartition();
        assertEquals(ABORTED, record(Hook.COMPACT, 60));
        assertEquals(1, isUncleanable(topicPartition));
        assertEquals(0, isUncleanable("orders-1"));
        live.clear();
        fillHeapTo(0);
        assertEquals(0, isUncleanable(topicPartition));
        assertEquals(ACCEPTED, record(Hook.COMPACT, 60));
        assertTrue(log.size() == 1 && log.get(0).matches("postponed cleaning a partition: thread=\\S+ partition=orders-0: .*"), "" + log);
    }

    @Test
    void batchesThatLeaveOldGarbageNeedNoTimeForCollections() {
        use(Budgets.withoutTime());
        fillHeapTo(20);
        cleanerTurnsToThePartition();
        for (int batch = 0; batch < 10; batch++) {
            assertEquals(ACCEPTED, work(batch % 2 == 0 ? Hook.VALIDATE : Hook.COMPACT, () -> grow(2500)));
        }
        assertEquals(RETRY, work(Hook.VALIDATE, this::growForEver));
    }

    @Test
    void theSmallBatchesOfOtherHandlersAreAPassingShortage() {
        fillHeapTo(100);
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> {
            call(Hook.RECORD, 7 * MIB);
            assertEquals(RETRY, onAnotherThread(() -> record(Hook.VALIDATE, 27)).join());
        }));
        assertEquals(REFUSED, record(Hook.VALIDATE, 27));
    }

    @Test
    void aDetachEndsTheCountOfAWorkInProgress() {
        fillHeapTo(20);
        handle(Hook.VALIDATE, null, 0, this, null);
        call(Hook.RECORD, 10 * MIB);
        call(Hook.ELEMENT, 0);
        assertTrue(budget.heap.workBytes() > 10 * MIB);
        checks.close();
    }

    @Test
    void theFixedLimitsAreKafkas() {
        List<Object> fields = new ArrayList<>(Collections.nCopies(9_999, null));
        assertEquals(ACCEPTED, work(Hook.PARSE, () -> call(Hook.ARRAY, 1_000_000)));
        assertEquals("SchemaException", work(Hook.PARSE, () -> call(Hook.ARRAY, 1_000_001)));
        assertEquals(ACCEPTED, work(Hook.PARSE, () -> handle(Hook.TAGGED_FIELD, null, 0, null, fields)));
        fields.add(null);
        assertEquals("SchemaException", work(Hook.PARSE, () -> handle(Hook.TAGGED_FIELD, null, 0, null, fields)));
    }

    @Test
    void onlyAKeyThatIsNotAsciiNeedsSeveralCopies() {
        ByteBuffer key = ByteBuffer.allocate(30 * MIB);
        assertEquals(ACCEPTED, work(Hook.VALIDATE, () -> handle(Hook.DECODE_KEY, null, 0, null, key)));
        key.put(MIB, (byte) 0xff);
        assertEquals(REFUSED, work(Hook.VALIDATE, () -> handle(Hook.DECODE_KEY, null, 0, null, key)));
    }

    private void growForEver() {
        grow(Integer.MAX_VALUE);
    }

    private void grow(int count) {
        List<byte[]> records = new ArrayList<>();
        while (records.size() < count) {
            call(Hook.RECORD, 30_000);
            records.add(new byte[30_000]);
            call(Hook.ELEMENT, 0);
        }
    }

    private void cleanerTurnsToThePartition() {
        isUncleanable(topicPartition);
        handle(Hook.CLEANING, null, 0, null, this);
    }

    private Object isUncleanable(String partition) {
        return handle(Hook.UNCLEANABLE, 0, 0, null, partition);
    }

    /** Fills the heap with live objects, and lets the agent see a full collection. */
    private void fillHeapTo(int mib) {
        Collector.collectFully();
        for (long missing = (long) mib * MIB - Collector.usedBytes(); missing > 0; missing -= 4096) {
            live.add(new byte[4076]);
        }
        Collector.collectFully();
        budget.heap.sample();
    }

    private String record(Hook kind, int mib) {
        return work(kind, () -> call(Hook.RECORD, mib * MIB));
    }

    /** An interrupt ends the wait for the turn, as its timeout does. */
    private String withoutTurn(int mib) {
        return onAnotherThread(() -> {
            Thread.currentThread().interrupt();
            return record(Hook.VALIDATE, mib);
        }).join();
    }

    /** Returns {@link #ACCEPTED}, or the name of Kafka's exception. */
    private String work(Hook kind, Runnable decoding) {
        handle(kind, null, 0, this, null);
        try {
            decoding.run();
            return ACCEPTED;
        } catch (Refusal refusal) {
            return refusal.getCause().getClass().getSimpleName();
        } finally {
            call(Hook.WORK_END, 0);
        }
    }

    private void repeat(int count, Hook hook, long number) {
        for (int i = 0; i < count; i++) {
            call(hook, number);
        }
    }

    private void call(Hook hook, long number) {
        handle(hook, null, number, null, null);
    }

    private Object handle(Hook hook, Object value, long number, Object self, Object argument) {
        try {
            return checks.handle(hook, value, number, self, argument);
        } catch (ReflectiveOperationException e) {
            throw new AssertionError(e);
        }
    }

    private static CompletableFuture<String> onAnotherThread(Supplier<String> work) {
        return CompletableFuture.supplyAsync(work, task -> new Thread(task).start());
    }
}
