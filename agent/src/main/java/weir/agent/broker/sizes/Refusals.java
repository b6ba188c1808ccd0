package weir.agent.broker.sizes;

import java.io.File;
import java.net.InetAddress;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import weir.agent.broker.Broker;
import weir.agent.broker.senders.Header;
import weir.agent.broker.senders.Senders;
import weir.agent.core.Members;
import weir.agent.core.Text;
import weir.agent.hook.Hook;
import weir.agent.hook.Refusal;

/** Ends a work with the exception that Kafka handles in the right way, and names its sender in the log and the status. */
final class Refusals {
    private static final String INVALID_RECORD = "org.apache.kafka.common.InvalidRecordException";
    /** Kafka closes the connection, or treats a group member's subscription as unreadable. */
    private static final String MALFORMED = "org.apache.kafka.common.protocol.types.SchemaException";
    /** Clients retry after REQUEST_TIMED_OUT. */
    private static final String RETRIABLE = "org.apache.kafka.common.errors.TimeoutException";
    /** In Kafka 3 and 4. The cleaner deletes its unfinished segment, and the partition stays cleanable. */
    private static final String[] CLEANING_ABORTED =
        {"kafka.common.LogCleaningAbortedException", "org.apache.kafka.storage.internals.log.LogCleaningAbortedException"};
    final ClassLoader kafka;
    private final Consumer<String> log;
    private final AtomicLong count = new AtomicLong();
    private volatile String last;

    Refusals(ClassLoader kafka, Consumer<String> log) {
        this.kafka = kafka;
        this.log = log;
    }

    Refusal exceedsLimit(Work work, String reason) throws ReflectiveOperationException {
        return end(work, "refused a request", reason, MALFORMED);
    }

    Refusal refuse(Work work, String reason) throws ReflectiveOperationException {
        return end(work, "refused a request", reason, work.kind == Hook.PARSE ? MALFORMED : INVALID_RECORD);
    }

    /** On a network thread, Kafka closes the connection, after which clients retry too. */
    Refusal askToRetry(Work work, String reason) throws ReflectiveOperationException {
        return end(work, "asked a client to retry", reason, RETRIABLE);
    }

    Refusal abortCleaning(Work work, String reason) throws ReflectiveOperationException {
        return end(work, "postponed cleaning a partition", reason, CLEANING_ABORTED);
    }

    void describe(List<String> lines) {
        if (last != null) {
            lines.add("  refused count=" + count + " " + last);
        }
    }

    private Refusal end(Work work, String event, String reason, String... exceptionClasses) throws ReflectiveOperationException {
        work.refusal = Broker.exception(kafka, "weir-agent: " + reason, exceptionClasses);
        String who = describe(work);
        count.incrementAndGet();
        last = who;
        log.accept(event + ": " + who + ": " + reason);
        return new Refusal(work.refusal);
    }

    /** The sender and the partition, as far as this thread knows them. */
    private String describe(Work work) {
        Object partition = work.cleanedPartition;
        String sender = "thread=" + Text.escape(Thread.currentThread().getName());
        try {
            File segment = (File) Members.first(work.owner, "file");
            partition = partition != null ? partition
                : segment != null ? segment.getParentFile().getName() : Members.first(work.owner, "topicPartition");
            Object context = Members.first(Broker.handledRequest(kafka), "context");
            if (work.receive != null) {
                sender = senderOfReceive(work);
            } else if (context != null) {
                sender = Senders.of(Members.get(Members.get(context, "header"), "apiKey"), context);
            }
        } catch (ReflectiveOperationException | RuntimeException e) {
            // A release that keeps these elsewhere still gets the refusal.
        }
        return sender + (partition == null ? "" : " partition=" + Text.escape(partition));
    }

    private String senderOfReceive(Work work) throws ReflectiveOperationException {
        ByteBuffer payload = (ByteBuffer) Members.get(work.receive, "buffer");
        Header header = Header.parse(payload, payload.limit());
        Map<?, ?> channels = (Map<?, ?>) Members.get(Members.get(work.owner, "selector"), "channels");
        Object channel = channels.get(Members.get(work.receive, "source"));
        return Senders.of(header.api(kafka), header.clientId, Members.first(channel, "principal"),
            (InetAddress) Members.first(channel, "socketAddress"));
    }
}
