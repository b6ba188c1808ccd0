package weir.agent.broker.pool;

import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import weir.agent.broker.pool.Pool.Use;

/** Senders that time out and retry, on a simulated clock. The seeds are fixed, because the checks are ratios. */
final class OverloadTest {
    private static final int STEP_MS = 50;
    private static final int BYTES = 100;
    private final List<String> abandoned = new ArrayList<>();
    private final List<Sender> senders = new ArrayList<>();
    private final List<Attempt> attempts = new ArrayList<>();
    private long nowMs;
    private final Pool pool = new Pool("test", () -> TimeUnit.MILLISECONDS.toNanos(nowMs), PoolTest.AMPLE, abandoned::add);
    private int timeouts;
    /** The time for which leases were held that were granted while no request had time to finish. No order could have used it. */
    private long lostMs;

    @Test
    void underOverloadThePoolDeliversMostOfWhatItCanHoldAndServesEverySender() throws Exception {
        for (int seed = 0; seed < 40; seed++) {
            throughput(seed);
        }
    }

    @Test
    void aQueueWhoseRequestsHaveTimeStaysInOrder() throws Exception {
        order();
    }

    @Test
    void aLateRequestDoesNotWaitForEver() throws Exception {
        patientSender();
        restart();
    }

    @Test
    void aRetryKeepsItsPlace() throws Exception {
        places();
    }

    @Test
    void aFailedAllocationWaitsForThePoolToDrainButNotForEver() throws Exception {
        failedAllocation();
    }

    private static OverloadTest ofSize(long limitBytes) {
        OverloadTest it = new OverloadTest();
        it.pool.resize(limitBytes);
        return it;
    }

    private static void throughput(int seed) {
        Random random = new Random(seed);
        int slots = 1 + random.nextInt(12);
        int timeoutMs = 1000 * (6 + random.nextInt(25));
        int uploadMs = timeoutMs / 1000 * (2 + random.nextInt(5)) * 100;
        boolean statesTimeout = random.nextBoolean();
        boolean sharesId = random.nextBoolean();
        OverloadTest it = ofSize(slots * BYTES - (slots > 1 ? random.nextInt(BYTES) : 0));
        // In the order of arrival, each would wait for 1 to 3 timeouts.
        int count = slots + 1 + slots * timeoutMs / uploadMs * (10 + random.nextInt(20)) / 10;
        for (int i = 0; i < count; i++) {
            it.senders.add(it.new Sender(sharesId ? 0 : i, uploadMs, timeoutMs, statesTimeout ? timeoutMs : 60_000, random.nextInt(uploadMs)));
        }
        it.run(20 * timeoutMs);
        double share = it.senders.stream().mapToInt(sender -> sender.served).sum() * uploadMs / (20.0 * timeoutMs * slots - it.lostMs);
        long unserved = it.senders.stream().filter(sender -> sender.served == 0).count();
        String result = "seed " + seed + ": " + count + " senders, " + slots + " slots, upload " + uploadMs + " of " + timeoutMs + " ms, stated "
            + statesTimeout + ", shared id " + sharesId + ": " + share + " of the capacity, " + unserved + " unserved";
        assert share >= 0.85 && (sharesId || unserved == 0) && !it.abandoned.isEmpty() : result;
    }

    private static void order() {
        OverloadTest it = ofSize(2 * BYTES);
        for (int i = 0; i < 40; i++) {
            it.senders.add(it.new Sender(i, 1000, 30_000, 30_000, 0));
        }
        it.run(201_000);
        assert it.timeouts == 0 && it.abandoned.isEmpty() && it.senders.stream().allMatch(sender -> Math.abs(sender.served - 10) <= 1);
    }

    /** It states a short timeout, but never retries. */
    private static void patientSender() {
        OverloadTest it = ofSize(BYTES);
        for (int i = 0; i < 4; i++) {
            it.senders.add(it.new Sender(i, 1000, Integer.MAX_VALUE, i == 3 ? 1000 : 30_000, 0));
        }
        it.run(TimeUnit.NANOSECONDS.toMillis(Pool.OVERDUE_NS) + 3000);
        assert it.senders.get(3).served == 1;
    }

    /** A sender is killed during an upload, and returns with the same id. */
    private static void restart() {
        OverloadTest it = ofSize(BYTES);
        for (int i = 0; i < 5; i++) {
            it.senders.add(it.new Sender(i, 500, 30_000, 30_000, 0));
        }
        Sender killed = it.senders.get(4);
        for (int restarts = 0; restarts < 2; restarts++) {
            do {
                it.run(STEP_MS);
            } while (!killed.attempt.lease.isGranted());
            killed.attempt = null;
            it.run(60_000);
        }
        assert it.timeouts == 0 && killed.served >= it.senders.get(0).served - 5 : killed.served + " of " + it.senders.get(0).served;
    }

