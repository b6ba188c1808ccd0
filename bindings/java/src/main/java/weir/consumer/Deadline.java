package weir.consumer;

import java.time.Duration;

/** The end of a timeout on the monotonic clock. */
final class Deadline {
    /** Ten years stand for any longer timeout, so that sums cannot overflow. */
    static final Duration FOREVER = Duration.ofDays(3650);

    private final long endNs;

    Deadline(Duration timeout) {
        endNs = System.nanoTime() + nanos(timeout);
    }

    static long nanos(Duration timeout) {
        if (timeout.isNegative()) {
            throw new IllegalArgumentException("Invalid negative timeout " + timeout.toMillis());
        }
        return (timeout.compareTo(FOREVER) > 0 ? FOREVER : timeout).toNanos();
    }

    long remainingNs() {
        return Math.max(0, endNs - System.nanoTime());
    }

    Duration remaining() {
        return Duration.ofNanos(remainingNs());
    }
}
