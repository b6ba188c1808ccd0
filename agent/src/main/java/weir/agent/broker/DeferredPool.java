package weir.agent.broker;

import java.lang.reflect.Field;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.nio.ByteBuffer;
import weir.agent.core.Internals;
import weir.agent.core.Members;

/**
 * Wraps the MemoryPool of one NetworkReceive that may have to wait. Every buffer still comes from that pool, so queued.max.request.bytes
 * holds. The receive itself refers to this object, so no byte is lost at a detach or a fault.
 */
final class DeferredPool implements InvocationHandler {
    private static final String ALLOCATE = "tryAllocate";
    private final Class<?> type;
    private final Object pool;
    private final Object channel;
    /** The bytes that have arrived before the allocation, or null. */
    private ByteBuffer start;
    /** What Kafka's next call of tryAllocate gets, if the agent has decided that. */
    private ByteBuffer next;
    private boolean hasNext;

    private DeferredPool(Class<?> type, Object pool, Object channel) {
        this.type = type;
        this.pool = pool;
        this.channel = channel;
    }

    static DeferredPool of(Object networkReceive, Object channel) throws ReflectiveOperationException {
        Field field = Internals.field(networkReceive.getClass(), "memoryPool");
        Object pool = field.get(networkReceive);
        if (pool instanceof Proxy && Proxy.getInvocationHandler(pool) instanceof DeferredPool) {
            return (DeferredPool) Proxy.getInvocationHandler(pool);
        }
        DeferredPool deferred = new DeferredPool(field.getType(), pool, channel);
        field.set(networkReceive, Proxy.newProxyInstance(deferred.type.getClassLoader(), new Class<?>[] {deferred.type}, deferred));
        return deferred;
    }

    /** The buffer for the bytes that are read before the allocation. The first call decides its size. */
    ByteBuffer start(int bytes) {
        if (start == null) {
            start = ByteBuffer.allocate(bytes);
        }
        return start;
    }

    /** Kafka's next call gets no buffer, so Kafka mutes the channel. */
    void withhold() {
        hasNext = true;
    }

    /** Allocates the buffer for Kafka's next call. Returns false if Kafka's own pool has none. */
    boolean allocate(int bytes) throws ReflectiveOperationException {
        next = (ByteBuffer) call(type.getMethod(ALLOCATE, int.class), bytes);
        hasNext = true;
        return next != null;
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] arguments) throws ReflectiveOperationException {
        if (!method.getName().equals(ALLOCATE)) {
            return call(method, arguments);
        }
        ByteBuffer buffer = hasNext ? next : (ByteBuffer) call(method, arguments);
        next = null;
        hasNext = false;
        if (buffer != null && start != null) {
            buffer.put(start.array(), 0, start.position());
            start = null;
            // The selector also reads a muted TLS channel that has buffered bytes, and never unmutes a channel that has its buffer.
            Members.get(channel, "maybeUnmute");
        }
        return buffer;
    }

    private Object call(Method method, Object... arguments) throws ReflectiveOperationException {
        try {
            return method.invoke(pool, arguments);
        } catch (InvocationTargetException e) {
            if (e.getCause() instanceof Error) {
                throw (Error) e.getCause();
            }
            throw (RuntimeException) e.getCause();
        }
    }
}
