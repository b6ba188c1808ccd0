package weirtest;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.util.Optional;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;

/**
 * A layout that weir does not know: one file for each segment, with the five indexes and then the log. Only the custom metadata
 * says which bucket has the file and where the log begins. The file's name has every field that stays the same after a copy.
 */
public abstract class OneFileStorage implements RemoteStorageManager {
    private static final int BUCKETS = 4;

    private final AtomicInteger copies = new AtomicInteger(ThreadLocalRandom.current().nextInt(BUCKETS));

    /** Fails if the file exists. */
    abstract OutputStream create(String name) throws IOException;

    abstract InputStream open(String name, long position) throws IOException;

    abstract void delete(String name) throws IOException;

    private static String name(RemoteLogSegmentMetadata it, int bucket) {
        return "bucket-" + bucket + "/" + it.topicIdPartition().topicPartition() + "/" + String.join("_", "" + it.startOffset(),
            "" + it.endOffset(), "" + it.topicIdPartition().topicId(), "" + it.remoteLogSegmentId().id(), "" + it.brokerId(),
            "" + it.maxTimestampMs(), "" + it.segmentSizeInBytes(), "" + it.segmentLeaderEpochs().toString().hashCode());
    }

    private static int custom(RemoteLogSegmentMetadata segment, int field) {
        return Integer.parseInt(new String(segment.customMetadata().orElseThrow().value(), UTF_8).split(",")[field]);
    }

    private static byte[] index(LogSegmentData data, IndexType type) throws IOException {
        return switch (type) {
            case OFFSET -> Files.readAllBytes(data.offsetIndex());
            case TIMESTAMP -> Files.readAllBytes(data.timeIndex());
            case PRODUCER_SNAPSHOT -> Files.readAllBytes(data.producerSnapshotIndex());
            case TRANSACTION -> data.transactionIndex().isEmpty() ? new byte[0] : Files.readAllBytes(data.transactionIndex().get());
            case LEADER_EPOCH -> Utils.toArray(data.leaderEpochIndex());
        };
    }

    @Override
    public Optional<CustomMetadata> copyLogSegmentData(RemoteLogSegmentMetadata segment, LogSegmentData data) throws RemoteStorageException {
        int bucket = copies.incrementAndGet() % BUCKETS;
        try (DataOutputStream out = new DataOutputStream(create(name(segment, bucket)))) {
            for (IndexType type : IndexType.values()) {
                byte[] index = index(data, type);
                out.writeInt(index.length);
                out.write(index);
            }
            String custom = bucket + "," + out.size();
            Files.copy(data.logSegment(), out);
            return Optional.of(new CustomMetadata(custom.getBytes(UTF_8)));
        } catch (IOException error) {
            throw new RemoteStorageException(error);
        }
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start) throws RemoteStorageException {
        try {
            return open(name(segment, custom(segment, 0)), (long) custom(segment, 1) + start);
        } catch (IOException error) {
            throw new RemoteStorageException(error);
        }
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start, int end) {
        throw new UnsupportedOperationException("Kafka never calls this");
    }

    @Override
    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType type) throws RemoteStorageException {
        try (DataInputStream in = new DataInputStream(open(name(segment, custom(segment, 0)), 0))) {
            for (int skipped = 0; skipped < type.ordinal(); skipped++) {
                in.skipNBytes(in.readInt());
            }
            byte[] index = in.readNBytes(in.readInt());
            if (type == IndexType.TRANSACTION && index.length == 0) {
                throw new RemoteResourceNotFoundException("no transaction index");
            }
            return new ByteArrayInputStream(index);
        } catch (IOException error) {
            throw new RemoteStorageException(error);
        }
    }

    @Override
    public void deleteLogSegmentData(RemoteLogSegmentMetadata segment) throws RemoteStorageException {
        try {
            for (int bucket = 0; bucket < BUCKETS; bucket++) {
                if (segment.customMetadata().isEmpty() || bucket == custom(segment, 0)) {
                    delete(name(segment, bucket));
                }
            }
        } catch (IOException error) {
            throw new RemoteStorageException(error);
        }
    }
}
