package weir.agent.application.memory;

import java.util.function.LongSupplier;

/**
 * An application's option memory. Under auto, it limits only the fetches. An explicit size is divided between fetches and producers.
 *
 * <p>Each side gets what the other does not claim. A side claims what it uses, and what it demands up to half of the limit. Each keeps a
 * minimum, so neither ever waits for the other. The producers' is larger, because a send can time out, while a smaller fetch only costs a
 * round trip.
 */
public final class Limit {
    private volatile long settingBytes;
    private volatile boolean isAuto;
    /** It is null until a consumer fetches, because the application may load its data before that. */
    private FreeHeap freeHeap;
    private volatile long autoBytes = Long.MAX_VALUE;
    private volatile long guardedBytes = Long.MAX_VALUE;
    private volatile long fetchClaimBytes;
    private volatile long producerClaimBytes;
    private volatile long nativeBytes;

    /** The present limit, or 0 if the option is off. */
    public long bytes() {
        return isAuto ? Math.min(settingBytes, autoBytes) : settingBytes;
    }

    /** The explicit size, or the most that auto allows. */
    public long settingBytes() {
        return settingBytes;
    }

    public boolean isAuto() {
        return isAuto;
    }

    /** Applies the JVM's latest collection to auto. {@code fetchedBytes} is what the consumers have in the heap. */
    public synchronized void followHeap(LongSupplier fetchedBytes) {
        if (isAuto) {
            freeHeap = freeHeap == null ? new FreeHeap() : freeHeap;
            autoBytes = freeHeap.limitBytes(fetchedBytes);
        }
    }

    public long forFetches() {
        long limitBytes = bytes();
        return Math.min(Math.max(limitBytes / 8, limitBytes - producerClaimBytes), guardedBytes);
    }

    /** It is unlimited without an explicit size, because the parts stop one after another. */
    public long forProducers() {
        long limitBytes = isAuto ? 0 : settingBytes;
        return limitBytes == 0 ? Long.MAX_VALUE : Math.max(limitBytes / 4, limitBytes - fetchClaimBytes - nativeBytes);
    }

    public void claimForFetches(long usedBytes, long demandBytes) {
        fetchClaimBytes = claim(usedBytes, demandBytes);
    }

    public void claimForProducers(long usedBytes, long demandBytes) {
        producerClaimBytes = claim(usedBytes, demandBytes);
    }

    void resize(long bytes, boolean followsHeap) {
        isAuto = followsHeap;
        settingBytes = bytes;
    }

    void setNativeBytes(long usedBytes) {
        nativeBytes = usedBytes;
    }

    void guardFetches(long limitBytes) {
        guardedBytes = limitBytes;
    }

    private long claim(long usedBytes, long demandBytes) {
        return Math.max(usedBytes, Math.min(demandBytes, settingBytes / 2));
    }
}
