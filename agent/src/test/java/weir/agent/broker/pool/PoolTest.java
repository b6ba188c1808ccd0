package weir.agent.broker.pool;

import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.Random;
import org.junit.jupiter.api.Test;
import weir.agent.Seed;
import weir.agent.broker.pool.Pool.Use;

/** Seeded properties of the pool: its bound, its order and its progress. */
final class PoolTest {
    static final Pool.Room AMPLE = new Pool.Room() {
        @Override
        public long freeBytes() {
            return Long.MAX_VALUE;
        }

        @Override
        public long mostFreeBytes() {
            return Long.MAX_VALUE;
        }

        @Override
        public void addWork(long bytes) {}
    };
    private static final int MAX_LEASE_BYTES = 100;

    @Test
    void thePoolHoldsItsBoundGrantsInOrderAndLetsNoUseStopAnother() {
        Random random = new Random(Seed.VALUE);
        for (int i = 0; i < 40; i++) {
            run(random, 1 + random.nextInt(1000));
        }
    }

    private static void run(Random random, long limitBytes) {
        Pool pool = new Pool("test", () -> 0, AMPLE, abandoned -> { });
        pool.resize(limitBytes);
        List<Client> clients = new ArrayList<>();
        for (int step = 0; step < 500; step++) {
            if (clients.isEmpty() || random.nextInt(5) < 3) {
                clients.add(new Client(pool, Use.values()[random.nextInt(Use.values().length)], 1 + random.nextInt(MAX_LEASE_BYTES)));
            } else {
                Pool.Lease lease = clients.remove(random.nextInt(clients.size())).lease;
                lease.release();
                lease.release();
            }
            check(pool, clients, limitBytes);
        }
        List<String> rows = new ArrayList<>();
        pool.describe(rows);
        assert rows.stream().filter(row -> row.startsWith("waiting")).count() == Math.min(pool.waitingCount(), Pool.MAX_ROWS);
        pool.resize(Long.MAX_VALUE);
        assert clients.stream().allMatch(client -> client.isAwake);
        clients.forEach(client -> client.lease.release());
        assert pool.heldBytes() == 0;
    }

    private static void check(Pool pool, List<Client> clients, long limitBytes) {
        List<Use> holding = new ArrayList<>();
        List<Use> waiting = new ArrayList<>();
        long heldBytes = 0;
        for (Client client : clients) {
            assert client.isAwake == client.lease.isGranted();
            if (client.isAwake) {
                assert !waiting.contains(client.use) : "it has overtaken";
                holding.add(client.use);
                heldBytes += client.lease.bytes();
            } else {
                assert holding.contains(client.use) : "it waits only for other uses";
                assert !waiting.isEmpty() || pool.heldBytes() + client.lease.bytes() > limitBytes : "it fits";
                waiting.add(client.use);
            }
        }
        // One upload may begin in the last free byte.
        long reserveBytes = Math.min(limitBytes, MAX_LEASE_BYTES);
        for (Use use : EnumSet.complementOf(EnumSet.of(Use.SPARE))) {
            reserveBytes += Math.max(MAX_LEASE_BYTES, (long) (limitBytes * use.share));
        }
        assert heldBytes == pool.heldBytes() && heldBytes <= limitBytes + reserveBytes;
    }

    private static final class Client implements Pool.Holder {
        final Use use;
        final Pool.Lease lease;
        boolean isAwake;

        Client(Pool pool, Use use, int bytes) {
            this.use = use;
            lease = use == Use.SPARE ? pool.takeSpare(this, bytes) : pool.request(this, use, bytes);
            isAwake = lease.isGranted();
        }

        @Override
        public String sender() {
            return "use=" + use;
        }

        @Override
        public Object key() {
            return this;
        }

        @Override
        public void wake() {
            isAwake = true;
        }
    }
}
