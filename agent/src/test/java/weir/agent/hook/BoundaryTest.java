package weir.agent.hook;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import weir.agent.Probe;

class BoundaryTest {
    @AfterEach
    void close() {
        Arrays.stream(Feature.values()).forEach(feature -> Boundary.of(feature).close());
    }

    @ParameterizedTest
    @EnumSource(Hook.class)
    void aFaultLeavesTheHostItsValueAndDisablesOnlyItsFeature(Hook faulty) throws Throwable {
        AtomicInteger calls = new AtomicInteger();
        for (Feature feature : Feature.values()) {
            Boundary.of(feature).open((hook, value, number, self, argument) -> {
                if (hook == faulty) {
                    calls.incrementAndGet();
                    throw new NoSuchMethodError("injected");
                }
                return "changed";
            });
        }
        assertEquals("own", call(faulty));
        for (Hook hook : Hook.values()) {
            assertEquals(hook.feature == faulty.feature ? "own" : "changed", call(hook));
        }
        assertEquals(1, calls.get());
        assertEquals("java.lang.NoSuchMethodError: injected",
            assertThrows(UnsupportedOperationException.class, Boundary.of(faulty.feature)::check).getMessage());
    }

    @Test
    void aFullHeapIsNoFault() throws Throwable {
        Boundary.of(Feature.SIZES).open((hook, value, number, self, argument) -> {
            throw new OutOfMemoryError();
        });
        assertEquals("own", call(Hook.ELEMENT));
        Boundary.of(Feature.SIZES).check();
    }

    @Test
    void aRefusalReachesTheHostAndIsNoFault() {
        IOException refusal = new IOException();
        Boundary.of(Feature.TRAFFIC).open((hook, value, number, self, argument) -> {
            throw new Refusal(refusal);
        });
        assertSame(refusal, assertThrows(IOException.class, () -> call(Hook.RECEIVE)));
        Boundary.of(Feature.TRAFFIC).check();
    }

    private static Object call(Hook hook) throws Throwable {
        return Probe.call("own", 0, hook.ordinal(), null, null);
    }
}
