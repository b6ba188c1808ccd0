package weir.agent.requests;

import java.net.InetAddress;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import weir.agent.core.Members;
import weir.agent.core.Text;

/** Turns Kafka's requests and remote reads into rows of the table. It runs on Kafka's threads, so it never throws or logs. */
final class Recorder {
    private static final int MAX_TOPICS = 8;
    final Table table = new Table();
    /** The first failure, for which the agent's thread stops this part. */
    volatile Throwable failure;
    volatile ClassLoader kafkaLoader;
    final int minBytes;
    /** The RequestContext of a handler's current request. It does not refer to the request's records. */
    private final ThreadLocal<Object> current = new ThreadLocal<>();

    Recorder(int minBytes) {
        this.minBytes = minBytes;
    }

    void request(Object apis, Object request) {
        try {
            if (kafkaLoader == null) {
                kafkaLoader = apis.getClass().getClassLoader();
            }
            Object context = Members.get(request, "context");
            current.set(context);
            Object body = Members.get(request, "bodyAndSize");
            int bytes = (Integer) Members.get(body, "size");
            if (bytes >= minBytes) {
                String api = Text.escape(Members.get(Members.get(context, "header"), "apiKey"));
                table.add(sender(api, context), bytes, topics(apis, Members.get(body, "request")), System.currentTimeMillis());
            }
        } catch (Throwable e) {
            fail(e);
        }
    }

    Consumer<Object> remoteRead(Object fetchInfo, Consumer<Object> callback) {
        try {
            Object context = isForShareGroup() ? null : current.get();
            return result -> {
                recordRead(context, fetchInfo, result);
                callback.accept(result);
            };
        } catch (Throwable e) {
            fail(e);
            return callback;
        }
    }

    /** Any client's request can start the remote read of a waiting share fetch, so that read has no known sender. */
    private static boolean isForShareGroup() {
        return Arrays.stream(new Throwable().getStackTrace()).anyMatch(frame -> frame.getClassName().contains(".server.share."));
    }

    private void recordRead(Object context, Object fetchInfo, Object result) {
        try {
            Optional<?> data = (Optional<?>) Members.get(result, "fetchDataInfo");
            int bytes = data.isPresent() ? (Integer) Members.get(Members.get(data.get(), "records"), "sizeInBytes") : 0;
            if (bytes >= minBytes) {
                Object topic = Members.first(Members.first(fetchInfo, "topicPartition", "topicIdPartition"), "topic");
                table.add(sender("REMOTE_READ", context), bytes, Text.escape(topic), System.currentTimeMillis());
            }
        } catch (Throwable e) {
            fail(e);
        }
    }

    private void fail(Throwable error) {
        // A full heap costs one row. It says nothing about the release.
        if (failure == null && !(error instanceof VirtualMachineError || error.getCause() instanceof VirtualMachineError)) {
            failure = error;
        }
    }

    private static String sender(String api, Object context) throws ReflectiveOperationException {
        InetAddress address = (InetAddress) Members.first(context, "clientAddress");
        return "api=" + api + " client=" + Text.escape(Members.first(Members.first(context, "header"), "clientId"))
            + " principal=" + Text.escape(Members.first(context, "principal"))
            + " address=" + Text.escape(address == null ? null : address.getHostAddress());
    }

    private static String topics(Object apis, Object body) throws ReflectiveOperationException {
        Object topics = Members.first(Members.first(body, "data"), "topicData", "topics");
        List<String> names = new ArrayList<>();
        for (Object topic : topics instanceof Iterable ? (Iterable<?>) topics : Collections.emptyList()) {
            if (names.size() == MAX_TOPICS) {
                names.add("...");
                break;
            }
            names.add(Text.escape(topic instanceof String ? topic : topicName(apis, topic)));
        }
        return String.join(",", names);
    }

    /** Newer requests have only the topic's id, which stands in for a name that the broker does not know. */
    private static Object topicName(Object apis, Object topic) throws ReflectiveOperationException {
        Object name = Members.first(topic, "name", "topic", "topicName");
        Object id = Members.first(topic, "topicId");
        if (id == null || name != null && !name.equals("")) {
            return name;
        }
        Object cache = Members.first(apis, "metadataCache");
        Object names = Members.first(cache, "topicIdsToNames");
        Object known = names instanceof Map ? ((Map<?, ?>) names).get(id) : null;
        return known == null ? id : known;
    }
}
