package weir.agent.sizes;

import java.nio.ByteBuffer;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import weir.agent.SizeProbe;
import weir.agent.core.Members;
import weir.agent.heap.Headroom;

/**
 * Refuses what exceeds Kafka 4.4's limits or does not fit in the heap. The sizes are untrusted.
 *
 * <p>Estimates only decide when the heap is measured: each time a work has grown by one step. Smaller works are never refused, and
 * never wait. Batches that need much of the free heap take turns, so that they seldom fail for each other's memory.
 */
final class Checks extends SizeProbe {
    /** The values of Kafka's MessageUtil. */
    private static final int MAX_ARRAY_LENGTH = 1_000_000;
    private static final int MAX_TAGGED_FIELD_COUNT = 10_000;
    private static final String INVALID_RECORD = "org.apache.kafka.common.InvalidRecordException";
    /** Kafka closes the connection, or treats a group member's subscription as unreadable. */
    private static final String MALFORMED = "org.apache.kafka.common.protocol.types.SchemaException";
    /** Clients retry after REQUEST_TIMED_OUT. */
    private static final String RETRIABLE = "org.apache.kafka.common.errors.TimeoutException";
    /** In Kafka 3 and 4. The cleaner deletes its unfinished segment, and the partition stays cleanable. */
    private static final String[] CLEANING_ABORTED =
        {"kafka.common.LogCleaningAbortedException", "org.apache.kafka.storage.internals.log.LogCleaningAbortedException"};
    private static final long CLEANER_PAUSE_NS = TimeUnit.SECONDS.toNanos(1);
    /** A handler may hold its log's lock while it waits, so this stays well below replica.lag.time.max.ms. */
    private static final long TURN_WAIT_SECONDS = 10;
    /** A batch needs no turn while the free heap could hold this many like it, which is Kafka's default number of handlers. */
    private static final int CONCURRENT_BATCHES = 8;
    /** A keyed array has two slots for each element. */
    private static final int SLOT_BYTES = 8;
    private static final int ELEMENT_BYTES = 100;
    /** A record or a header, with the buffers that are its key and its value. */
    private static final int ENTRY_BYTES = 160;
    /** The JDK tries one byte for each character, then two, and then trims the array. */
    private static final int DECODED_KEY_FACTOR = 5;
    /** The JDK allocates three bytes for each character, and then trims the array. */
    private static final int ENCODED_KEY_FACTOR = 6;
    /** The response has the message as an object, as bytes and in its buffer. */
    private static final int RECORD_ERROR_BYTES = 600;
    /** The cleaner may find this many steps less than the validator did. */
    private static final int CLEANER_STEPS = 2;

    final AtomicLong refusals = new AtomicLong();
    volatile String lastRefusal;
    private volatile boolean isClosed;
    private final ClassLoader kafka;
    private final Consumer<String> log;
    private final Headroom heap;
    private final ThreadLocal<Work> works = ThreadLocal.withInitial(Work::new);
    /** Its holder takes none of Kafka's locks. */
    private final Semaphore turn = new Semaphore(1, true);

    Checks(ClassLoader kafka, Headroom heap, Consumer<String> log) {
        this.heap = heap;
        this.kafka = kafka;
        this.log = log;
    }

    /** Admits all that wait. The works in progress will tell another probe that they have left. */
    void close() {
        isClosed = true;
        heap.releaseAll();
        turn.release(Integer.MAX_VALUE / 2);
    }

    @Override
    public void enterRequest(Object processor, Object receive) {
        Work work = enter(processor);
        work.receive = receive;
        work.isOnNetworkThread = true;
    }

    @Override
    public void enterProduce(Object validator) {
        Work work = enter(validator);
        try {
            work.isForCompactedTopic = Boolean.TRUE.equals(Members.first(validator, "compactedTopic"));
        } catch (ReflectiveOperationException e) {
            // The cleaner makes its own check.
        }
    }

    @Override
    public void enterRecords(Object owner) {
        enter(owner);
    }

    private Work enter(Object owner) {
        Work work = works.get();
        if (work.depth++ == 0) {
            work.clear();
            work.owner = owner;
        }
        return work;
    }

