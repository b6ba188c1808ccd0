package weir.consumer;

import java.lang.ref.WeakReference;
import java.util.function.Consumer;
import java.util.function.LongFunction;
import java.util.function.UnaryOperator;
import org.apache.kafka.common.errors.InterruptException;
import weir.jni.Memory;
import weir.jni.Native;

/** One consumer in the native library. Any thread may call it; after {@link #free}, calls fail with IllegalStateException. */
final class Session {
    /** The longest native wait, after which a thread notices an interrupt. */
    private static final long SLICE_NS = 100_000_000;
    private static final byte[] NO_BUFFER = new byte[0];
    private static final int DONE = 0;
    private static final int EVENT = 1;
    private static final int PENDING = 2;

    private final Log log;
    private final String groupId;
    private final long handle;
    /** Polls reuse it, but a consumer that is slow or forgotten does not keep it from the collector. */
    private WeakReference<byte[]> pollBuffer = new WeakReference<>(null);
    private int maxPollBytes;
    private boolean isUnsettled;

    Session(Output open, Log log, String groupId) {
        this.log = log;
        this.groupId = groupId;
        handle = step(Native.call(0, open.toArray()), null).int64();
    }

    static void checkInterrupt() {
        if (Thread.interrupted()) {
            throw new InterruptException(new InterruptedException());
        }
    }

    /** Runs an operation that does not block. */
    Input call(Output request) {
        return step(Native.call(handle, request.toArray()), null);
    }

    Input call(String operation) {
        return call(new Output(operation));
    }

    /** Starts an operation in the background, for {@link #await} and {@link #forget}. */
    long start(Output request) {
        return call(request).int64();
    }

    /** The result of a started operation, or null after an event or a part of the timeout. */
    Input await(long request, long timeoutNs, Consumer<Input> events) {
        return step(block(sliceNs -> Native.call(handle, new Output("wait").int64(request).int64(sliceNs).toArray()), timeoutNs), events);
    }

    void forget(long request) {
        call(new Output("forget").int64(request));
    }

    /** Records or advanced positions, which {@link #settle} must follow, or null after an event or a part of the timeout. */
    Input poll(int maxRecords, int maxBytes, long timeoutNs, Consumer<Input> events) {
        if (isUnsettled) {
            throw new IllegalStateException("A deserializer must not poll its own consumer.");
        }
        maxPollBytes = maxBytes;
        Input records = fill(buffer -> block(sliceNs -> Native.poll(handle, buffer, maxRecords, maxBytes, sliceNs), timeoutNs), events);
        isUnsettled = records != null;
        return records;
    }

    Input nextRound() {
        return fill(buffer -> Native.nextRound(handle, buffer, maxPollBytes), null);
    }

    /** Makes a native call that responds in the reused buffer, or in a new array. The larger one is kept. */
    private Input fill(UnaryOperator<byte[]> call, Consumer<Input> events) {
        byte[] kept = pollBuffer.get();
        byte[] buffer = kept == null ? NO_BUFFER : kept;
        byte[] response = call.apply(buffer);
        if (response != buffer) {
            // One huge record does not enlarge the buffer for good, and the share shrinks as consumers are added.
            byte[] larger = response.length > buffer.length ? response : buffer;
            pollBuffer = new WeakReference<>(larger.length / 2 <= Math.min(maxPollBytes, Memory.PROCESS.pollShareBytes()) ? larger : null);
        }
        return step(response, events);
    }

    /** The application gets the first {@code delivered} records of the last poll. The next poll returns the others again. */
    void settle(int delivered) {
        isUnsettled = false;
        Native.settle(handle, delivered);
    }

    void free() {
        call("free");
    }

    /** Makes a native call that waits for as long as its argument says. */
    private static byte[] block(LongFunction<byte[]> call, long timeoutNs) {
        long sliceNs = Math.min(timeoutNs, SLICE_NS);
        return VirtualThreads.isCurrent() ? VirtualThreads.await(call, sliceNs, Session::isEmpty) : call.apply(sliceNs);
    }

    /** Whether a response has no log line, no result and no event. */
    private static boolean isEmpty(byte[] response) {
        Input in = new Input(response);
        return in.int32() == 0 && in.int8() == PENDING;
    }

    private Input step(byte[] response, Consumer<Input> events) {
        Input in = new Input(response);
        for (int lines = in.int32(); lines > 0; lines--) {
            log.write(in.string(), in.string());
        }
        switch (in.int8()) {
            case DONE:
                return in;
            case EVENT:
                events.accept(in);
                return null;
            case PENDING:
                return null;
            default:
                throw new Failure(in).exception(groupId);
        }
    }
}
