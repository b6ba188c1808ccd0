package weir.suite;

import java.io.InputStream;
import java.util.*;
import org.apache.kafka.server.log.remote.storage.*;

/** Kafka's LocalTieredStorage under another name, so that weir runs it in a child JVM instead of using its own store. */
public final class StoragePlugin implements RemoteStorageManager {
    private final LocalTieredStorage store = new LocalTieredStorage();

    @Override
    public void configure(Map<String, ?> configs) {
        Objects.requireNonNull(configs.get("node.id"), "Kafka 4.4 gives a plug-in its node.id");
        store.configure(configs);
    }

    @Override
    public Optional<RemoteLogSegmentMetadata.CustomMetadata> copyLogSegmentData(RemoteLogSegmentMetadata segment, LogSegmentData data)
            throws RemoteStorageException {
        return store.copyLogSegmentData(segment, data);
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start) throws RemoteStorageException {
        return store.fetchLogSegment(segment, start);
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start, int end) throws RemoteStorageException {
        return store.fetchLogSegment(segment, start, end);
    }

    @Override
    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType type) throws RemoteStorageException {
        return store.fetchIndex(segment, type);
    }

    @Override
    public void deleteLogSegmentData(RemoteLogSegmentMetadata segment) throws RemoteStorageException {
        store.deleteLogSegmentData(segment);
    }

    @Override
    public void close() {
        store.close();
    }
}
