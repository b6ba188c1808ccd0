package weir.agent.gc;

import java.lang.management.ManagementFactory;
import java.lang.ref.WeakReference;
import java.util.Arrays;
import javax.management.JMException;
import javax.management.ObjectName;
import javax.management.openmbean.CompositeData;

/** Asks the JVM's garbage collector for its size and for collections. Unlike System.gc, these work with -XX:+DisableExplicitGC. */
public final class Collector {
    private static final int FULL_COLLECTION_ATTEMPTS = 5;
    /** Null until the first full collection. */
    private static volatile Boolean isExplicitConcurrent;

    private Collector() {}

    /** Garbage counts as used. */
    public static long usedBytes() {
        return Runtime.getRuntime().totalMemory() - Runtime.getRuntime().freeMemory();
    }

    /** As jcmd's GC.run. It can leave much garbage with -XX:+ExplicitGCInvokesConcurrent, and Java 8 lets a flag disable it. */
    public static void collect() {
        run("gcRun");
    }

    /** Returns whether a full collection has run. The JVM skips it while a codec has pinned an array. */
    public static boolean collectFully() {
        if (isExplicitConcurrent == null) {
            isExplicitConcurrent = option("ExplicitGCInvokesConcurrent").equals("true");
        }
        WeakReference<Object> garbage = new WeakReference<>(new Object());
        // A histogram also walks the heap, but no flag can disable its collection or make it concurrent.
        if (!isExplicitConcurrent) {
            System.gc();
        }
        for (int attempt = 0; attempt < FULL_COLLECTION_ATTEMPTS && garbage.get() != null; attempt++) {
            run("gcClassHistogram", (Object) new String[0]);
        }
        return garbage.get() == null;
    }

    /** Calls an operation of one of HotSpot's own MBeans. */
    public static Object invoke(String bean, String operation, Object... arguments) throws JMException {
        String[] types = Arrays.stream(arguments).map(argument -> argument.getClass().getName()).toArray(String[]::new);
        ObjectName name = new ObjectName("com.sun.management:type=" + bean);
        return ManagementFactory.getPlatformMBeanServer().invoke(name, operation, arguments, types);
    }

    /** It is empty if this JVM has no such option. */
    static String option(String name) {
        try {
            return (String) ((CompositeData) invoke("HotSpotDiagnostic", "getVMOption", name)).get("value");
        } catch (JMException | RuntimeException e) {
            return "";
        }
    }

    private static void run(String command, Object... arguments) {
        try {
            invoke("DiagnosticCommand", command, arguments);
        } catch (JMException | RuntimeException e) {
            System.gc();
        }
    }
}