    private Pool.Lease request(Object key, Use use) {
        return pool.request(new Sender(key, 0, 30_000, 30_000, 0), use, BYTES);
    }

    private static void places() {
        for (int others : new int[] {1, SenderPlaces.MAX_SENDERS}) {
            OverloadTest it = ofSize(BYTES);
            Pool.Lease holder = it.request("holder", Use.LARGE_REQUEST);
            it.request("retries", Use.LARGE_REQUEST).release();
            for (int i = 1; i < others; i++) {
                it.request(i, Use.LARGE_REQUEST).release();
            }
            Pool.Lease later = it.request("later", Use.LARGE_REQUEST);
            Pool.Lease retry = it.request("retries", Use.LARGE_REQUEST);
            holder.release();
            assert retry.isGranted() == (others == 1) && later.isGranted() != retry.isGranted();
        }
    }

    private static void failedAllocation() {
        OverloadTest it = ofSize(10 * BYTES);
        Pool.Lease holder = it.request("holder", Use.LARGE_REQUEST);
        Pool.Lease upload = it.request("producer", Use.SMALL_PRODUCE).renewAfterFailure();
        assert !upload.isGranted() && it.request("follower", Use.REPLICATION).isGranted();
        it.run(TimeUnit.NANOSECONDS.toMillis(Pool.DRAIN_NS) + 1000);
        assert upload.isGranted();
        upload = upload.renewAfterFailure();
        assert !upload.isGranted();
        holder.release();
        assert upload.isGranted();
        assert !ofSize(BYTES).request("alone", Use.SMALL_PRODUCE).renewAfterFailure().isGranted() : "a retry at once would spin";
    }

    private void run(long durationMs) {
        for (long endMs = nowMs + durationMs; nowMs < endMs; nowMs += STEP_MS) {
            attempts.removeIf(Attempt::hasEnded);
            senders.forEach(Sender::step);
            if (nowMs % 1000 == 0) {
                pool.tick();
            }
        }
    }

    /** It has one attempt at a time, and begins the next at once. */
    private final class Sender implements Pool.Holder {
        final Object id;
        final int uploadMs;
        final int timeoutMs;
        final int statedMs;
        final int firstMs;
        Attempt attempt;
        int served;

        Sender(Object id, int uploadMs, int timeoutMs, int statedMs, int firstMs) {
            this.id = id;
            this.uploadMs = uploadMs;
            this.timeoutMs = timeoutMs;
            this.statedMs = statedMs;
            this.firstMs = firstMs;
        }

        void step() {
            if (attempt != null && nowMs - attempt.beganMs > timeoutMs) {
                timeouts++;
                attempt = null;
            }
            if (attempt == null && nowMs >= firstMs) {
                attempt = new Attempt(this);
                attempts.add(attempt);
            }
        }

        @Override
        public String sender() {
            return "client=" + id;
        }

        @Override
        public Object key() {
            return id;
        }

        @Override
        public long timeoutNs() {
            return TimeUnit.MILLISECONDS.toNanos(statedMs);
        }

        @Override
        public void wake() {}
    }

    /** As on a broker, the pool learns that the sender has left only after it has granted the lease. */
    private final class Attempt {
        final Sender sender;
        final long beganMs = nowMs;
        final Pool.Lease lease;
        int sentMs;
        boolean isLost;

        Attempt(Sender sender) {
            this.sender = sender;
            lease = pool.request(sender, Use.LARGE_REQUEST, BYTES);
        }

        boolean hasTime() {
            return nowMs - beganMs + sender.uploadMs <= sender.timeoutMs;
        }

        boolean hasEnded() {
            if (!lease.isGranted()) {
                return false;
            }
            if (sender.attempt != this) {
                lease.abandon();
                return true;
            }
            if (sentMs == 0) {
                isLost = !hasTime() && attempts.stream().noneMatch(it -> !it.lease.isGranted() && it.hasTime());
            }
            lostMs += isLost ? STEP_MS : 0;
            sentMs += STEP_MS;
            if (sentMs < sender.uploadMs) {
                return false;
            }
            sender.served++;
            sender.attempt = null;
            lease.endTurn();
            lease.release();
            return true;
        }
    }
}
