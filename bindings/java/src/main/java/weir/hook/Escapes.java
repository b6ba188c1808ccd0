package weir.hook;

/** Tells on standard error of the consumers that a limit does not reach because they are created without the {@link Hook}. */
final class Escapes {
    /** Each of Kafka's consumers creates one of these in its constructor, and weir's creates neither. */
    private static final String COLLECTOR = "/clients/consumer/internals/FetchCollector";
    private static final String SHARE_COLLECTOR = "/clients/consumer/internals/ShareFetchCollector";

    private Escapes() {
    }

    /** Looks at a class that is being loaded, so it reports only the first consumer of each kind and copy of Kafka. */
    static void check(String name) {
        if (name == null || !name.endsWith(COLLECTOR) && !name.endsWith(SHARE_COLLECTOR)) {
            return;
        }
        if (SoftFallback.setting() == null && System.getProperty("weir.buffer.memory") == null) {
            return;
        }
        String limit = SoftFallback.setting() == null ? "-Dweir.buffer.memory" : SoftFallback.setting();
        String consumers = name.substring(0, name.lastIndexOf("internals/")).replace('/', '.');
        StackTraceElement[] stack = new Throwable().getStackTrace();
        int outermost = -1;
        for (int i = 0; i < stack.length; i++) {
            if (stack[i].getClassName().equals(Hook.class.getName())) {
                // The fallback to Kafka's consumer has reported itself, with its reason.
                return;
            }
            if (stack[i].getClassName().startsWith(consumers) && stack[i].getMethodName().equals("<init>")) {
                outermost = i;
            }
        }
        if (outermost >= 0) {
            String caller = outermost + 1 < stack.length ? ", created by " + stack[outermost + 1].getClassName() : "";
            boolean isSoft = name.endsWith(COLLECTOR) && SoftFallback.isOn();
            System.err.println("weir: " + limit + (isSoft ? " is a soft limit for " : " does not apply to ")
                + stack[outermost].getClassName() + caller + ": weir cannot replace this consumer"
                + (isSoft ? "" : ", so its memory is not bounded"));
        }
    }
}
