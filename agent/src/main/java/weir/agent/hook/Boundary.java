package weir.agent.hook;

import java.util.Arrays;
import weir.agent.Probe;
import weir.agent.core.AgentThread;
import weir.agent.core.Text;

/**
 * The error boundary between the host's threads and one feature.
 *
 * <p>After a fault, the host continues with its own value, and the feature's hooks do nothing. The agent's thread then stops the parts
 * and prints their line. A thread of the host must do neither, because it may hold Kafka's locks or be sending standard error to Kafka.
 */
public final class Boundary {
    private static final Hook[] HOOKS = Hook.values();
    private static final Boundary[] BY_FEATURE = Arrays.stream(Feature.values()).map(feature -> new Boundary()).toArray(Boundary[]::new);
    private volatile Handler handler;
    private volatile Throwable fault;

    static {
        // Linking the first call of a hook must not be left to a thread whose heap or stack is full.
        isExhaustion(new Refusal(null));
        Probe.active = new Probe() {
            @Override
            protected Object dispatch(Object value, long number, int hook, Object self, Object argument) {
                return Boundary.call(HOOKS[hook], value, number, self, argument);
            }
        };
    }

    private Boundary() {}

    public static Boundary of(Feature feature) {
        return BY_FEATURE[feature.ordinal()];
    }

    /** It throws only the cause of a {@link Refusal}. */
    public static Object call(Hook hook, Object value, long number, Object self, Object argument) {
        Boundary boundary = of(hook.feature);
        Handler handler = boundary.handler;
        try {
            return handler == null || boundary.fault != null ? value : handler.handle(hook, value, number, self, argument);
        } catch (Refusal refusal) {
            throw Boundary.<RuntimeException>unchecked(refusal.getCause());
        } catch (Throwable e) {
            boundary.fail(e);
            return value;
        }
    }

    /** A full heap or stack is no fault of the agent, so it is no reason to stop a part. */
    public static boolean isExhaustion(Throwable error) {
        return error instanceof VirtualMachineError || error.getCause() instanceof VirtualMachineError;
    }

    public void open(Handler newHandler) {
        handler = newHandler;
    }

    /** It also forgets a fault. */
    public void close() {
        handler = null;
        fault = null;
    }

    /** Disables the feature, unless the error is an exhaustion. Any thread may call it. */
    public void fail(Throwable error) {
        if (fault == null && !isExhaustion(error)) {
            fault = error;
            AgentThread.wake();
        }
    }

    /** Throws an UnsupportedOperationException that describes the first fault, if there has been one. */
    public void check() {
        Throwable first = fault;
        if (first != null) {
            throw new UnsupportedOperationException(Text.reason(first));
        }
    }

    @SuppressWarnings("unchecked")
    private static <T extends Throwable> T unchecked(Throwable error) throws T {
        throw (T) error;
    }
}
