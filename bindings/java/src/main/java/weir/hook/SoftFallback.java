package weir.hook;

import java.lang.instrument.Instrumentation;
import weir.agent.Agent;
import weir.agent.MemoryProbe;
import weir.agent.application.consumers.SoftLimitPart;

/** Not for applications. It runs weir's agent, whose soft limit applies to the consumers that remain Kafka's. */
public final class SoftFallback {
    private static final String PROPERTY = "weir.memory";
    /** Null if the agent has seen weir.memory, and if this jar is only on the class path. */
    private static Instrumentation pending;

    private SoftFallback() {
    }

    static synchronized void install(String options, Instrumentation jvm) {
        pending = System.getProperty(PROPERTY) == null ? jvm : null;
        Agent.premain(options, jvm);
    }

    /** Starts the soft limit once, if the application has set weir.memory since the JVM's startup. */
    public static synchronized void start() {
        if (pending != null && System.getProperty(PROPERTY) != null && !isOn()) {
            Agent.agentmain("", pending);
            pending = null;
        }
    }

    public static boolean isOn() {
        return System.getProperty(SoftLimitPart.APPLIED) != null;
    }

    /** How a message names the setting that limits all consumers, or null if there is none. */
    public static String setting() {
        return MemoryProbe.limitBytes > 0 ? "the option memory" : System.getProperty(PROPERTY) == null ? null : "-D" + PROPERTY;
    }
}
