package weir.agent.application.memory;

/**
 * The option memory, divided between fetches and producers. Each side gets what the other does not claim.
 *
 * <p>A side claims what it uses, and what it demands up to half of the limit. Each keeps a minimum, so neither ever waits for the other.
 * The producers' is larger, because a send can time out, while a smaller fetch only costs a round trip.
 */
public final class Limit {
    private static final long MIN_FETCH_BYTES = 2 << 20;

    private volatile long bytes;
    private volatile long fetchClaimBytes;
    private volatile long producerClaimBytes;
    private volatile long nativeBytes;
    private volatile long freeBytes = Long.MAX_VALUE;

    /** 0 if the option is off. */
    public long bytes() {
        return bytes;
    }

    /** What Kafka's consumers may use. It is at most half of the free heap, so a third of what the application's data leaves. */
    public long forFetches() {
        return Math.min(Math.max(bytes / 8, bytes - producerClaimBytes), Math.max(MIN_FETCH_BYTES, freeBytes / 2));
    }

    /** It is unlimited while the option is off, because the parts stop one after another. */
    public long forProducers() {
        long limitBytes = bytes;
        return limitBytes == 0 ? Long.MAX_VALUE : Math.max(limitBytes / 4, limitBytes - fetchClaimBytes - nativeBytes);
    }

    public void claimForFetches(long usedBytes, long demandBytes) {
        fetchClaimBytes = claim(usedBytes, demandBytes);
    }

    public void claimForProducers(long usedBytes, long demandBytes) {
        producerClaimBytes = claim(usedBytes, demandBytes);
    }

    void resize(long newBytes) {
        bytes = newBytes;
    }

    void setNativeBytes(long usedBytes) {
        nativeBytes = usedBytes;
    }

    void setFreeBytes(long newBytes) {
        freeBytes = newBytes;
    }

    private long claim(long usedBytes, long demandBytes) {
        return Math.max(usedBytes, Math.min(demandBytes, bytes / 2));
    }
}
