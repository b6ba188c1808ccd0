package weir.suite;

import java.io.PrintStream;
import java.lang.reflect.Modifier;
import java.util.*;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/** Runs each CLASS#METHOD_PATTERN of standard input. Prints START and RESULT for each test, and END for each class. */
public final class Main implements TestExecutionListener {
    /** What extensions do after each class. */
    static final List<Runnable> CLEANUPS = new ArrayList<>();
    private static final PrintStream EVENTS = System.out;
    /** Threads that a failed test has left behind would disturb the following classes. */
    private static final String LEAKED_THREADS = ".*(kafka-(producer|admin|coordinator)|consumer_background|raft-io|StreamThread).*";

    private final String className;
    private final Outcome wholeClass;

    private Main(String className) {
        this.className = className;
        wholeClass = new Outcome(className + "#class");
    }

    public static void main(String[] args) {
        Launcher launcher = LauncherFactory.create();
        Scanner input = new Scanner(System.in);
        boolean leaked = false;
        while (!leaked && input.hasNextLine()) {
            String[] selection = input.nextLine().split("#", 2);
            new Main(selection[0]).run(launcher, selection[1]);
            leaked = Thread.getAllStackTraces().keySet().stream().anyMatch(thread -> thread.getName().matches(LEAKED_THREADS));
            EVENTS.println(leaked ? "END EXIT" : "END");
        }
        Runtime.getRuntime().halt(0);
    }

    private void run(Launcher launcher, String methods) {
        wholeClass.makeCurrent();
        PostDiscoveryFilter selected = test ->
            FilterResult.includedIf(!(test.getSource().orElse(null) instanceof MethodSource method) || method.getMethodName().matches(methods));
        try {
            if (Boolean.getBoolean("suite.agent")) startAgentsChecks();
            Class<?> type = Class.forName(className, false, Main.class.getClassLoader());
            TestPlan plan = launcher.discover(LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectClass(type)).filters(selected)
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .configurationParameter("junit.jupiter.execution.timeout.default", "300s").build());
            // A base class has no tests of its own.
            wholeClass.skipped = Modifier.isAbstract(type.getModifiers()) || !plan.containsTests() && type.getSimpleName().matches(".*(Base|Abstract).*");
            launcher.execute(plan, this);
        } catch (Throwable error) {
            wholeClass.fail(error);
        }
        WeirProcess.killAll();
        CLEANUPS.forEach(Runnable::run);
        if (wholeClass.skipped || !wholeClass.failures.isEmpty()) report(wholeClass);
    }

    /** weir-agent.jar waits for the class of a broker's network threads, which the tests of the cleaner do not load. */
    private static void startAgentsChecks() throws ReflectiveOperationException {
        Class.forName("kafka.network.Processor", false, Main.class.getClassLoader());
        ClassLoader agent = Class.forName("weir.agent.Probe").getField("active").get(null).getClass().getClassLoader();
        Class<?> features = agent.loadClass("weir.agent.hook.Feature");
        Class<?> boundaries = agent.loadClass("weir.agent.hook.Boundary");
        Object boundary = boundaries.getMethod("of", features).invoke(null, features.getField("SIZES").get(null));
        java.lang.reflect.Field handler = boundaries.getDeclaredField("handler");
        handler.setAccessible(true);
        for (int waitedMs = 0; handler.get(boundary) == null; waitedMs += 10) {
            if (waitedMs > 120_000) throw new IllegalStateException("the agent does not check sizes");
            java.util.concurrent.locks.LockSupport.parkNanos(10_000_000);
        }
    }

    private Outcome outcomeOf(TestIdentifier test) {
        if (!(test.getSource().orElse(null) instanceof MethodSource method)) return wholeClass;
        String variant = test.getUniqueIdObject().getLastSegment().getValue();
        return new Outcome(className + "#" + method.getMethodName() + (variant.startsWith("#") ? variant : ""));
    }

    private static void report(Outcome outcome) {
        EVENTS.println("RESULT " + outcome.toJson());
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        Outcome outcome = outcomeOf(test);
        outcome.skipped = true;
        if (outcome != wholeClass) report(outcome);
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (!test.isTest()) return;
        outcomeOf(test).makeCurrent();
        EVENTS.println("START " + Outcome.current.name);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        if (!test.isTest() && result.getThrowable().isEmpty()) return;
        Outcome outcome = test.isTest() ? Outcome.current : outcomeOf(test);
        outcome.skipped = result.getStatus() == TestExecutionResult.Status.ABORTED;
        if (!outcome.skipped) result.getThrowable().ifPresent(outcome::fail);
        if (outcome == wholeClass) return;
        WeirProcess.killStartedBy(outcome);
        report(outcome);
        wholeClass.makeCurrent();
    }
}
