package weir.agent.broker.sizes;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.IntStream;
import weir.agent.broker.pool.Budget;
import weir.agent.core.Members;
import weir.agent.hook.Handler;
import weir.agent.hook.Hook;

/**
 * Applies Kafka 4.4's fixed limits, and counts what Kafka keeps of each work. The sizes are untrusted.
 *
 * <p>A work goes to {@link LargeWorks} only once it needs a sixteenth of the heap. What Kafka decodes outside the works that it can repeat,
 * such as its own state at a change of leader, is never checked.
 */
final class Checks implements Handler {
    /** The values of Kafka's MessageUtil. */
    private static final int MAX_ARRAY_LENGTH = 1_000_000;
    private static final int MAX_TAGGED_FIELD_COUNT = 10_000;
    /** These are lower bounds of objects: a reference, an element with its reference, and what records, headers and errors add. */
    private static final int SLOT_BYTES = 4;
    private static final int ELEMENT_BYTES = 24;
    private static final int SKIPPED_RECORD_BYTES = 40;
    private static final int RECORD_BYTES = 96;
    private static final int HEADER_BYTES = 76;
    private static final int RECORD_ERROR_BYTES = 100;
    /** The response has the message as an object, as bytes and in its buffer. */
    private static final int LISTED_ERROR_BYTES = 600;
    /** Any record can make Kafka's list of them grow by half, which allocates about this part of the records' own bytes at once. */
    private static final int LIST_GROWTH_DIVISOR = 16;
    private static final int ERRORS_PER_CHECK = 1000;
    /** For a key that is not ASCII, the JDK tries one byte for each character, then two, and then trims the array. */
    private static final int DECODED_KEY_FACTOR = 5;
    /** For such a key, the JDK allocates three bytes for each character, and then trims the array. */
    private static final int ENCODED_KEY_FACTOR = 6;

    final Budget budget;
    final Refusals refusals;
    private final long largeBytes;
    /** A large work is measured each time that it has grown by this much. */
    private final long stepBytes;
    private final LargeWorks largeWorks;
    private final ThreadLocal<Work> works = ThreadLocal.withInitial(this::newWork);
    private final Set<Work> ofAllThreads = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    /** Without the hook UNCLEANABLE, the cleaner would return at once to a partition that it has left. */
    private volatile boolean canPostpone;

    Checks(Budget budget, Refusals refusals) {
        this.budget = budget;
        this.refusals = refusals;
        largeWorks = new LargeWorks(budget, refusals, this::allWorks);
        largeBytes = budget.heap.largeBytes;
        stepBytes = largeBytes / 16;
    }

    /** The works in progress will not report their end, and their threads must not keep their requests alive. */
    void close() {
        largeWorks.close();
        for (Work work : allWorks()) {
            work.owner = null;
            work.receive = null;
        }
    }

    private Work newWork() {
        Work work = new Work();
        ofAllThreads.add(work);
        return work;
    }

    private List<Work> allWorks() {
        return new ArrayList<>(ofAllThreads);
    }

    @Override
    public Object handle(Hook hook, Object value, long number, Object self, Object argument) throws ReflectiveOperationException {
        Work work = works.get();
        switch (hook) {
            case PARSE:
            case VALIDATE:
            case SEARCH:
            case COMPACT:
                begin(work, hook, self, argument);
                return value;
            case WORK_END:
                return end(work, (Throwable) value);
            case CLEANING:
                work.cleanedPartition = canPostpone ? Members.get(argument, "topicPartition") : null;
                return value;
            case UNCLEANABLE:
                canPostpone = true;
                return largeWorks.isPostponed(argument) ? 1 : value;
            default:
                checkLimits(work, hook, number, argument);
                // Kafka rejects a negative size by itself.
                if (work.kind != null && number >= 0) {
                    count(work, hook, number, value != null ? value : argument);
                }
                return value;
        }
    }

    private void begin(Work work, Hook kind, Object owner, Object receive) throws ReflectiveOperationException {
        if (work.depth++ == 0 && (kind != Hook.COMPACT || work.cleanedPartition != null)) {
            work.kind = kind;
            work.owner = owner;
            work.receive = receive;
            work.isForCompactedTopic = kind == Hook.VALIDATE && Boolean.TRUE.equals(Members.first(owner, "compactedTopic"));
        }
    }

