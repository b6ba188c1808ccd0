package weir.hook;

import weir.agent.MemoryProbe;
import weir.agent.application.consumers.SoftLimitPart;

/** Not for applications. It tells which limit applies to the consumers that remain Kafka's. */
public final class SoftFallback {
    private SoftFallback() {
    }

    public static boolean isOn() {
        return System.getProperty(SoftLimitPart.APPLIED) != null;
    }

    /** How a message names the setting that limits all consumers, or null if there is none. */
    public static String setting() {
        String property = System.getProperty(MemoryProbe.NATIVE_LIMIT) == null ? null : "-D" + MemoryProbe.NATIVE_LIMIT;
        return MemoryProbe.limitBytes > 0 ? "the option memory" : property;
    }
}