    @Override
    public Throwable leave(Throwable failure) {
        Work work = works.get();
        // Kafka wraps what Snappy's constructor throws, which would lose the error code.
        Throwable thrown = failure != null && work.refusal != null && failure.getCause() == work.refusal ? work.refusal : failure;
        // A method may have entered before these checks began.
        if (work.depth > 0 && --work.depth == 0) {
            if (work.claim != null) {
                heap.release(work.claim);
            }
            if (work.hasTurn) {
                turn.release();
            }
            work.clear();
        }
        return thrown;
    }

    @Override
    public void cleaning(Object logToClean) {
        Work work = works.get();
        // Kafka does not pause after an aborted cleaning.
        if (work.wasPostponed) {
            work.wasPostponed = false;
            LockSupport.parkNanos(CLEANER_PAUSE_NS);
        }
        try {
            work.cleanedPartition = Members.first(logToClean, "topicPartition");
        } catch (ReflectiveOperationException e) {
            // Kafka's own line names the partition too.
        }
    }

    @Override
    public void arrayLength(int length) {
        if (length > MAX_ARRAY_LENGTH) {
            throw refuse(works.get(), MALFORMED, "an array of " + length + " elements exceeds the limit of " + MAX_ARRAY_LENGTH);
        }
        grow(works.get(), (long) length * SLOT_BYTES, 0, 0);
    }

    @Override
    public void taggedField(List<?> fields) {
        if (fields != null && fields.size() >= MAX_TAGGED_FIELD_COUNT) {
            throw refuse(works.get(), MALFORMED, "its tagged fields exceed the limit of " + MAX_TAGGED_FIELD_COUNT);
        }
        element();
    }

    @Override
    public void element() {
        Work work = works.get();
        // A handler makes an object of its own for most elements of a request.
        grow(work, ELEMENT_BYTES, work.receive == null ? 0 : ELEMENT_BYTES, 0);
    }

    @Override
    public void headers(int count) {
        grow(works.get(), (long) count * ENTRY_BYTES, 0, 0);
    }

    @Override
    public void skippedRecord(int bytes) {
        Work work = works.get();
        // The cleaner holds all records of a batch at once.
        if (work.isForCompactedTopic && bytes > 0) {
            grow(work, 0, heap.footprintBytes(bytes) + ENTRY_BYTES, bytes);
        }
    }

    @Override
    public void skippedHeaderKey(int bytes) {
        Work work = works.get();
        // The cleaner converts one key at a time, and keeps only its string.
        long largerBytes = Math.max(0, bytes - work.largestKeyBytes);
        work.largestKeyBytes += largerBytes;
        long temporaryBytes = largerBytes * (DECODED_KEY_FACTOR + ENCODED_KEY_FACTOR - Character.BYTES);
        skippedCopy(ENTRY_BYTES + (long) bytes * Character.BYTES + temporaryBytes);
    }

    @Override
    public void skippedHeaderValue(int bytes) {
        skippedCopy(Math.max(0, bytes));
    }

    /** The cleaner copies the headers when it rebuilds a batch. */
    private void skippedCopy(long bytes) {
        Work work = works.get();
        if (work.isForCompactedTopic) {
            grow(work, 0, bytes, bytes);
        }
    }

    @Override
    public void decodeHeaderKey(int bytes) {
        copy((long) bytes * DECODED_KEY_FACTOR);
    }

    @Override
    public void encodeHeaderKey(String key) {
        copy((long) key.length() * ENCODED_KEY_FACTOR);
    }

    @Override
    public void copyHeaderValue(ByteBuffer value) {
        copy(value.remaining());
    }

    private void copy(long bytes) {
        grow(works.get(), bytes, 0, bytes);
    }

    @Override
    public void recordError() {
        grow(works.get(), ELEMENT_BYTES, RECORD_ERROR_BYTES, 0);
    }

    @Override
    public ByteBuffer buffer(int bytes) {
        return bytes < 0 ? super.buffer(bytes) : ByteBuffer.wrap(array(bytes));
    }

