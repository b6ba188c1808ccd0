package weir.agent.jdk.window;

import java.util.concurrent.atomic.AtomicLong;
import weir.agent.core.Internals;

/** The JVM's limit of direct memory and its use. From JDK 24 on, temporary buffers do not count towards it. */
final class DirectMemory {
    final long limitBytes;
    private final AtomicLong usedBytes;

    DirectMemory() throws ReflectiveOperationException {
        Class<?> vm = Class.forName(Internals.release() == 8 ? "sun.misc.VM" : "jdk.internal.misc.VM");
        limitBytes = (Long) Internals.method(vm, "maxDirectMemory").invoke(null);
        Class<?> bits = Class.forName("java.nio.Bits");
        String counter = Internals.optionalField(bits, "totalCapacity") != null ? "totalCapacity" : "TOTAL_CAPACITY";
        usedBytes = (AtomicLong) Internals.field(bits, counter).get(null);
    }

    long usedBytes() {
        return usedBytes.get();
    }
}
