package weir.agent.gc;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

class FootprintTest {
    private static final int MIB = 1 << 20;

    @Test
    void g1GivesWholeRegionsToAnArrayOfMoreThanHalfARegion() {
        Footprint footprint = Footprint.ofThisJvm();
        assertEquals(MIB / 2 - 16, footprint.of(MIB / 2 - 16));
        assertEquals(MIB, footprint.of(MIB / 2));
        assertEquals(2 * MIB, footprint.of(MIB));
        assertEquals(3 * MIB, Footprint.ofG1(8 * MIB).of(3 * MIB));
    }

    @Test
    void zgcGivesWholePagesToAnArrayThatExceedsAnEighthOfAMediumPage() {
        assertEquals(2 * MIB, Footprint.ofZ(128 * MIB).of(MIB));
        assertEquals(3 * MIB, Footprint.ofZ(8L << 30).of(3 * MIB));
        assertEquals(6 * MIB, Footprint.ofZ(8L << 30).of(4 * MIB));
    }
}
