package weir.suite;

import java.util.*;
import java.util.regex.Pattern;

/** Lets a test continue after a failed comparison, so that an expected difference does not hide its other assertions. */
public final class Comparisons implements Extension {
    private static final Pattern CONTINUING = Pattern.compile(System.getProperty("suite.continuing"));
    /** The message of an error, in the text of a response. */
    private static final Pattern MESSAGE = Pattern.compile("([eE]rrorCode=(?!0)-?\\d+, \\w*[eE]rrorMessage=)(null|'.*?')(?=, \\w+=|\\))");
    private static final int MAX_FAILURES = 40;

    @Override
    public void always() {
        Agent.replace("org.junit.jupiter.api.AssertionFailureBuilder", "buildAndThrow", "Comparisons.failed(build(), expected, actual);");
    }

    public static void failed(AssertionError error, Object expected, Object actual) {
        Outcome outcome = Outcome.current;
        if (differOnlyInMessages(String.valueOf(expected), String.valueOf(actual))) {
            outcome.otherWording = true;
            return;
        }
        boolean retried = Arrays.stream(error.getStackTrace()).anyMatch(frame -> frame.getMethodName().matches("retry.*|tryUntil.*"));
        if (retried || !CONTINUING.matcher(outcome.name).matches() || outcome.failures.size() >= MAX_FAILURES) throw error;
        outcome.fail(error);
    }

    private static boolean differOnlyInMessages(String expected, String actual) {
        return !expected.equals(actual) && MESSAGE.matcher(expected).replaceAll("$1").equals(MESSAGE.matcher(actual).replaceAll("$1"));
    }
}
