package weir.consumer;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.LongFunction;
import java.util.function.Predicate;

/** A virtual thread keeps its carrier while it is in native code, so a platform thread does its waiting while it is parked. */
final class VirtualThreads {
    private static final long STACK_BYTES = 512 << 10;
    private static final long IDLE_SECONDS = 5;
    /** Thread.isVirtual, or null before Java 21. */
    private static final MethodHandle IS_VIRTUAL = findIsVirtual();
    /** It has at most one thread for each consumer that waits, and none in an application without virtual threads. */
    private static final Executor WAITERS =
        new ThreadPoolExecutor(0, Integer.MAX_VALUE, IDLE_SECONDS, TimeUnit.SECONDS, new SynchronousQueue<>(), VirtualThreads::newWaiter);

    private VirtualThreads() {
    }

    static boolean isCurrent() {
        try {
            return IS_VIRTUAL != null && (boolean) IS_VIRTUAL.invokeExact(Thread.currentThread());
        } catch (RuntimeException | Error e) {
            throw e;
        } catch (Throwable e) {
            throw new IllegalStateException(e);
        }
    }

    /**
     * Runs a native {@code call}, whose argument is its timeout, for a virtual thread. An interrupt does not end the wait, because the
     * response may have records; it stays set for the caller.
     */
    static byte[] await(LongFunction<byte[]> call, long timeoutNs, Predicate<byte[]> isEmpty) {
        // A consumer that always has records would otherwise never give up its carrier.
        Thread.yield();
        byte[] response = call.apply(0);
        if (timeoutNs == 0 || !isEmpty.test(response)) {
            return response;
        }
        try {
            return CompletableFuture.supplyAsync(() -> call.apply(timeoutNs), WAITERS).join();
        } catch (CompletionException e) {
            if (e.getCause() instanceof Error) {
                throw (Error) e.getCause();
            }
            throw (RuntimeException) e.getCause();
        }
    }

    private static Thread newWaiter(Runnable work) {
        Thread thread = new Thread(null, work, "weir-waiter", STACK_BYTES, false);
        thread.setDaemon(true);
        thread.setContextClassLoader(null);
        return thread;
    }

    private static MethodHandle findIsVirtual() {
        try {
            return MethodHandles.publicLookup().findVirtual(Thread.class, "isVirtual", MethodType.methodType(boolean.class));
        } catch (ReflectiveOperationException e) {
            return null;
        }
    }
}
