package weir.agent.application.producers;

import java.util.Random;
import org.junit.jupiter.api.Test;
import weir.agent.application.producers.Quotas.Quota;

/** Producers that always have another batch, of which some are stalled at first. */
final class QuotasTest {
    @Test
    void producersStayWithinTheLimitAndEndWithEvenParts() {
        for (int round = 0; round < 100; round++) {
            run(round);
        }
    }

    private static void run(long seed) {
        Random random = new Random(seed);
        int count = 1 + random.nextInt(12);
        int stalled = random.nextInt(count);
        long limitBytes = 2L << 20 << random.nextInt(4);
        int batchBytes = 16 << 10 << random.nextInt(7);
        Quotas quotas = new Quotas();
        Quota[] all = new Quota[count];
        long[] usedBytes = new long[count];
        for (long nowMs = 0; nowMs < 2000; nowMs++) {
            for (int index = 0; index < count; index++) {
                all[index] = all[index] == null ? quotas.open() : all[index];
                if (usedBytes[index] > 0 && (index >= stalled || nowMs > 500)) {
                    usedBytes[index] -= batchBytes;
                }
                while (true) {
                    quotas.count(all[index], usedBytes[index], 0);
                    if (usedBytes[index] + batchBytes > quotas.capacityBytes(all[index], batchBytes, false, limitBytes, nowMs)) {
                        quotas.markShort(all[index], nowMs);
                        break;
                    }
                    usedBytes[index] += batchBytes;
                }
                assert usedBytes[index] > 0 : "seed " + seed + ": a producer has no batch";
                assert quotas.usedBytes() <= limitBytes * 1.3 + (long) count * batchBytes : "seed " + seed + ": " + quotas.usedBytes();
            }
        }
        for (long bytes : usedBytes) {
            assert bytes >= limitBytes / count - batchBytes : "seed " + seed + ": a producer ends with " + bytes + " of " + limitBytes;
        }
    }
}
