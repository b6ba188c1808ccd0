package weir.agent.core;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/** The agent's own thread, which does all that must not run on a thread of the host. */
public final class AgentThread extends Thread {
    private static final long TICK_NS = TimeUnit.SECONDS.toNanos(1);
    private static volatile Thread current;
    private final Runnable onWake;
    private final Runnable onTick;

    private AgentThread(Runnable onWake, Runnable onTick) {
        super("weir-agent");
        this.onWake = onWake;
        this.onTick = onTick;
        setDaemon(true);
    }

    /** {@code onWake} runs after {@link #wake}, and before each tick. There is one tick in a second. */
    static void begin(Runnable onWake, Runnable onTick) {
        current = new AgentThread(onWake, onTick);
        current.start();
    }

    static void end() {
        Thread ended = current;
        current = null;
        LockSupport.unpark(ended);
    }

    /** It takes no lock and allocates nothing, so it is safe within a hook or a class loader. */
    public static void wake() {
        LockSupport.unpark(current);
    }

    @Override
    public void run() {
        long tickAtNs = System.nanoTime() + TICK_NS;
        while (current == this) {
            try {
                LockSupport.parkNanos(tickAtNs - System.nanoTime());
                interrupted();
                boolean isTick = System.nanoTime() - tickAtNs >= 0;
                tickAtNs = isTick ? System.nanoTime() + TICK_NS : tickAtNs;
                onWake.run();
                if (isTick) {
                    onTick.run();
                }
            } catch (Throwable e) {
                // A full heap must not reach the application's handler of uncaught exceptions.
            }
        }
    }
}
