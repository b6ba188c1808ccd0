package weir.agent.broker;

import java.nio.ByteBuffer;
import java.util.Collections;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.pool.Pool;
import weir.agent.core.Members;
import weir.agent.patch.Places;

/** A thread that polls one of Kafka's selectors, and the transfers on its channels. Only that thread touches the channels. */
final class Poller {
    private static final int UNLIMITED = -1;
    final Traffic traffic;
    final Set<Transfer> transfers = ConcurrentHashMap.newKeySet();
    /** The selector's own map of open channels by id. */
    final Map<?, ?> channels;
    final boolean isFetcher;
    final Pool pool;
    private final boolean isServer;

    Poller(Traffic traffic, Object selector) throws ReflectiveOperationException {
        this.traffic = traffic;
        isFetcher = isFetcher(Thread.currentThread().getClass());
        pool = isFetcher ? traffic.budget.replicas : traffic.budget.clients;
        isServer = (Integer) Members.get(selector, "maxReceiveSize") != UNLIMITED;
        channels = isBroker() ? (Map<?, ?>) Members.get(selector, "channels") : Collections.emptyMap();
    }

    private static boolean isFetcher(Class<?> type) {
        return type != null && (type.getName().replace('.', '/').equals(Places.FETCHER) || isFetcher(type.getSuperclass()));
    }

    /** False for the clients inside a broker, such as its connection to the controller. */
    boolean isBroker() {
        return isServer || isFetcher;
    }

    /** Without a limit, only large receives are counted. There are too few fetchers to fill a heap with smaller ones. */
    boolean isCharged(int bytes) {
        return bytes > (traffic.budget.isOn() && !isFetcher ? Budget.FREE_BYTES : Budget.SMALL_BYTES);
    }

    /** Charges the receives that began before the attach. */
    void adoptReceives() throws ReflectiveOperationException {
        for (Object channel : channels.values()) {
            Object networkReceive = Members.get(channel, "receive");
            ByteBuffer buffer = (ByteBuffer) Members.first(networkReceive, "buffer");
            if (buffer != null && isCharged(buffer.capacity())) {
                receive(channel, networkReceive, buffer.capacity()).adopt();
            }
        }
    }

    /** Finds or starts the transfer of a NetworkReceive. */
    Receive receive(Object channel, Object networkReceive, int bytes) throws ReflectiveOperationException {
        Object id = isFetcher ? Thread.currentThread() : Members.get(channel, "id");
        Receive earlier = traffic.receives.get(id);
        if (earlier != null) {
            if (earlier.isOf(networkReceive)) {
                return earlier;
            }
            earlier.end();
        }
        Receive receive = new Receive(this, id, channel, networkReceive, bytes);
        transfers.add(receive);
        traffic.receives.put(id, receive);
        return receive;
    }

    void inspect() throws ReflectiveOperationException {
        if (!transfers.isEmpty()) {
            for (Transfer transfer : transfers) {
                transfer.inspect();
            }
        }
    }

    /** The selector's flag makes it unmute the channels again in its next poll, also after a fault or a detach. */
    void muteWaiting(Object selector) throws ReflectiveOperationException {
        for (Transfer transfer : transfers) {
            if (transfer instanceof Receive && ((Receive) transfer).needsMuting()) {
                Members.set(selector, "outOfMemory", true);
                ((Receive) transfer).mute();
            }
        }
    }
}
