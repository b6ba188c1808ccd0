package weir.host;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;

/** Where a stream may begin. Kafka passes only 0 and positions from the offset index, and a plug-in may rely on that. */
final class BatchPositions {
    /** Positions that are closer to the previous one are not kept, so a segment of 2 GiB has at most 64 KiB of them. */
    private static final int SPACING_BYTES = 128 * 1024;
    private static final int MAX_SEGMENTS = 256;

    private final RemoteStorageManager plugin;
    private final OpenStreams<?> streams;
    private final Map<RemoteLogSegmentId, Segment> recent = new LinkedHashMap<>(16, 0.75f, true);

    /** Its lock makes concurrent reads share one download of the index. */
    private static final class Segment {
        int[] positions;
    }

    BatchPositions(RemoteStorageManager plugin, OpenStreams<?> streams) {
        this.plugin = plugin;
        this.streams = streams;
    }

    /** The last known start of a batch at or before `position`. */
    int floor(RemoteLogSegmentMetadata metadata, int position) throws IOException, InterruptedException, RemoteStorageException {
        if (position < SPACING_BYTES) {
            return 0;
        }
        Segment segment;
        synchronized (recent) {
            segment = recent.computeIfAbsent(metadata.remoteLogSegmentId(), id -> new Segment());
            if (recent.size() > MAX_SEGMENTS) {
                recent.remove(recent.keySet().iterator().next());
            }
        }
        synchronized (segment) {
            int[] positions = segment.positions != null ? segment.positions : read(metadata);
            // An empty stream may be a failure that passes.
            segment.positions = positions.length > 1 ? positions : null;
            int found = Arrays.binarySearch(positions, position);
            return positions[found >= 0 ? found : -found - 2];
        }
    }

    /** A repeated copy has the same id. */
    void forget(RemoteLogSegmentMetadata metadata) {
        synchronized (recent) {
            recent.remove(metadata.remoteLogSegmentId());
        }
    }

    private int[] read(RemoteLogSegmentMetadata metadata) throws IOException, InterruptedException, RemoteStorageException {
        IntStream.Builder positions = IntStream.builder().add(0);
        InputStream index = null;
        streams.awaitOpening();
        try {
            index = plugin.fetchIndex(metadata, IndexType.OFFSET);
            DataInputStream entries = new DataInputStream(new BufferedInputStream(index, 64 * 1024));
            // An index cannot have more entries than its segment has bytes, so an endless stream ends too.
            for (long count = 0, last = 0; count < metadata.segmentSizeInBytes(); count++) {
                int position = (int) entries.readLong();
                if (position >= last + SPACING_BYTES && position < metadata.segmentSizeInBytes()) {
                    positions.add(position);
                    last = position;
                }
            }
        } catch (EOFException end) {
            // The metadata has no size of the index.
        } finally {
            Utils.closeQuietly(index, "a remote index");
            streams.closed();
        }
        return positions.build().toArray();
    }
}
