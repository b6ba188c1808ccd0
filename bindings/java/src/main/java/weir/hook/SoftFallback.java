package weir.hook;

import java.lang.instrument.Instrumentation;
import weir.agent.clients.WrongPortPart;
import weir.agent.consumers.SoftLimitPart;
import weir.agent.core.Options;

/** Not for applications. It runs the soft limit and the port check of weir-agent.jar for the clients that remain Kafka's. */
public final class SoftFallback {
    /** Null after the start, and if this jar is only on the class path. */
    private static Instrumentation pending;

    private SoftFallback() {
    }

    static synchronized void install(Instrumentation jvm) {
        new WrongPortPart(jvm).turnOn(new Options(""));
        pending = jvm;
        start();
    }

    /** Starts the limit once, when weir.memory is set and weir-agent.jar does not apply it. */
    public static synchronized void start() {
        if (pending != null && System.getProperty("weir.memory") != null && !isOn()) {
            new SoftLimitPart(pending).turnOn(new Options(""));
            pending = null;
        }
    }

    public static boolean isOn() {
        return SoftLimitPart.isApplied();
    }
}