    @Override
    public byte[] array(int bytes) {
        // Outside any other work, a record is a work of its own.
        Work work = enter(null);
        try {
            grow(work, Math.max(0, bytes), 0, bytes);
            return super.array(bytes);
        } finally {
            if (work.claim != null) {
                work.claim.settle();
            }
            leave(null);
        }
    }

    private void grow(Work work, long bytes, long laterBytes, long arrayBytes) {
        work.laterBytes += laterBytes;
        work.unmeasuredBytes += bytes + laterBytes;
        if (work.unmeasuredBytes >= heap.stepBytes && work.depth > 0) {
            measure(work, bytes, arrayBytes);
        }
        work.decodedBytes += bytes;
    }

    private void measure(Work work, long bytes, long arrayBytes) {
        work.unmeasuredBytes = 0;
        boolean isRequest = work.receive != null;
        // A network thread must not wait, because it also serves other connections. It also converts records for old consumers.
        if (!work.isOnNetworkThread && !work.hasWaited && (work.decodedBytes + bytes) * CONCURRENT_BATCHES > heap.freeBytes()) {
            work.hasWaited = true;
            work.hasTurn = awaitTurn();
        }
        long neededBytes = bytes + work.laterBytes + (work.isForCompactedTopic ? CLEANER_STEPS * heap.stepBytes : 0);
        if (work.claim == null) {
            work.claim = new Headroom.Claim();
        }
        Headroom.Room room = heap.measure(work.claim, work.decodedBytes, bytes, neededBytes, arrayBytes);
        // An uncleanable partition stays so until a restart, so only a new collection may decide that.
        if (work.cleanedPartition != null && neededBytes > room.freeBytes + room.busyBytes) {
            heap.forgetCollection();
            room = heap.measure(work.claim, work.decodedBytes, bytes, neededBytes, arrayBytes);
        }
        if (isClosed) {
            heap.release(work.claim);
        }
        if (neededBytes <= room.freeBytes) {
            return;
        }
        String subject = isRequest ? "the decoded request" : work.isForCompactedTopic ? "compacting the batch" : "the decoded batch";
        String shortage = subject + " needs at least another " + neededBytes + " bytes, but only " + Math.max(0, room.freeBytes)
            + " are available in a heap of " + heap.maxBytes;
        // A retry would bring its own request again.
        long othersBytes = room.busyBytes - work.requestBytes(kafka);
        if (!isRequest && neededBytes <= room.freeBytes + othersBytes) {
            throw postpone(work, shortage + ", while other requests hold " + othersBytes);
        }
        throw refuse(work, isRequest ? MALFORMED : INVALID_RECORD,
            shortage + ": use smaller batches or requests, or raise the broker's -Xmx");
    }

    private boolean awaitTurn() {
        try {
            return turn.tryAcquire(TURN_WAIT_SECONDS, TimeUnit.SECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    private RuntimeException refuse(Work work, String exceptionClass, String reason) {
        return fail(work, work.cleanedPartition != null ? "stopped cleaning a partition" : "refused a request", reason, exceptionClass);
    }

    private RuntimeException postpone(Work work, String reason) {
        work.wasPostponed = true;
        return work.cleanedPartition != null ? fail(work, "postponed cleaning a partition", reason, CLEANING_ABORTED)
            : fail(work, "asked a client to retry", reason, RETRIABLE);
    }

    /** Returns an exception of the first class that this release has. */
    private RuntimeException fail(Work work, String event, String reason, String... exceptionClasses) {
        String who = work.describe(kafka);
        refusals.incrementAndGet();
        lastRefusal = who;
        log.accept(event + ": " + who + ": " + reason);
        String message = "weir-agent: " + reason;
        for (String name : exceptionClasses) {
            try {
                work.refusal = create(Class.forName(name, true, kafka).asSubclass(RuntimeException.class), message);
                break;
            } catch (ReflectiveOperationException e) {
                work.refusal = new IllegalStateException(message, e);
            }
        }
        return work.refusal;
    }

    private static RuntimeException create(Class<? extends RuntimeException> type, String message) throws ReflectiveOperationException {
        try {
            return type.getConstructor(String.class).newInstance(message);
        } catch (NoSuchMethodException e) {
            // LogCleaningAbortedException takes no message.
            return type.getConstructor().newInstance();
        }
    }
}
