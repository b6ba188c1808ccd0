package weir.agent.application.consumers;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import weir.agent.application.memory.Limit;
import weir.agent.core.Clock;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;

/** Passes the hooks to each {@link LimitedConsumer}. It runs on Kafka's threads. */
final class SoftLimit implements Handler {
    private final Limit shared;
    private final Shares shares = new Shares(0);
    /** By SubscriptionState. A closed consumer maps to null. */
    private final Map<Object, LimitedConsumer> consumers = Collections.synchronizedMap(new WeakHashMap<>());
    private volatile long sweptMs = Clock.nowMs();

    SoftLimit(Limit shared) {
        this.shared = shared;
    }

    /** Tells the producers also of the consumers that have stopped fetching. */
    void tick() throws ReflectiveOperationException {
        sweep();
        rebalance();
    }

    long countedBytes() {
        long bytes = 0;
        for (LimitedConsumer consumer : openConsumers()) {
            bytes += consumer.countedBytes();
        }
        return bytes;
    }

    void rebalance() {
        if (!consumers.isEmpty()) {
            shared.followHeap(this::countedBytes);
        }
        synchronized (shares) {
            long bytes = shared.settingBytes();
            shares.isAuto = shared.isAuto();
            if (bytes > 0) {
                shared.claimForFetches(shares.usedBytes(), shares.demandBytes(Clock.nowMs()));
                shares.resize(bytes, shared.forFetches());
            }
        }
    }

    private void sweep() throws ReflectiveOperationException {
        if (Clock.nowMs() - sweptMs > LimitedConsumer.ABSENT_MS) {
            sweptMs = Clock.nowMs();
            for (LimitedConsumer consumer : openConsumers()) {
                consumer.countIfAbsent();
            }
        }
    }

    @Override
    public Object handle(Hook hook, Object value, long number, Object caller, Object argument) throws ReflectiveOperationException {
        Object key = Fetchers.subscriptions(caller);
        if (hook == Hook.CLOSE) {
            consumers.put(key, null);
            synchronized (shares) {
                shares.close(key);
            }
        } else if (hook == Hook.REQUESTS && !((Map<?, ?>) value).isEmpty() && !consumers.containsKey(key)) {
            consumers.put(key, new LimitedConsumer(shares, caller));
            rebalance();
            Fetchers.log(caller, "info", "Lowering fetch sizes to a share of memory=" + (shared.isAuto() ? "auto" : shared.bytes())
                + ", a soft limit for all consumers");
        }
        if (hook == Hook.REQUESTS) {
            sweep();
        } else if (hook == Hook.RESPONSE) {
            rebalance();
        }
        LimitedConsumer consumer = consumers.get(key);
        return consumer == null ? value : consumer.handle(hook, caller, value, argument);
    }

    /** The responses that the consumers hold or are receiving, their decompressors, their last polls, and the queues of Kafka Streams. */
    long usedBytes() {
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

    int consumerCount() {
        return openConsumers().size();
    }

    private List<LimitedConsumer> openConsumers() {
        List<LimitedConsumer> all = new ArrayList<>(consumers.values());
        all.removeIf(Objects::isNull);
        return all;
    }
}
