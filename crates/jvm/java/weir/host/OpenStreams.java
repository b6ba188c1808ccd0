package weir.host;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;

/**
 * Keeps a segment's stream open for a moment after a read, so that the next read can continue it.
 *
 * A stream holds the plug-in's buffers and connections, so no more streams are open than reads have ever run at once, which weir
 * limits. As in Kafka, one thread opens, reads and closes a stream: the thread of an idle stream waits here for its next read.
 */
final class OpenStreams<R> {
    private static final long IDLE_MS = 1000;
    /** Each stream whose close() hangs keeps a thread and buffers, which only a restart frees. */
    private static final int MAX_HUNG_STREAMS = 64;

    /** The oldest comes first. */
    private final Deque<Idle<R>> idle = new ArrayDeque<>();
    private final Deque<Idle<R>> closing = new ArrayDeque<>();
    private int open;
    private int reads;
    private int peakReads;

    /** A stream that no read uses. Whoever removes it from the list gives it its next read, or null to have it closed. */
    static final class Idle<R> {
        final RemoteLogSegmentId segment;
        final long position;
        final CompletableFuture<R> next = new CompletableFuture<>();
        long closingSinceNanos;
        boolean isClosed;

        Idle(RemoteLogSegmentId segment, long position) {
            this.segment = segment;
            this.position = position;
        }
    }

    synchronized void readBegins() {
        peakReads = Math.max(peakReads, ++reads);
        notifyAll();
    }

    synchronized void readEnds() {
        reads--;
    }

    /** Waits until a read that has no stream may open one. The read must call {@link #closed} afterwards. */
    synchronized void awaitOpening() throws InterruptedException {
        while (open - hungStreams() >= peakReads) {
            Idle<R> oldest = idle.poll();
            if (oldest == null) {
                wait(IDLE_MS / 10);
                continue;
            }
            beginClosing(oldest);
            // A stream whose close() hangs must not stop the reads of other segments, so the next one is tried after a while.
            while (!oldest.isClosed && !isHung(oldest)) {
                wait(IDLE_MS / 10);
            }
        }
        open++;
    }

    private void beginClosing(Idle<R> stream) {
        stream.closingSinceNanos = System.nanoTime();
        closing.add(stream);
        stream.next.complete(null);
    }

    private boolean isHung(Idle<R> stream) {
        return System.nanoTime() - stream.closingSinceNanos >= TimeUnit.MILLISECONDS.toNanos(IDLE_MS);
    }

    /** Counts the streams that have been closing for so long that reads no longer wait for them. Halts if there are too many. */
    private int hungStreams() {
        int count = 0;
        for (Idle<R> stream : closing) {
            count += isHung(stream) ? 1 : 0;
        }
        if (count > MAX_HUNG_STREAMS) {
            System.err.println("close() has not returned for " + count + " of the plug-in's streams");
            Runtime.getRuntime().halt(1);
        }
        return count;
    }

    synchronized void closed(Idle<R> stream) {
        closing.remove(stream);
        stream.isClosed = true;
        closed();
    }

    synchronized void closed() {
        open--;
        notifyAll();
    }

    /** Gives `read` to the idle stream of `segment` that is furthest within `from` to `to`. Returns false if there is none. */
    synchronized boolean handOver(R read, RemoteLogSegmentId segment, long from, long to) {
        Idle<R> best = null;
        for (Idle<R> stream : idle) {
            if (stream.segment.equals(segment) && stream.position >= (best == null ? from : best.position) && stream.position <= to) {
                best = stream;
            }
        }
        return best != null && idle.remove(best) && best.next.complete(read);
    }

    /** Offers a stream to other reads. Its thread must then call {@link #awaitRead}. */
    synchronized Idle<R> keep(RemoteLogSegmentId segment, long position) {
        Idle<R> stream = new Idle<>(segment, position);
        idle.add(stream);
        notifyAll();
        return stream;
    }

    /** Returns the next read of `stream`, or null if the stream is to be closed. */
    R awaitRead(Idle<R> stream) {
        try {
            return stream.next.get(IDLE_MS, TimeUnit.MILLISECONDS);
        } catch (TimeoutException | InterruptedException | ExecutionException unused) {
            synchronized (this) {
                if (idle.remove(stream)) {
                    beginClosing(stream);
                }
                return stream.next.getNow(null);
            }
        }
    }
}
