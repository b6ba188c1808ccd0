package weir.agent.sizes;

import java.lang.management.GarbageCollectorMXBean;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import weir.agent.heap.Budget;
import weir.agent.heap.Pool;

/** Calls the checks as Kafka's threads do, in a real heap of 128 MiB. The argument names the scenario. */
public final class BusyHeap implements Pool.Holder {
    private static final int MIB = 1 << 20;
    private static final int PIECE_BYTES = 32 << 10;
    /** The checks read this member of Kafka's LogToClean. */
    final String topicPartition = "orders-0";
    private final Budget budget = new Budget();
    private final Checks checks = new Checks(BusyHeap.class.getClassLoader(), budget.headroom, line -> { });
    private final List<byte[]> live = new ArrayList<>();

    public static void main(String[] arguments) throws Exception {
        BusyHeap it = new BusyHeap();
        it.budget.resize(64 * MIB);
        switch (arguments[0]) {
            case "burst":
                it.burst();
                break;
            case "repetition":
                it.repetition();
                break;
            case "turns":
                it.turns();
                break;
            case "garbage":
                it.garbage();
                break;
            case "uploads":
                it.uploads();
                break;
            case "fragments":
                it.fragments();
                break;
            case "places":
                it.places();
                break;
            case "retry":
                it.retry();
                break;
            default:
                throw new IllegalArgumentException(arguments[0]);
        }
    }

    private void burst() {
        Pool.Lease uploads = budget.clients.charge(this, Pool.Use.SMALL_PRODUCE, 80 * MIB);
        keep(80);
        expect(decode(40), "TimeoutException");
        expect(decode(110), "InvalidRecordException");
        checks.cleaning(this);
        expect(decode(40), "LogCleaningAbortedException");
        expect(decode(110), "InvalidRecordException");
        live.clear();
        uploads.release();
        long startNs = System.nanoTime();
        checks.cleaning(this);
        assert System.nanoTime() - startNs > 500_000_000 : "the cleaner has not paused";
        expect(decode(40), "accepted");
        System.out.println("proved: a batch that lacks only the memory of other requests can be retried, also by the cleaner");
    }

    private void repetition() {
        keep(40);
        expect(decode(90), "InvalidRecordException");
        long before = collections();
        for (int i = 0; i < 20; i++) {
            expect(decode(90), "InvalidRecordException");
        }
        assert collections() - before <= 1 : collections() - before + " collections";
        live.clear();
        checks.cleaning(this);
        expect(decode(90), "accepted");

        checks.enterRecords(this);
        try {
            while (true) {
                live.add(checks.array(PIECE_BYTES));
            }
        } catch (RuntimeException e) {
            live.clear();
            checks.leave(e);
        }
        expect(CompletableFuture.supplyAsync(() -> decode(60)).join(), "accepted");
        System.out.println("proved: a repeated refusal starts no collection, and a batch that has filled the heap does not fail the next");
    }

    private void turns() {
        checks.enterRecords(this);
        live.add(checks.array(60 * MIB));
        long startNs = System.nanoTime();
        expect(CompletableFuture.supplyAsync(() -> decode(3)).join(), "accepted");
        expect(CompletableFuture.supplyAsync(() -> {
            checks.enterRequest(this, this);
            checks.leave(null);
            return decode(20);
        }, task -> new Thread(task).start()).join(), "accepted");
        assert System.nanoTime() - startNs < 5_000_000_000L : "a small batch or a network thread has waited";
        expect(CompletableFuture.supplyAsync(() -> decode(60)).join(), "TimeoutException");
        CompletableFuture<String> next = CompletableFuture.supplyAsync(() -> decode(60));
        live.clear();
        checks.leave(null);
        expect(next.join(), "accepted");
        System.out.println("proved: only a large batch of a handler waits for another, and not for ever");
    }

