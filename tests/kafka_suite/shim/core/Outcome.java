package weir.suite;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.CopyOnWriteArraySet;
import java.util.concurrent.atomic.AtomicInteger;

/** What is known about one test. The runner reads it as a `Result`. */
final class Outcome {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final int FAILURE_CHARACTERS = 6000;
    static volatile Outcome current;

    final String name;
    final Path logs;
    final Set<String> failures = new CopyOnWriteArraySet<>();
    final AtomicInteger brokers = new AtomicInteger(Agent.CONTROL ? 1 : WeirProcess.running());
    volatile boolean askedWeir = Agent.CONTROL, otherWording, skipped;
    private final long startNanos = System.nanoTime();

    Outcome(String name) {
        this.name = name;
        logs = Path.of(System.getProperty("suite.logs"), name.split("#", 2));
    }

    /** Directs the evidence and the JVM's output to this test. */
    void makeCurrent() {
        try {
            System.setErr(new PrintStream(new FileOutputStream(Files.createDirectories(logs).resolve("jvm.log").toFile(), true)));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        System.setOut(System.err);
        current = this;
    }

    /** Records the place in the test, the exception and its root cause, on one line. */
    void fail(Throwable error) {
        error.printStackTrace();
        Throwable root = error;
        while (root.getCause() != null) root = root.getCause();
        String place = Arrays.stream(error.getStackTrace()).filter(frame -> frame.getClassName().matches(".*kafka.*Test\\b.*"))
            .findFirst().map(frame -> frame.getFileName() + ":" + frame.getLineNumber() + " ").orElse("");
        String text = place + error + (root == error ? "" : " <- " + root);
        String brief = text.replaceAll("\\s+", " ").replaceAll("\\b(org|java)(\\.[a-z0-9]+)+\\.(?=[A-Z])", "");
        failures.add(brief.substring(0, Math.min(brief.length(), FAILURE_CHARACTERS)));
    }

    String toJson() {
        return JSON.valueToTree(Map.of("name", name, "failures", failures, "skipped", skipped, "seconds", (System.nanoTime() - startNanos) / 1e9,
            "brokers", brokers.get(), "asked_weir", askedWeir, "other_wording", otherWording)).toString();
    }
}
