package weir.suite;

import java.io.Closeable;
import java.lang.reflect.Field;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.*;
import org.apache.kafka.common.*;
import org.apache.kafka.server.log.remote.storage.*;
import org.apache.kafka.server.log.remote.storage.LocalTieredStorageEvent.EventType;

/**
 * The events of one broker's LocalTieredStorage, for which the tiered tests wait. Copies and deletions come from weir's log. Reads of
 * segments come from its metric, which includes those that its disk cache serves. weir does not report reads of indexes.
 */
public final class StoreEvents implements Closeable {
    private static final Map<Node, StoreEvents> ALL = new ConcurrentHashMap<>();
    private static final Pattern LINE = Pattern.compile("(copied a segment to remote storage|deleted remote segments) "
        + "partition=(?<topic>\\S+)-(?<index>\\d+) (base_offset=(?<offset>\\d+)|segments=(?<count>\\d+))");
    private static final long POLL_MS = 100;

    private final Node node;
    /** It only reads the directory to which weir writes. */
    private final LocalTieredStorage store = new LocalTieredStorage();
    private final LocalTieredStorageListener listeners;
    private final ScheduledExecutorService poller = Executors.newSingleThreadScheduledExecutor();
    private int logPosition, reads, events;

    private StoreEvents(Node node, String directory) throws ReflectiveOperationException {
        this.node = node;
        store.configure(Map.of("dir", directory, "node.id", node.config.nodeId()));
        Field field = LocalTieredStorage.class.getDeclaredField("storageListeners");
        field.setAccessible(true);
        listeners = (LocalTieredStorageListener) field.get(store);
        // A restarted broker appends to the same log.
        logPosition = node.weir == null ? 0 : node.weir.output().length();
    }

    static Closeable follow(Node node, String directory) throws ReflectiveOperationException {
        StoreEvents events = new StoreEvents(node, directory);
        ALL.put(node, events);
        events.poller.scheduleWithFixedDelay(events::readLog, POLL_MS, POLL_MS, TimeUnit.MILLISECONDS);
        return events;
    }

    static Object storeOf(Node node) {
        return ALL.get(node).store;
    }

    /** The metric has no label for the partition, but a test asks before and after it reads one. */
    public static void countReads(LocalTieredStorageHistory history, TopicPartition partition) {
        for (StoreEvents it : ALL.values()) {
            if (it.store.getHistory() != history) continue;
            double total = it.node.weir.metric("kafka_server_brokertopicmetrics_remotefetchrequests_total", Map.of());
            for (; it.reads < total; it.reads++) it.publish(EventType.FETCH_SEGMENT, partition, null);
        }
    }

    private void readLog() {
        if (!node.alive()) return;
        for (Matcher line = LINE.matcher(node.weir.output()); line.find(logPosition); logPosition = line.end()) {
            var partition = new TopicPartition(line.group("topic"), Integer.parseInt(line.group("index")));
            if (line.group("offset") != null) publish(EventType.COPY_SEGMENT, partition, Long.valueOf(line.group("offset")));
            else for (int left = Integer.parseInt(line.group("count")); left > 0; left--) publish(EventType.DELETE_SEGMENT, partition, null);
        }
    }

    /** The tests compare only an event's broker, type, partition and base offset. */
    private synchronized void publish(EventType type, TopicPartition partition, Long baseOffset) {
        var id = new RemoteLogSegmentId(new TopicIdPartition(Uuid.ZERO_UUID, partition), Uuid.ZERO_UUID);
        var event = LocalTieredStorageEvent.newBuilder(store.brokerId(), type, events++, id);
        if (baseOffset != null) event.withMetadata(new RemoteLogSegmentMetadata(id, baseOffset, baseOffset, 0, 0, 0, 1, Map.of(0, baseOffset)));
        listeners.onStorageEvent(event.build());
    }

    @Override
    public void close() {
        poller.shutdownNow();
        ALL.remove(node, this);
    }
}