    /** Each old region keeps some live objects, so a concurrent cycle frees none of them. */
    private void garbage() {
        keep(96);
        expect(decode(60), "InvalidRecordException");
        budget.headroom.forgetCollection();
        for (int i = 0; i < live.size(); i++) {
            live.set(i, i % 8 == 0 ? live.get(i) : null);
        }
        assert budget.headroom.canHold(60 * MIB) && !budget.headroom.canHold(115 * MIB);
        System.out.println("proved: old garbage is no reason to refuse a request");
    }

    private void uploads() {
        checks.enterRecords(this);
        live.add(checks.array(90 * MIB));
        for (int i = 0; i < 60; i++) {
            budget.clients.request(this, Pool.Use.SMALL_PRODUCE, MIB);
        }
        long heldMib = budget.clients.heldBytes() / MIB;
        assert heldMib >= 8 && heldMib <= 30 : heldMib + " MiB beside the batch";
        checks.leave(null);
        expect(budget.clients.waitingCount(), 0);
        System.out.println("proved: uploads get only the heap that a decoded batch leaves, until that batch ends");
    }

    /** G1 does not move a large array, so a small one in the middle divides the free heap. */
    private void fragments() {
        System.gc();
        live.add(new byte[55 * MIB]);
        live.set(0, new byte[2 * MIB]);
        expect(decode(80), "InvalidRecordException");
        expect(decode(45), "accepted");
        live.clear();
        expect(decode(80), "accepted");
        System.gc();
        live.add(new byte[70 * MIB]);
        live.set(0, new byte[2 * MIB]);
        expect(decode(70), "accepted");
        System.out.println("proved: an array that fits in the free heap but in none of its gaps is refused");
    }

    private void places() throws ReflectiveOperationException {
        System.gc();
        live.add(new byte[55 * MIB]);
        live.set(0, new byte[2 * MIB]);
        budget.clients.charge(this, Pool.Use.LARGE_REQUEST, 2 * MIB);
        assert budget.headroom.canHold(80 * MIB) && !upload(80);
        live.clear();
        assert upload(80);
        live.clear();
        // A lease whose buffer is not allocated yet makes the heap seem larger.
        keep(60);
        budget.headroom.forgetCollection();
        Pool.Lease granted = budget.clients.charge(this, Pool.Use.LARGE_REQUEST, 30 * MIB);
        assert budget.headroom.canHold(70 * MIB);
        granted.release();
        assert !upload(70);
        System.out.println("proved: an upload is not allocated while the heap has no gap or no room for it");
    }

    private void retry() {
        keep(60);
        assert !budget.headroom.canHold(70 * MIB);
        budget.clients.charge(this, Pool.Use.SMALL_PRODUCE, 30 * MIB);
        keep(30);
        assert !budget.headroom.canHold(70 * MIB);
        System.out.println("proved: a refused request is refused again when the pool has filled meanwhile");
    }

    /** Returns whether the buffer was allocated. */
    private boolean upload(int mib) throws ReflectiveOperationException {
        Pool.Lease lease = budget.clients.charge(this, Pool.Use.LARGE_REQUEST, mib * MIB);
        boolean isPlaced = budget.headroom.tryPlace(mib * MIB, () -> live.add(new byte[mib * MIB]));
        lease.release();
        return isPlaced;
    }

    /** Fills the heap with live objects. */
    private void keep(int mib) {
        for (int i = 0; i < mib * MIB / PIECE_BYTES; i++) {
            live.add(new byte[PIECE_BYTES]);
        }
    }

    /** Returns "accepted", or the name of the exception. */
    private String decode(int mib) {
        try {
            checks.array(mib * MIB);
            return "accepted";
        } catch (RuntimeException e) {
            return e.getClass().getSimpleName();
        }
    }

    private static long collections() {
        return ManagementFactory.getGarbageCollectorMXBeans().stream().mapToLong(GarbageCollectorMXBean::getCollectionCount).sum();
    }

    private static void expect(Object found, Object expected) {
        assert found.equals(expected) : found + " instead of " + expected;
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
    public void wake() {}
}