    /** Returns what the method throws in place of its failure. */
    private Throwable end(Work work, Throwable failure) throws ReflectiveOperationException {
        // Kafka wraps what Snappy's constructor throws, which would lose the error code.
        Throwable thrown = failure != null && work.refusal != null && failure.getCause() == work.refusal ? work.refusal : failure;
        // A method may have begun before these checks did.
        if (work.depth > 0 && --work.depth == 0) {
            Object refused = work.refusal == null ? null : work.receive;
            try {
                forgetBatch(work);
            } finally {
                work.kind = null;
                work.owner = null;
                work.receive = null;
                work.refusal = null;
                work.recordErrors = 0;
            }
            // Kafka 3 never returns the buffer of a request that it could not parse to queued.max.request.bytes.
            Members.first(refused, "close");
        }
        return thrown;
    }

    private void forgetBatch(Work work) {
        work.keptBytes = 0;
        work.objectBytes = 0;
        work.bufferBytes = 0;
        work.forgetRecord();
        if (work.large != null) {
            largeWorks.release(work);
        }
    }

    private void checkLimits(Work work, Hook hook, long length, Object fields) throws ReflectiveOperationException {
        if (hook == Hook.ARRAY && length > MAX_ARRAY_LENGTH) {
            throw refusals.exceedsLimit(work, "an array of " + length + " elements exceeds the limit of " + MAX_ARRAY_LENGTH);
        } else if (hook == Hook.TAGGED_FIELD && fields != null && ((List<?>) fields).size() >= MAX_TAGGED_FIELD_COUNT) {
            throw refusals.exceedsLimit(work, "its tagged fields exceed the limit of " + MAX_TAGGED_FIELD_COUNT);
        }
    }

    private void count(Work work, Hook hook, long number, Object copied) throws ReflectiveOperationException {
        switch (hook) {
            case BATCH:
                // A request's parser looks at batches too, and its elements stay.
                if (work.kind != Hook.PARSE) {
                    forgetBatch(work);
                }
                break;
            case ARRAY:
                check(work, number * SLOT_BYTES);
                break;
            case TAGGED_FIELD:
            case ELEMENT:
                work.keptBytes += ELEMENT_BYTES + work.recordBytes + work.headerBytes;
                work.objectBytes += ELEMENT_BYTES + Math.min(work.recordBytes, RECORD_BYTES) + work.headerBytes;
                work.forgetRecord();
                check(work, 0);
                break;
            case RECORD:
                work.forgetRecord();
                check(work, number);
                work.recordBytes = RECORD_BYTES + budget.heap.footprintBytes(number);
                break;
            case SKIPPED_RECORD:
                // The cleaner will have to allocate each record, although it may keep none.
                work.recordBytes = SKIPPED_RECORD_BYTES;
                check(work, work.isForCompactedTopic ? number : 0);
                break;
            case HEADERS:
                work.headerBytes = 0;
                check(work, number * HEADER_BYTES);
                work.headerBytes = number * HEADER_BYTES;
                break;
            case BUFFER:
                check(work, number);
                work.bufferBytes = number;
                break;
            case RECORD_ERROR:
                // The response is built after the last error, but it must fit too.
                work.keptBytes += RECORD_ERROR_BYTES;
                check(work, ++work.recordErrors % ERRORS_PER_CHECK == 0 ? work.recordErrors * LISTED_ERROR_BYTES : 0);
                break;
            default:
                copyHeader(work, hook, copied);
        }
    }

    /** A header keeps its key as a string, and a copy of its value. The bytes of an encoded key are garbage at once. */
    private void copyHeader(Work work, Hook hook, Object copied) throws ReflectiveOperationException {
        long bytes = hook == Hook.ENCODE_KEY ? ((String) copied).length() : ((ByteBuffer) copied).remaining();
        int factor = hook == Hook.ENCODE_KEY ? ENCODED_KEY_FACTOR : hook == Hook.DECODE_KEY ? DECODED_KEY_FACTOR : 1;
        check(work, factor == 1 || bytes * factor < stepBytes || isAscii(copied) ? bytes : bytes * factor);
        work.keptBytes += hook == Hook.ENCODE_KEY ? 0 : bytes;
    }

    private static boolean isAscii(Object key) {
        if (key instanceof String) {
            return ((String) key).chars().allMatch(character -> character <= Byte.MAX_VALUE);
        }
        ByteBuffer bytes = (ByteBuffer) key;
        return IntStream.range(bytes.position(), bytes.limit()).allMatch(index -> bytes.get(index) >= 0);
    }

    /** The work is about to allocate this many bytes. */
    private void check(Work work, long bytes) throws ReflectiveOperationException {
        boolean isDue = work.large == null ? work.bytes() + bytes >= largeBytes
            : bytes >= stepBytes || Math.abs(work.bytes() - work.large.countedBytes) >= stepBytes;
        if (isDue) {
            largeWorks.admit(work, bytes + work.objectBytes / LIST_GROWTH_DIVISOR);
        }
    }
}
