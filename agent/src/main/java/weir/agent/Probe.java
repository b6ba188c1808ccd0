package weir.agent;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.util.function.Supplier;

/** The one method that Kafka's patched classes call. This class changes nothing, and the running agent replaces it with a subclass. */
public class Probe implements Supplier<MethodHandle> {
    public static volatile Probe active = new Probe();
    private static volatile MethodHandle handle;

    /** The last three arguments are constants and variables, so that a patch can add them to what is on the operand stack. */
    public static Object call(Object value, long number, int hook, Object self, Object argument) throws Throwable {
        return active.dispatch(value, number, hook, self, argument);
    }

    protected Object dispatch(Object value, long number, int hook, Object self, Object argument) throws Throwable {
        return value;
    }

    /** Returns {@link #call}, for a class whose loader does not see this class. */
    @Override
    public final MethodHandle get() {
        try {
            if (handle == null) {
                handle = MethodHandles.lookup().findStatic(Probe.class, "call",
                    MethodType.methodType(Object.class, Object.class, long.class, int.class, Object.class, Object.class));
            }
            return handle;
        } catch (ReflectiveOperationException e) {
            throw new AssertionError(e);
        }
    }
}
