package weir.agent.consumers;

import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import javax.management.ObjectName;
import weir.agent.core.Members;
import weir.agent.core.Text;

/** Applies the {@link Shares} to Kafka's fetchers. It runs on their threads, so it never throws, and calls Kafka only outside its lock. */
final class SoftLimit implements SoftLimitMXBean {
    private static final String BEAN = "weir:type=SoftLimit";

    private final long limitBytes;
    private final Consumer<String> onFailure;
    private final Shares shares;
    private final Map<Object, State> states = new WeakHashMap<>();
    private final AtomicBoolean isBeanPending = new AtomicBoolean(true);
    private volatile boolean hasBean;

    SoftLimit(long limitBytes, Consumer<String> onFailure) {
        this.limitBytes = limitBytes;
        this.onFailure = onFailure;
        shares = new Shares(limitBytes);
    }

    /** The probe's listener. */
    Object handle(Object value, Object[] context) {
        try {
            return handle(Event.valueOf((String) context[0]), Fetchers.of(context[1]), value, context[2]);
        } catch (Throwable e) {
            // A full heap or stack says nothing about the release.
            if (!(e instanceof VirtualMachineError || e.getCause() instanceof VirtualMachineError)) {
                onFailure.accept("unrecognized Kafka release: " + Text.reason(e));
            }
            return value;
        }
    }

    private Object handle(Event event, Object fetcher, Object value, Object argument) throws ReflectiveOperationException {
        switch (event) {
            case PARTITIONS:
                return mustReadFirst(fetcher) ? new ArrayList<>() : value;
            case MIN_BYTES:
                return request(fetcher, (Integer) Members.get(argument, "id"), (Integer) value);
            case MAX_BYTES:
                return Math.min((Integer) value, requestBytes(fetcher));
            case RESPONSE:
                receive(fetcher, Fetchers.broker(argument), Fetchers.responseBytes(argument));
                return value;
            default:
                close(fetcher);
                return value;
        }
    }

    /**
     * Only a consumer that has records to return is delayed. An older release always is. It would fetch until each partition has a
     * response, and drop the buffered ones from the fetch session, whose order gives each partition its turn at a small fetch.
     */
    private boolean mustReadFirst(Object fetcher) throws ReflectiveOperationException {
        List<Object> fetches = Fetchers.buffered(fetcher);
        boolean holdsShare = hold(fetcher, Fetchers.heldBytes(fetches));
        return (holdsShare || !Fetchers.readsFirst(fetcher)) && Fetchers.canRead(fetcher, fetches);
    }

    /** Sizes a request, and returns its min_bytes. */
    private int request(Object fetcher, int broker, int minBytes) throws ReflectiveOperationException {
        int maxBytes = Fetchers.setting(fetcher, "maxBytes");
        boolean isFirst;
        int sizeBytes;
        synchronized (this) {
            isFirst = !states.containsKey(fetcher);
            State state = states.computeIfAbsent(fetcher, key -> new State());
            if (state.isClosed) {
                // This request only ends a fetch session.
                return minBytes;
            }
            sizeBytes = shares.request(fetcher, broker, minBytes, maxBytes, System.nanoTime() / 1_000_000);
            state.sizeBytes = sizeBytes;
        }
        if (isFirst) {
            registerBean();
            Fetchers.info(fetcher, "Lowering fetch sizes to a share of weir.memory=" + limitBytes + ", a soft limit for all consumers");
        }
        return Shares.minBytes(minBytes, maxBytes, sizeBytes);
    }

    private synchronized int requestBytes(Object fetcher) {
        State state = states.get(fetcher);
        return state == null || state.isClosed ? Integer.MAX_VALUE : state.sizeBytes;
    }

    private synchronized boolean hold(Object fetcher, long bytes) {
        return shares.hold(fetcher, bytes);
    }

    private synchronized void receive(Object fetcher, int broker, long bytes) {
        shares.receive(fetcher, broker, bytes);
    }

    private synchronized void close(Object fetcher) {
        states.computeIfAbsent(fetcher, key -> new State()).isClosed = true;
        shares.close(fetcher);
    }

    /** A consumer has registered its own MBeans by now, so the application has had its chance to choose the MBean server. */
    private void registerBean() {
        try {
            if (isBeanPending.getAndSet(false)) {
                ManagementFactory.getPlatformMBeanServer().registerMBean(this, new ObjectName(BEAN));
                hasBean = true;
            }
        } catch (Exception | LinkageError e) {
            System.err.println("weir-agent: no MBean " + BEAN + ": " + Text.reason(e));
        }
    }

    void unregisterBean() {
        isBeanPending.set(false);
        try {
            if (hasBean) {
                ManagementFactory.getPlatformMBeanServer().unregisterMBean(new ObjectName(BEAN));
            }
        } catch (Exception e) {
            // The application has already unregistered it.
        }
    }

    @Override
    public String getKind() {
        return "soft";
    }

    @Override
    public long getLimitBytes() {
        return limitBytes;
    }

    @Override
    public synchronized long getUsedBytes() {
        return shares.heldBytes();
    }

    @Override
    public synchronized long getConsumers() {
        return shares.consumers();
    }

    private static final class State {
        /** The max_bytes of the request that is being built. */
        int sizeBytes = Integer.MAX_VALUE;
        boolean isClosed;
    }
}
