package weir.host;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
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
import weir.host.Parent.Request;
import weir.host.Parent.Status;

/** Loads a RemoteStorageManager as Kafka does, and calls it. weir limits the number of concurrent calls. */
final class PluginHost {
    private final Parent parent;
    private final RemoteStorageManager plugin;
    private final Reads reads;
    private final ClassLoader loader;
    private final ExecutorService threads = Executors.newCachedThreadPool();

    /** The arguments are the class name, the class path and the broker id. */
    PluginHost(Parent parent, List<String> arguments, Map<String, String> settings) throws ReflectiveOperationException {
        this.parent = parent;
        ClassLoader own = getClass().getClassLoader();
        loader = arguments.get(1).trim().isEmpty() ? own : childFirst(arguments.get(1), own);
        plugin = (RemoteStorageManager) loader.loadClass(arguments.get(0)).getDeclaredConstructor().newInstance();
        reads = new Reads(parent, plugin);
        Thread.currentThread().setContextClassLoader(loader);
        Map<String, Object> configs = new HashMap<>(settings);
        configs.put("broker.id", Integer.valueOf(arguments.get(2)));
        configs.put("node.id", configs.get("broker.id"));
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
            reads.serve(request, segment);
        } else {
            reads.forget(segment);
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
}
