package weir.agent.broker.senders;

import java.net.InetAddress;
import java.util.AbstractMap.SimpleEntry;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import weir.agent.core.Members;
import weir.agent.core.Text;

/** Describes the sender and the topics of a request, for the status and the log. */
public final class Senders {
    private static final int MAX_TOPICS = 8;

    private Senders() {}

    /** What is unknown is null. */
    public static String of(Object api, Object clientId, Object principal, InetAddress address) {
        return "api=" + Text.escape(api) + " client=" + Text.escape(clientId) + " principal=" + Text.escape(principal)
            + " address=" + Text.escape(address == null ? null : address.getHostAddress());
    }

    /** The sender in a RequestContext. */
    public static String of(Object api, Object context) throws ReflectiveOperationException {
        return of(api, Members.first(Members.first(context, "header"), "clientId"), Members.first(context, "principal"),
            (InetAddress) Members.first(context, "clientAddress"));
    }

    /** The topics with the most record bytes come first. */
    public static String topics(Object apis, Object body) throws ReflectiveOperationException {
        List<Map.Entry<Object, Long>> largest = new ArrayList<>();
        boolean hasMore = false;
        for (Object topic : elements(Members.first(Members.first(body, "data"), "topicData", "topics"))) {
            largest.add(new SimpleEntry<>(topic, recordBytes(topic)));
            largest.sort(Map.Entry.comparingByValue(Collections.reverseOrder()));
            if (largest.size() > MAX_TOPICS) {
                largest.remove(MAX_TOPICS);
                hasMore = true;
            }
        }
        List<String> names = new ArrayList<>();
        for (Map.Entry<Object, Long> entry : largest) {
            Object topic = entry.getKey();
            names.add(Text.escape(topic instanceof String ? topic : topicName(apis, topic)));
        }
        return String.join(",", names) + (hasMore ? ",..." : "");
    }

    private static long recordBytes(Object topic) throws ReflectiveOperationException {
        long bytes = 0;
        for (Object partition : elements(Members.first(topic, "partitionData"))) {
            Integer size = (Integer) Members.first(Members.first(partition, "records"), "sizeInBytes");
            bytes += size == null ? 0 : size;
        }
        return bytes;
    }

    private static Iterable<?> elements(Object value) {
        return value instanceof Iterable ? (Iterable<?>) value : Collections.emptyList();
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
