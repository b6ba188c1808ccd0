package weir.agent.application.consumers;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import org.junit.jupiter.api.Test;
import weir.agent.Seed;

/** Checks the soft limit's policy in situations that no generated application has, and its parser. */
final class ScenariosTest {
    private static final int LIMIT = Simulation.LIMIT;
    private static final String PLAIN = "seed=1 consumers=1 threads=50 brokers=1 partitions=24 hot_partitions=24 batch_records=16 "
        + "record_bytes=1000 ratio=1 codec=none poll_records=500 pattern=steady poll_ms=50 period_polls=1 ";

    @Test
    void closedAndLeakedConsumersLeaveABusyOneLargeFetches() throws Exception {
        neighbours(true);
        neighbours(false);
    }

    @Test
    void brokersThatNeverRespondDoNotTakeTheTurnsOfOthers() throws Exception {
        silentBrokers();
    }

    @Test
    void aBrokerThatServesOnePartitionInAResponseGetsFewFetches() throws Exception {
        for (String words : new String[] {"", "poll_ms=1", "brokers=3", "partitions=200 hot_partitions=200", "pattern=workers poll_ms=1"}) {
            remoteBacklog(words, 2);
        }
        remoteBacklog("pattern=workers poll_records=50 poll_ms=500", Integer.MAX_VALUE);
    }

    /** Each keeps the whole response that has its records. */
    @Test
    void partitionsThatStayPausedKeepTheLimitAndLeaveTheOthersTheirSpeed() {
        for (String words : new String[] {"", "consumers=4", "brokers=3", "partitions=96 hot_partitions=96", "batch_records=100"}) {
            Simulation stock = new Simulation(PLAIN + "pattern=sticking " + words, 0);
            Simulation soft = new Simulation(PLAIN + "pattern=sticking " + words, LIMIT);
            for (int stuck = 0; stuck < soft.partitions; stuck++) {
                stock.stuckPartitions = stuck;
                soft.stuckPartitions = stuck;
                stock.run(1000);
                soft.run(1000);
            }
            assert soft.peakBytes <= 1.5 * LIMIT && soft.records() >= 0.8 * stock.records()
                : words + ": " + soft.peakBytes + " bytes, and " + soft.records() + " of " + stock.records() + " records";
        }
    }

    @Test
    void theWarningNamesALimitThatHolds() throws Exception {
        advice("consumers=50 brokers=3 batch_records=1000");
        advice("partitions=96 hot_partitions=96 batch_records=1000 pattern=workers poll_records=5 poll_ms=500");
    }

    @Test
    void theHeadersOfWholeBatchesAreReadAndNoCorruptionThrows() throws Exception {
        headers(new Random(Seed.VALUE));
    }

    private static void neighbours(boolean close) {
        Simulation world = new Simulation(PLAIN + "consumers=16", LIMIT).run(5000);
        List<Model> others = new ArrayList<>(world.models.subList(1, 16));
        world.models.removeAll(others);
        others.stream().filter(it -> close).forEach(Model::close);
        Model busy = world.run(Account.STALL_MS).models.get(0);
        busy.largestResponseBytes = 0;
        world.run(3000);
        assert busy.largestResponseBytes > (close ? 0.45 * LIMIT : LIMIT / 32) : busy.largestResponseBytes;
        // This also keeps the leaked consumers from being collected.
        assert busy.heapBytes() + others.stream().mapToLong(Model::heapBytes).sum() <= 1.25 * LIMIT;
    }

    private static void silentBrokers() {
        String description = PLAIN + "consumers=10 brokers=6 batch_records=1000";
        for (int healthyMs : new int[] {0, 1000}) {
            Simulation world = new Simulation(description, LIMIT).run(healthyMs);
            Arrays.fill(world.roundTripMs, 0, 3, Integer.MAX_VALUE);
            long before = world.run(10_000).records();
            long records = world.run(3000).records() - before;
            assert records > 0.8 * new Simulation(description, 0).run(3000).records() : records;
        }
    }

    /** {@code maxRatio} bounds the fetches for each byte, against the stock consumer's. The backlog finally reaches the local log. */
    private static void remoteBacklog(String words, int maxRatio) {
        Simulation stock = new Simulation(PLAIN + "consumers=4 " + words, 0);
        Simulation soft = new Simulation(PLAIN + "consumers=4 " + words, LIMIT);
        stock.isRemote = true;
        soft.isRemote = true;
        double ratio = responseBytes(stock.run(2000)) / responseBytes(soft.run(2000));
        assert ratio <= maxRatio : ratio + " times the fetches with " + words;
        soft.isRemote = false;
        assert soft.run(1000).peakBytes <= 1.25 * LIMIT && soft.adviceMib == 0 : soft.peakBytes + " bytes with " + words;
    }

    private static double responseBytes(Simulation world) {
        return world.models.stream().mapToDouble(it -> it.receivedBytes).sum() / world.models.stream().mapToLong(it -> it.responses).sum();
    }

    private static void advice(String words) {
        long advisedBytes = new Simulation(PLAIN + words, LIMIT).run(3000).adviceMib << 20;
        assert advisedBytes > LIMIT : words;
        Simulation advised = new Simulation(PLAIN + words, advisedBytes).run(3000);
        assert advised.adviceMib == 0 && advised.peakBytes <= 1.25 * advisedBytes : advised.peakBytes + " of " + advisedBytes;
    }

    private static void headers(Random random) {
        for (int round = 0; round < 10_000; round++) {
            ByteBuffer records = ByteBuffer.allocate(1000);
            int limit = random.nextInt(800);
            int largestBytes = 0;
            long nextOffset = 0;
            for (int at = 0; at < limit;) {
                int bytes = 61 + random.nextInt(100);
                int delta = random.nextInt(100);
                records.putLong(at, nextOffset).putInt(at + 8, bytes - 12).put(at + 16, (byte) 2).putInt(at + 23, delta);
                at += bytes;
                if (at <= limit) {
                    largestBytes = Math.max(largestBytes, bytes);
                    nextOffset += delta + 1;
                }
            }
            records.limit(limit);
            Request.Result result = Batches.summarize(records);
            assert result.bytes == limit && result.batchBytes == largestBytes && result.nextOffset == nextOffset;
            random.ints(50, 0, records.capacity()).forEach(at -> records.array()[at] = (byte) random.nextInt());
            assert Batches.summarize(records).batchBytes <= limit;
        }
    }
}
