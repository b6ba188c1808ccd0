package weir.host;

import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;
import weir.host.Parent.Request;
import weir.host.Parent.Status;

/** Writes ranges of a plug-in's segments, and their indexes, to files of weir's cache. */
final class Reads {
    private static final int WINDOW_BYTES = 256 * 1024;
    private static final ThreadLocal<byte[]> WINDOW = ThreadLocal.withInitial(() -> new byte[WINDOW_BYTES]);

    private final Parent parent;
    private final RemoteStorageManager plugin;
    private final OpenStreams<Read> streams = new OpenStreams<>();
    private final BatchPositions positions;

    /** A failure of weir's disk, not of the plug-in. */
    private static final class CacheException extends IOException {
        private static final long serialVersionUID = 1;

        CacheException(IOException cause) {
            super(cause);
        }
    }

    private static final class Read {
        final long id;
        final RemoteLogSegmentMetadata segment;
        /** Empty for the log. */
        final String index;
        final int position;
        final long maxBytes;
        /** Null if the bytes are only counted. */
        final Path target;

        Read(Request request, RemoteLogSegmentMetadata segment) {
            this.segment = segment;
            id = request.id;
            index = request.string();
            position = request.body.getInt();
            maxBytes = request.body.getLong();
            target = Segments.path(request);
        }
    }

    Reads(Parent parent, RemoteStorageManager plugin) {
        this.parent = parent;
        this.plugin = plugin;
        positions = new BatchPositions(plugin, streams);
    }

    void forget(RemoteLogSegmentMetadata segment) {
        positions.forget(segment);
    }

    /** Responds with the number of bytes read. If it opens a stream, it also serves the reads that continue the stream. */
    void serve(Request request, RemoteLogSegmentMetadata segment) {
        Read read = new Read(request, segment);
        streams.readBegins();
        for (boolean mayContinue = read.index.isEmpty(); read != null; mayContinue = false) {
            int start;
            InputStream in;
            try {
                start = positions.floor(read.segment, read.position);
                if (mayContinue && streams.handOver(read, segment.remoteLogSegmentId(), start, read.position)) {
                    return;
                }
                in = open(read, start);
            } catch (Throwable error) {
                fail(read, error);
                return;
            }
            read = follow(in, start, read);
        }
    }

    private InputStream open(Read read, int start) throws InterruptedException, RemoteStorageException {
        streams.awaitOpening();
        try {
            // Kafka never calls the form of fetchLogSegment that has an end position, so a plug-in may lack it.
            return read.index.isEmpty() ? plugin.fetchLogSegment(read.segment, start) : plugin.fetchIndex(read.segment, IndexType.valueOf(read.index));
        } catch (Throwable error) {
            streams.closed();
            throw error;
        }
    }

    /**
     * Serves `first` and the reads that follow it from `in`, which is at `start`, and closes the stream. Returns a later read that
     * has failed, or null. That read gets a new stream, because the connection may have broken while the stream was idle.
     */
    private Read follow(InputStream in, long start, Read first) {
        long position = start;
        for (Read read = first;;) {
            long count;
            try {
                count = transfer(in, position, read);
            } catch (Throwable error) {
                close(in);
                if (read != first && error instanceof Exception && !(error instanceof CacheException)) {
                    return read;
                }
                fail(read, error);
                return null;
            }
            position = read.position + count;
            if (!read.index.isEmpty() || count < read.maxBytes || position >= read.segment.segmentSizeInBytes()) {
                close(in);
                respond(read, count);
                return null;
            }
            // The stream is offered first, because weir sends the next read as soon as it has the response.
            OpenStreams.Idle<Read> idle = streams.keep(read.segment.remoteLogSegmentId(), position);
            respond(read, count);
            read = streams.awaitRead(idle);
            if (read == null) {
                Utils.closeQuietly(in, "a remote stream");
                streams.closed(idle);
                return null;
            }
        }
    }

    private void close(InputStream in) {
        Utils.closeQuietly(in, "a remote stream");
        streams.closed();
    }

    private void respond(Read read, long count) {
        streams.readEnds();
        parent.respond(read.id, Status.DONE, ByteBuffer.allocate(Long.BYTES).putLong(count).array());
    }

    private void fail(Read read, Throwable error) {
        streams.readEnds();
        if (error instanceof CacheException) {
            parent.fail(read.id, Status.LOCAL_FAILURE, error.getCause());
        } else {
            parent.fail(read.id, error instanceof RemoteResourceNotFoundException ? Status.NOT_FOUND : Status.FAILED, error);
        }
    }

    /** Writes the range of `read` from `in`, which is at `position`. Returns how many bytes of the range the stream has. */
    private static long transfer(InputStream in, long position, Read read) throws IOException {
        try (FileChannel out = read.target == null ? null : FileChannel.open(read.target, StandardOpenOption.WRITE)) {
            byte[] window = WINDOW.get();
            if (!discard(in, window, (int) (read.position - position), read.target)) {
                return 0;
            }
            long total = 0;
            while (total < read.maxBytes) {
                int count = fill(in, window, (int) Math.min(window.length, read.maxBytes - total));
                if (out != null) {
                    write(out, ByteBuffer.wrap(window, 0, count));
                }
                total += count;
                if (count < window.length) {
                    break;
                }
            }
            return total;
        }
    }

    /** Returns false if the stream ends first. Kafka never calls skip(). weir sees the progress in the time of `target`. */
    private static boolean discard(InputStream in, byte[] window, int bytes, Path target) throws IOException {
        for (int left = bytes; left > 0; left -= window.length) {
            int length = Math.min(window.length, left);
            if (fill(in, window, length) < length) {
                return false;
            }
            if (target != null) {
                target.toFile().setLastModified(System.currentTimeMillis());
            }
        }
        return true;
    }

    private static void write(FileChannel out, ByteBuffer bytes) throws CacheException {
        try {
            Utils.writeFully(out, bytes);
        } catch (IOException error) {
            throw new CacheException(error);
        }
    }

    /** Reads fewer bytes than asked for only at the end of the stream. */
    private static int fill(InputStream in, byte[] window, int length) throws IOException {
        int filled = 0;
        while (filled < length) {
            int count = in.read(window, filled, length - filled);
            if (count < 0) {
                break;
            }
            filled += count;
        }
        return filled;
    }
}
