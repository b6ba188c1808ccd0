package weir.host;

import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import weir.host.Parent.Request;

/** Reads the arguments of a RemoteStorageManager's methods. tier/src/store/plugin/request.rs writes them. */
final class Segments {
    private Segments() {}

    static RemoteLogSegmentMetadata metadata(Request request) throws ReflectiveOperationException {
        ByteBuffer in = request.body;
        RemoteLogSegmentId id = new RemoteLogSegmentId(new TopicIdPartition(uuid(in), in.getInt(), request.string()), uuid(in));
        long startOffset = in.getLong();
        long endOffset = in.getLong();
        long maxTimestampMs = in.getLong();
        int brokerId = in.getInt();
        long eventMs = in.getLong();
        int sizeBytes = in.getInt();
        Optional<CustomMetadata> custom = in.get() == 0 ? Optional.empty() : Optional.of(new CustomMetadata(request.bytes()));
        RemoteLogSegmentState state = RemoteLogSegmentState.forId(in.get());
        Map<Integer, Long> epochs = new TreeMap<>();
        for (int count = in.getInt(); count > 0; count--) {
            epochs.put(in.getInt(), in.getLong());
        }
        boolean isTxnIndexEmpty = in.get() != 0;
        try {
            return RemoteLogSegmentMetadata.class
                .getConstructor(RemoteLogSegmentId.class, long.class, long.class, long.class, int.class, long.class, int.class,
                    Optional.class, RemoteLogSegmentState.class, Map.class, boolean.class)
                .newInstance(id, startOffset, endOffset, maxTimestampMs, brokerId, eventMs, sizeBytes, custom, state, epochs, isTxnIndexEmpty);
        } catch (NoSuchMethodException beforeKafka4) {
            return new RemoteLogSegmentMetadata(id, startOffset, endOffset, maxTimestampMs, brokerId, eventMs, sizeBytes, custom, state, epochs);
        }
    }

    static LogSegmentData data(Request request) {
        return new LogSegmentData(path(request), path(request), path(request), Optional.ofNullable(path(request)), path(request),
            ByteBuffer.wrap(request.bytes()));
    }

    /** Null for an empty string. */
    static Path path(Request request) {
        String path = request.string();
        return path.isEmpty() ? null : Paths.get(path);
    }

    private static Uuid uuid(ByteBuffer in) {
        return new Uuid(in.getLong(), in.getLong());
    }
}
