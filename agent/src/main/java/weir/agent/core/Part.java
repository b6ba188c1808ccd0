package weir.agent.core;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;

/** A feature of the agent that starts, fails and stops without the others. */
public abstract class Part {
    /** The status has this line only below the first part that adds it. */
    public static final String NO_BROKER = "  no Kafka broker runs in this JVM";

    private final String name;
    private volatile String state = "off";

    protected Part(String name) {
        this.name = name;
    }

    /** Returns the state for the status. If it throws, {@link #stop} follows. */
    protected abstract String start(Options options) throws Exception;

    /** Restores the classes. It may be called in any state. */
    protected abstract void stop() throws Exception;

    /** Runs once a second on the agent's thread. If it throws, the part is stopped. */
    protected abstract void tick() throws Exception;

    /** Adds the lines that follow the part's state in the status. */
    protected abstract void describe(List<String> lines) throws Exception;

    /** A full heap or stack says nothing about Kafka's release, so it is no reason to stop a part. */
    public static boolean isExhaustion(Throwable error) {
        return error instanceof VirtualMachineError || error.getCause() instanceof VirtualMachineError;
    }

    /** The step returns false if the part has failed. Parts that fail for the same reason share one line. */
    static void runAll(List<Part> parts, Predicate<Part> step) {
        Map<String, String> namesByState = new LinkedHashMap<>();
        for (Part part : parts) {
            if (!step.test(part)) {
                namesByState.merge(part.state, part.name, (names, next) -> names + ", " + next);
            }
        }
        namesByState.forEach((failure, names) -> print(names, failure));
    }

    final boolean tryStart(Options options) {
        try {
            state = "off";
            String started = start(options);
            if (!hasFailed()) {
                state = started;
            }
        } catch (Throwable e) {
            fail(e);
            return false;
        }
        return true;
    }

    final void turnOff() {
        try {
            stop();
            state = "off";
        } catch (Throwable e) {
            state = "failed: cannot restore the classes: " + Text.reason(e);
        }
    }

    final boolean tryTick() {
        try {
            tick();
        } catch (Throwable e) {
            if (!isExhaustion(e)) {
                fail(e);
                return false;
            }
        }
        return true;
    }

    final boolean hasFailed() {
        return state.startsWith("failed");
    }

    final void addStatus(List<String> lines) {
        lines.add(name + ": " + state);
        try {
            describe(lines);
        } catch (Exception | LinkageError e) {
            lines.add("  no details: " + Text.reason(e));
        }
    }

    private void fail(Throwable cause) {
        turnOff();
        setFailure(Text.reason(cause));
    }

    /** Sets the state and prints it. A part that calls this has made its patches do nothing. */
    protected final void reportFailure(String reason) {
        setFailure(reason);
        print(name, state);
    }

    private void setFailure(String reason) {
        if (!hasFailed()) {
            state = "failed, and changes nothing: " + reason;
        }
    }

    private static void print(String names, String state) {
        System.err.println("weir-agent: " + names + ": " + state);
    }
}
