package weir.agent.broker;

import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.nio.ByteBuffer;
import weir.agent.core.Internals;
import weir.agent.core.Members;

/** Calls and wraps the MemoryPool of a NetworkReceive. Every buffer still comes from that pool, so queued.max.request.bytes holds. */
final class MemoryPools {
    private static final String ALLOCATE = "tryAllocate";

    private MemoryPools() {}

    static ByteBuffer tryAllocate(Object receive, int bytes) throws ReflectiveOperationException {
        Field pool = poolField(receive);
        return (ByteBuffer) call(pool.getType().getMethod(ALLOCATE, int.class), pool.get(receive), bytes);
    }

    /** A MemoryPool for one call of tryAllocate. */
    static Object returning(Object receive, ByteBuffer buffer) throws ReflectiveOperationException {
        return proxy(poolField(receive), (proxy, method, arguments) -> buffer);
    }

    /** Prepares a receive for a later allocation. Returns the buffer for the bytes that are read until then. */
    static ByteBuffer defer(Object receive, Object channel, int startBytes) throws ReflectiveOperationException {
        Deferred deferred = deferred(receive, channel);
        if (deferred.start == null) {
            deferred.start = ByteBuffer.allocate(startBytes);
        }
        return deferred.start;
    }

    /** Undoes the allocation of an incomplete receive. Its bytes move to the buffer that {@link #defer} returns. */
    static void deallocate(Object receive, Object channel, ByteBuffer buffer, int startBytes) throws ReflectiveOperationException {
        ByteBuffer arrived = buffer.duplicate();
        arrived.flip();
        ByteBuffer start = ByteBuffer.allocate(startBytes).put(arrived);
        Deferred deferred = deferred(receive, channel);
        call(poolField(receive).getType().getMethod("release", ByteBuffer.class), deferred.pool, buffer);
        Members.set(receive, "buffer", null);
        deferred.start = start;
    }

    private static Deferred deferred(Object receive, Object channel) throws ReflectiveOperationException {
        Field field = poolField(receive);
        Object pool = field.get(receive);
        if (pool instanceof Proxy && Proxy.getInvocationHandler(pool) instanceof Deferred) {
            return (Deferred) Proxy.getInvocationHandler(pool);
        }
        Deferred deferred = new Deferred(pool, channel);
        field.set(receive, proxy(field, deferred));
        return deferred;
    }

    private static Field poolField(Object receive) throws NoSuchFieldException {
        return Internals.field(receive.getClass(), "memoryPool");
    }

    private static Object proxy(Field pool, InvocationHandler handler) {
        return Proxy.newProxyInstance(pool.getType().getClassLoader(), new Class<?>[] {pool.getType()}, handler);
    }

    private static Object call(Method method, Object pool, Object... arguments) throws ReflectiveOperationException {
        try {
            return method.invoke(pool, arguments);
        } catch (InvocationTargetException e) {
            if (e.getCause() instanceof Error) {
                throw (Error) e.getCause();
            }
            throw (RuntimeException) e.getCause();
        }
    }

    /** The pool of one receive that has waited. The receive itself refers to it, so it also works after a detach. */
    private static final class Deferred implements InvocationHandler {
        final Object pool;
        /** The bytes that have arrived before the allocation, or null. */
        ByteBuffer start;
        private final Object channel;

        Deferred(Object pool, Object channel) {
            this.pool = pool;
            this.channel = channel;
        }

        @Override
        public Object invoke(Object proxy, Method method, Object[] arguments) throws ReflectiveOperationException {
            Object result = call(method, pool, arguments);
            if (result != null && start != null && method.getName().equals(ALLOCATE)) {
                ((ByteBuffer) result).put(start.array(), 0, start.position());
                start = null;
                // The selector also reads a muted TLS channel that has buffered bytes, and never unmutes a channel that has its buffer.
                Members.get(channel, "maybeUnmute");
            }
            return result;
        }
    }
}
