package weir.agent.sizes;

import java.io.File;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.util.Map;
import weir.agent.core.Members;
import weir.agent.core.Text;
import weir.agent.heap.Headroom;
import weir.agent.requests.Header;
import weir.agent.requests.Senders;

/** The request or the records that one thread decodes, and who is behind them. */
final class Work {
    /** The number of methods that have entered. The outermost one decides what the work is. */
    int depth;
    /** The network thread's Processor, the LogValidator, or the object that has the records. */
    Object owner;
    /** The NetworkReceive, or null if the work is not a request. */
    Object receive;
    boolean isForCompactedTopic;
    /** An estimate of what has been allocated or promised since the heap was last measured. */
    long unmeasuredBytes;
    /** What the broker will need afterwards, which no measurement shows yet: for the handler, the response or the cleaner. */
    long laterBytes;
    /** An estimate of all that has been allocated. */
    long decodedBytes;
    /** The largest key of a header that the validator has skipped. */
    long largestKeyBytes;
    /** Null until the heap has been measured. */
    Headroom.Claim claim;
    boolean hasWaited;
    boolean hasTurn;
    RuntimeException refusal;
    /** It stays from one work to the next. */
    boolean isOnNetworkThread;
    /** Null unless the thread is a cleaner. It stays from one work to the next. */
    Object cleanedPartition;
    /** A work has failed for the memory of others. It stays until a cleaner has paused. */
    boolean wasPostponed;

    void clear() {
        owner = null;
        receive = null;
        isForCompactedTopic = false;
        unmeasuredBytes = 0;
        laterBytes = 0;
        decodedBytes = 0;
        largestKeyBytes = 0;
        claim = null;
        hasWaited = false;
        hasTurn = false;
        refusal = null;
    }

    /** The sender and the partition, as far as this thread knows them. */
    String describe(ClassLoader kafka) {
        Object partition = cleanedPartition;
        String sender = "thread=" + Text.escape(Thread.currentThread().getName());
        try {
            File segment = (File) Members.first(owner, "file");
            partition = partition != null ? partition
                : segment != null ? segment.getParentFile().getName() : Members.first(owner, "topicPartition");
            Object context = receive != null ? null : Members.first(handledRequest(kafka), "context");
            if (receive != null) {
                sender = senderOfReceive(kafka);
            } else if (context != null) {
                sender = Senders.of(Members.get(Members.get(context, "header"), "apiKey"), context);
            }
        } catch (ReflectiveOperationException | RuntimeException e) {
            // A release that keeps these elsewhere still gets the refusal.
        }
        return sender + (partition == null ? "" : " partition=" + Text.escape(partition));
    }

    /** The size of the request that this thread handles, or 0. */
    long requestBytes(ClassLoader kafka) {
        try {
            Object bytes = Members.first(handledRequest(kafka), "sizeOfBodyInBytes");
            return bytes == null ? 0 : ((Number) bytes).longValue();
        } catch (ReflectiveOperationException | RuntimeException e) {
            return 0;
        }
    }

    private String senderOfReceive(ClassLoader kafka) throws ReflectiveOperationException {
        ByteBuffer payload = (ByteBuffer) Members.get(receive, "buffer");
        Header header = Header.parse(payload, payload.limit());
        Object channel = ((Map<?, ?>) Members.get(Members.get(owner, "selector"), "channels")).get(Members.get(receive, "source"));
        return Senders.of(header.api(kafka), header.clientId, Members.first(channel, "principal"),
            (InetAddress) Members.first(channel, "socketAddress"));
    }

    /** Kafka also sets this while it resumes a transactional Produce request on another thread. */
    private static Object handledRequest(ClassLoader kafka) throws ReflectiveOperationException {
        Object handlers = Class.forName("kafka.server.KafkaRequestHandler$", true, kafka).getField("MODULE$").get(null);
        return ((ThreadLocal<?>) Members.get(handlers, "kafka$server$KafkaRequestHandler$$threadCurrentRequest")).get();
    }
}
