package weir.agent.broker.pool;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import weir.agent.broker.pool.ForcedCollections.Outcome;
import weir.agent.gc.Collector;

/** The size of the pools and the forced collections, in a real heap of 128 MiB. */
class BudgetTest implements Pool.Holder {
    private static final int MIB = 1 << 20;
    private final List<byte[]> live = new ArrayList<>();
    private final Budget budget = Budgets.withAmpleTime();
    private boolean isLarge;

    @AfterEach
    void empty() {
        live.clear();
    }

    @Test
    void autoIsWhatTheStateLeavesAndAnExplicitSizeStays() {
        budget.resize(32 * MIB, true);
        long emptyBytes = limitAfterCollection();
        keep(30);
        assertEquals(emptyBytes - 0.95 * 30 * MIB, limitAfterCollection(), MIB);
        budget.clients.charge(this, Pool.Use.LARGE_REQUEST, 15 * MIB).markAllocated(15 * MIB);
        keep(15);
        budget.heap.sample();
        assertEquals(emptyBytes - 0.95 * 30 * MIB, limitAfterCollection(), MIB, "the pool's own bytes are no state");
        budget.resize(32 * MIB, false);
        assertEquals(32 * MIB, limitAfterCollection());
    }

    @Test
    void underAutoARequestWaitsOnlyIfTheHeapCouldNotHoldItBesideBothPools() {
        keep(30);
        budget.resize(32 * MIB, true);
        limitAfterCollection();
        double freeBytes = budget.heap.freeBytes() + 0.05 * budget.heap.stateBytes();
        budget.request(budget.replicas, this, Pool.Use.REPLICATION, 20 * MIB);
        while (budget.request(budget.clients, this, Pool.Use.SMALL_PRODUCE, MIB).isGranted()) {
            assertEquals(0, budget.collections.count());
        }
        assertEquals(freeBytes, budget.heldBytes(), 2 * MIB);
        assertTrue(budget.request(budget.clients, this, Pool.Use.SMALL_FETCH, MIB).isGranted(), "a follower does not wait for uploads");
    }

    @Test
    void anOverloadUnderAutoLeavesAQuarterOfTheFreeHeap() {
        budget.resize(32 * MIB, true);
        long limitBytes = limitAfterCollection();
        List<Pool.Lease> leases = new ArrayList<>();
        while (leases.size() < 300) {
            leases.add(budget.request(budget.clients, this, Pool.Use.SMALL_PRODUCE, MIB));
        }
        leases.subList(0, 100).forEach(Pool.Lease::release);
        assertEquals(0.75 * limitBytes, budget.heldBytes(), 2 * MIB);
    }

    @Test
    void autoChargesWholeRegionsAndAnExplicitSizeTheRequestsOwnBytes() {
        budget.resize(32 * MIB, true);
        assertEquals(2 * MIB, budget.chargeBytes(MIB));
        budget.resize(32 * MIB, false);
        assertEquals(MIB, budget.chargeBytes(MIB));
        Pool.Lease lease = budget.clients.charge(this, Pool.Use.SMALL_PRODUCE, MIB);
        lease.markAllocated(2 * MIB);
        assertEquals(2 * MIB, budget.heap.workBytes(), "the rest of the region is no state");
        lease.release();
        assertEquals(0, budget.heap.workBytes());
    }

    @Test
    void theReservesWaitWhileALargeRequestHasTakenTheRestOfTheHeap() {
        budget.resize(32 * MIB, false);
        limitAfterCollection();
        isLarge = true;
        Pool.Lease large = budget.clients.request(this, Pool.Use.LARGE_REQUEST, budget.heap.freeBytes() - 3 * MIB / 2);
        isLarge = false;
        Pool.Lease fitting = budget.clients.request(this, Pool.Use.SMALL_PRODUCE, MIB);
        Pool.Lease further = budget.clients.request(this, Pool.Use.SMALL_PRODUCE, MIB);
        assertTrue(large.isGranted() && fitting.isGranted());
        assertFalse(further.isGranted());
        large.release();
        assertTrue(further.isGranted());
    }

    @Test
    void onlyALargeRequestWaitsForRoomInTheHeap() {
        budget.resize(128 * MIB, false);
        keep(80);
        limitAfterCollection();
        Pool.Lease small = budget.clients.request(this, Pool.Use.SMALL_PRODUCE, 60 * MIB);
        isLarge = true;
        Pool.Lease large = budget.clients.request(this, Pool.Use.LARGE_REQUEST, 10 * MIB);
        assertTrue(small.isGranted());
        assertFalse(large.isGranted());
        small.release();
        assertTrue(large.isGranted());
    }

    @Test
    void requestsThatWaitBehindOldGarbageGetOneCollection() {
        keep(90);
        budget.resize(32 * MIB, true);
        long smallBytes = limitAfterCollection();
        for (int i = 0; i < 60; i++) {
            budget.clients.request(this, Pool.Use.SMALL_PRODUCE, MIB);
        }
        live.clear();
        budget.tick(line -> { });
        assertEquals(Outcome.FITS, budget.collections.collectLaterFor(() -> true).join());
        budget.tick(line -> { });
        assertEquals(1, budget.collections.count());
        assertTrue(budget.limitBytes() > 2 * smallBytes && budget.waitingCount() == 0);
    }

    @Test
    void worksThatWaitTogetherShareOneFullCollection() {
        CountDownLatch asked = new CountDownLatch(1);
        budget.collections.collectLaterFor(() -> {
            while (asked.getCount() > 0) {
                Thread.yield();
            }
            return true;
        });
        List<CompletableFuture<Outcome>> outcomes = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            outcomes.add(budget.collections.collectLaterFor(() -> false));
        }
        asked.countDown();
        outcomes.forEach(outcome -> assertEquals(Outcome.FULL, outcome.join()));
        assertEquals(1, budget.collections.count());
    }

    private long limitAfterCollection() {
        Collector.collectFully();
        budget.tick(line -> { });
        return budget.limitBytes();
    }

    private void keep(int mib) {
        for (int i = 0; i < mib * 256; i++) {
            live.add(new byte[4080]);
        }
    }

    @Override
    public String sender() {
        return "client=tests";
    }

    @Override
    public Object key() {
        return null;
    }

    @Override
    public boolean isLarge() {
        return isLarge;
    }

    @Override
    public void wake() {}
}
