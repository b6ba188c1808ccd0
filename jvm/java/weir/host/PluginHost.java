package weir.host;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;
import weir.host.Parent.Request;
import weir.host.Parent.Status;

/** Loads a RemoteStorageManager as Kafka does, and calls it. weir limits the number of concurrent calls. */
final class PluginHost {
    private static final int WINDOW_BYTES = 256 * 1024;
    private static final ThreadLocal<byte[]> WINDOW = ThreadLocal.withInitial(() -> new byte[WINDOW_BYTES]);

    private final Parent parent;
    private final RemoteStorageManager plugin;
    private final BatchPositions positions;
    private final ClassLoader loader;
    private final ExecutorService threads = Executors.newCachedThreadPool();

    /** A failure of weir's disk, not of the plug-in. */
    private static final class CacheException extends IOException {
        private static final long serialVersionUID = 1;

        CacheException(IOException cause) {
            super(cause);
        }
    }

    /** The arguments are the class name, the class path and the broker id. */
    PluginHost(Parent parent, List<String> arguments, Map<String, String> settings) throws ReflectiveOperationException {
        this.parent = parent;
        ClassLoader own = getClass().getClassLoader();
        loader = arguments.get(1).trim().isEmpty() ? own : childFirst(arguments.get(1), own);
        plugin = (RemoteStorageManager) loader.loadClass(arguments.get(0)).getDeclaredConstructor().newInstance();
        positions = new BatchPositions(plugin);
        Thread.currentThread().setContextClassLoader(loader);
        Map<String, Object> configs = new HashMap<>(settings);
        configs.put("broker.id", Integer.valueOf(arguments.get(2)));
        plugin.configure(configs);
        provideMetrics();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> Utils.closeQuietly(plugin, "the storage plug-in")));
    }

    private static ClassLoader childFirst(String classPath, ClassLoader parent) throws ReflectiveOperationException {
        Class<?> type;
        try {
            type = Class.forName("org.apache.kafka.common.utils.ChildFirstClassLoader");
        } catch (ClassNotFoundException sinceKafka44) {
            type = Class.forName("org.apache.kafka.common.utils.internals.ChildFirstClassLoader");
        }
        return (ClassLoader) type.getConstructor(String.class, ClassLoader.class).newInstance(classPath, parent);
    }

    /** A plug-in that implements Monitorable (KIP-877) may count on the call. Nothing reads its metrics. */
    private void provideMetrics() throws ReflectiveOperationException {
        try {
            Class.forName("org.apache.kafka.common.internals.Plugin")
                .getMethod("wrapInstance", Object.class, Metrics.class, String.class)
                .invoke(null, plugin, new Metrics(), "remote.log.storage.manager.class.name");
        } catch (ClassNotFoundException | NoSuchMethodException beforeKafka41) {
            // The interface does not exist either.
        }
    }

    void submit(Request request) {
        threads.execute(() -> {
            Thread.currentThread().setContextClassLoader(loader);
            try {
                serve(request);
            } catch (RemoteResourceNotFoundException error) {
                parent.fail(request.id, Status.NOT_FOUND, error);
            } catch (CacheException error) {
                parent.fail(request.id, Status.LOCAL_FAILURE, error.getCause());
            } catch (Throwable error) {
                parent.fail(request.id, Status.FAILED, error);
            }
        });
    }

    private void serve(Request request) throws Exception {
        String method = request.string();
        RemoteLogSegmentMetadata segment = Segments.metadata(request);
        if (method.equals("copy")) {
            copy(request, segment);
        } else if (method.equals("read")) {
            parent.respond(request.id, Status.DONE, ByteBuffer.allocate(Long.BYTES).putLong(read(request, segment)).array());
        } else {
            positions.forget(segment);
            plugin.deleteLogSegmentData(segment);
            parent.respond(request.id, Status.DONE);
        }
    }

    /** Responds with nothing, or with one byte and the custom metadata. */
    private void copy(Request request, RemoteLogSegmentMetadata segment) throws RemoteStorageException {
        int maxCustomBytes = request.body.getInt();
        Optional<CustomMetadata> custom = plugin.copyLogSegmentData(segment, Segments.data(request));
        byte[] value = custom.map(CustomMetadata::value).orElse(null);
        if (value == null) {
            parent.respond(request.id, Status.DONE);
        } else if (value.length <= maxCustomBytes) {
            parent.respond(request.id, Status.DONE, ByteBuffer.allocate(1 + value.length).put((byte) 1).put(value).array());
        } else {
            try {
                plugin.deleteLogSegmentData(segment.createWithUpdates(new RemoteLogSegmentMetadataUpdate(segment.remoteLogSegmentId(),
                    segment.eventTimestampMs(), custom, RemoteLogSegmentState.COPY_SEGMENT_FINISHED, segment.brokerId())));
            } catch (RemoteStorageException | RuntimeException error) {
                System.err.println("cannot delete the refused copy " + segment.remoteLogSegmentId() + ": " + error);
            }
            String reason = "its custom metadata has " + value.length + " bytes, and the limit is " + maxCustomBytes;
            parent.respond(request.id, Status.TOO_LARGE, reason.getBytes(UTF_8));
        }
    }

    /** Writes a range of the log, or an index, to a file of weir's cache. Without a file it only counts. Returns the bytes read. */
    private long read(Request request, RemoteLogSegmentMetadata segment) throws IOException, RemoteStorageException {
        String index = request.string();
        int position = request.body.getInt();
        long maxBytes = request.body.getLong();
        Path target = Segments.path(request);
        int start = positions.floor(segment, position);
        // Kafka never calls the form of fetchLogSegment that has an end position, so a plug-in may lack it.
        InputStream in = index.isEmpty() ? plugin.fetchLogSegment(segment, start) : plugin.fetchIndex(segment, IndexType.valueOf(index));
        try (FileChannel out = target == null ? null : FileChannel.open(target, StandardOpenOption.WRITE)) {
            byte[] window = WINDOW.get();
            if (!discard(in, window, position - start, target)) {
                return 0;
            }
            long total = 0;
            while (total < maxBytes) {
                int count = fill(in, window, (int) Math.min(window.length, maxBytes - total));
                if (out != null) {
                    write(out, ByteBuffer.wrap(window, 0, count));
                }
                total += count;
                if (count < window.length) {
                    break;
                }
            }
            return total;
        } finally {
            Utils.closeQuietly(in, "a remote stream");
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
