package weir.agent.core;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import weir.agent.hook.Boundary;

/** What one line of the status stands for. A part starts, fails and stops without the others. */
public abstract class Part {
    /** The status has this line only below the first part that adds it. */
    public static final String NO_BROKER = "  no Kafka broker runs in this JVM";
    protected static final String FAILED = "failed, and changes nothing: ";

    private final String name;
    private volatile boolean isOn;
    /** The state after a failure, until the next start or a detach. */
    private volatile String failure;

    /** What the controller does to a part. */
    interface Step {
        void run(Part part) throws Exception;
    }

    protected Part(String name) {
        this.name = name;
    }

    /** Whether these options turn the part on. */
    protected abstract boolean isWanted(Options options);

    /** Starts the part, or gives it new options while it runs. If it throws, {@link #stop} follows. */
    protected abstract void start(Options options) throws Exception;

    /** Restores the classes. It may be called in any state. */
    protected abstract void stop() throws Exception;

    /** The state of the running part, for the status. */
    protected abstract String state();

    /** Throws if the running part has had a fault. It runs on the agent's thread, whenever that wakes. */
    protected void check() throws Exception {}

    /** Runs once a second on the agent's thread, while the part is on. If it throws, the part is stopped. */
    protected void tick() throws Exception {}

    /** Adds the lines that follow the part's state in the status. It is also called while the part is off. */
    protected void describe(List<String> lines) throws Exception {}

    protected final boolean isOn() {
        return isOn;
    }

    protected final void print(String line) {
        print(name, line);
    }

    static void startAll(List<Part> parts, Options options) {
        runAll(parts, true, part -> {
            part.failure = null;
            if (part.isWanted(options)) {
                part.start(options);
                part.isOn = true;
            } else {
                part.turnOff();
            }
        });
    }

    /** A step is omitted for a part that is off, and is simply repeated later if the heap is full. */
    static void runWhileOn(List<Part> parts, Step step) {
        runAll(parts, false, step);
    }

    /** Stops each part that fails. Parts that fail for the same reason share one line. */
    private static void runAll(List<Part> parts, boolean isStart, Step step) {
        Map<String, String> namesByFailure = new LinkedHashMap<>();
        for (Part part : parts) {
            try {
                if (isStart || part.isOn) {
                    step.run(part);
                }
            } catch (Throwable e) {
                if (isStart || !Boundary.isExhaustion(e)) {
                    part.turnOff();
                    part.failure = part.failure != null ? part.failure : FAILED + Text.reason(e);
                    namesByFailure.merge(part.failure, part.name, (names, next) -> names + ", " + next);
                }
            }
        }
        namesByFailure.forEach((failure, names) -> print(names, failure));
    }

    final void turnOff() {
        isOn = false;
        failure = null;
        try {
            stop();
        } catch (Throwable e) {
            failure = "failed: cannot restore the classes: " + Text.reason(e);
        }
    }

    final boolean hasFailed() {
        return failure != null;
    }

    final void addStatus(List<String> lines) {
        String failed = failure;
        lines.add(name + ": " + (failed != null ? failed : isOn ? state() : "off"));
        try {
            describe(lines);
        } catch (Exception | LinkageError e) {
            lines.add("  no details: " + Text.reason(e));
        }
    }

    private static void print(String names, String state) {
        System.err.println("weir-agent: " + names + ": " + state);
    }
}
