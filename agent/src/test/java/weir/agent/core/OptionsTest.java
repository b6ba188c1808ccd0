package weir.agent.core;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.math.BigInteger;
import java.util.Arrays;
import java.util.Random;
import org.junit.jupiter.api.Test;
import weir.agent.Seed;

/** The sizes and the option memory. */
final class OptionsTest {
    private static final long MIB = 1 << 20;

    @Test
    void memorySetsHeapUnlessThatIsNamedAndStaysUntilItIsNamed() {
        sizes(new Random(Seed.VALUE));
        limits(new Options("memory=30MB"), 30_000_000, 30_000_000);
        limits(new Options("memory=auto"), Runtime.getRuntime().maxMemory() / 4, Runtime.getRuntime().maxMemory() / 4);
        limits(new Options("heap=8m,memory=256m"), 8 * MIB, 256 * MIB);
        limits(new Options("memory=256m,heap=off"), 0, 256 * MIB);
        limits(new Options("window=64k", new Options("heap=3m,memory=4m")), 3 * MIB, 4 * MIB);
        limits(new Options("memory=off", new Options("heap=3m,memory=4m")), 0, 0);
        assert new Options("window=64k", new Options("memory=auto")).isHeapAuto();
        assert !new Options("heap=8m", new Options("memory=auto")).isHeapAuto() && !new Options("heap=8m,memory=auto").isHeapAuto();
        for (String text : new String[] {"memory", "memory=", "memory=1m", "memory=2t", "memory=-4m", "memory=1.5g", "heap=auto"}) {
            try {
                new Options(text);
                throw new AssertionError(text + " is accepted");
            } catch (IllegalArgumentException e) {
                assert e.getMessage().contains("'" + text + "'") : e;
            }
        }
    }

    @Test
    void holdIsATimeOrOffAndStaysUntilItIsNamed() {
        assert new Options("memory=auto").holdMs() == 0 && new Options("hold=off").holdMs() == 0;
        assert new Options("hold=10s").holdMs() == 10_000 && new Options("hold=999999h").holdMs() == 999_999 * 3_600_000L;
        assert new Options("memory=auto", new Options("hold=2m")).holdMs() == 120_000;
        for (String text : new String[] {"hold", "hold=", "hold=10", "hold=0s", "hold=-1s", "hold=1.5m", "hold=5MiB", "hold=9999999h"}) {
            String message = assertThrows(IllegalArgumentException.class, () -> new Options(text)).getMessage();
            assert message.contains("'" + text + "'") : message;
        }
    }

    /** These are the cases of weir_budget::parse_size. */
    @Test
    void sizesHaveTheSyntaxOfTheBroker() {
        String[] texts = {"0", "+7", "7B", "7 ", "2kB", "1 gb", "1\u00a0G", "5mib", "1t", "000000000000000000003k", "9223372036854775807"};
        long[] bytes = {0, 7, 7, 7, 2000, 1_000_000_000, 1L << 30, 5 * MIB, 1L << 40, 3 << 10, Long.MAX_VALUE};
        assertArrayEquals(bytes, Arrays.stream(texts).mapToLong(Options::parseSize).toArray());
        for (String text : new String[] {"", "MiB", " 1", "64Mi", "64BB", "1PB", "1.5G", "-1", "1_000", "1M1", "1\u212a", "9223372036854775808",
            "9000000000TiB"}) {
            assert Options.parseSize(text) == -1 : text;
        }
    }

    private static void sizes(Random random) {
        for (int round = 0; round < 20_000; round++) {
            long number = random.nextLong() >>> 5 + random.nextInt(59);
            int power = 1 + random.nextInt(4);
            String suffix = new String[] {"", "iB", "B"}[random.nextInt(3)];
            String text = number + (random.nextBoolean() ? " " : "") + (random.nextBoolean() ? " kmgt" : " KMGT").charAt(power) + suffix;
            BigInteger bytes = BigInteger.valueOf(suffix.equals("B") ? 1000 : 1024).pow(power).multiply(BigInteger.valueOf(number));
            assert Options.parseSize(text) == (bytes.bitLength() < 64 ? bytes.longValue() : -1) : text;
            StringBuilder damaged = new StringBuilder(text).insert(random.nextInt(text.length()), (char) random.nextInt(0x250));
            assert Options.parseSize(damaged.toString()) >= -1 : damaged;
        }
    }

    private static void limits(Options options, long heapBytes, long memoryBytes) {
        assert options.heapBytes() == heapBytes && options.memoryBytes() == memoryBytes : options.heapBytes() + " " + options.memoryBytes();
    }
}
