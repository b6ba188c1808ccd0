package weir.agent.consumers;

import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import javax.management.ObjectName;
import weir.agent.core.Text;

/** Passes the probe's events to each {@link LimitedConsumer}, and is the MBean. It runs on Kafka's threads, so it never throws. */
final class SoftLimit implements SoftLimitMXBean {
    private static final String BEAN = "weir:type=SoftLimit";

    private final long limitBytes;
    private final Consumer<String> onFailure;
    private final Shares shares;
    /** By SubscriptionState. A closed consumer maps to null. */
    private final Map<Object, LimitedConsumer> consumers = Collections.synchronizedMap(new WeakHashMap<>());
    private final AtomicBoolean isBeanPending = new AtomicBoolean(true);
    private volatile boolean hasBean;
    private volatile long sweptMs = LimitedConsumer.nowMs();

    SoftLimit(long limitBytes, Consumer<String> onFailure) {
        this.limitBytes = limitBytes;
        this.onFailure = onFailure;
        shares = new Shares(limitBytes);
    }

    /** The probe's listener. */
    Object handle(Object value, Object[] context) {
        try {
            return handle(Event.valueOf((String) context[0]), context[1], value, context[2]);
        } catch (Throwable e) {
            // A full heap or stack says nothing about the release.
            if (!(e instanceof VirtualMachineError || e.getCause() instanceof VirtualMachineError)) {
                onFailure.accept("unrecognized Kafka release: " + Text.reason(e));
            }
            return value;
        }
    }

    private Object handle(Event event, Object caller, Object value, Object argument) throws ReflectiveOperationException {
        Object key = Fetchers.subscriptions(caller);
        if (event == Event.CLOSE) {
            consumers.put(key, null);
            synchronized (shares) {
                shares.close(key);
            }
        } else if (event == Event.REQUESTS && !((Map<?, ?>) value).isEmpty() && !consumers.containsKey(key)) {
            consumers.put(key, new LimitedConsumer(shares, caller));
            registerBean();
            Fetchers.log(caller, "info",
                "Lowering fetch sizes to a share of weir.memory=" + limitBytes + ", a soft limit for all consumers");
        }
        if (event == Event.REQUESTS && LimitedConsumer.nowMs() - sweptMs > LimitedConsumer.ABSENT_MS) {
            sweptMs = LimitedConsumer.nowMs();
            for (LimitedConsumer other : openConsumers()) {
                other.countIfAbsent();
            }
        }
        LimitedConsumer consumer = consumers.get(key);
        return consumer == null ? value : consumer.handle(event, caller, value, argument);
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
    public long getUsedBytes() {
        long bytes = 0;
        try {
            for (LimitedConsumer consumer : openConsumers()) {
                consumer.countIfAbsent();
                bytes += consumer.usedBytes();
            }
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
        return bytes;
    }

    @Override
    public long getConsumers() {
        return openConsumers().size();
    }

    private List<LimitedConsumer> openConsumers() {
        List<LimitedConsumer> all = new ArrayList<>(consumers.values());
        all.removeIf(Objects::isNull);
        return all;
    }
}
