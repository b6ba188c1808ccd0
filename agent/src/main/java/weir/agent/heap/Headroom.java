package weir.agent.heap;

import java.util.HashSet;
import java.util.Set;
import java.util.function.LongSupplier;
import weir.agent.core.Collector;

/** Measures what the heap can hold. A trial allocation cannot do that, because -XX:+ExitOnOutOfMemoryError would end the JVM. */
public final class Headroom {
    /** Returned bytes may free this many times as much, because sizes are estimates and large arrays fill whole regions. */
    private static final int MAX_FOOTPRINT_FACTOR = 4;
    public final long maxBytes = Runtime.getRuntime().maxMemory();
    /** A thread may allocate this much between two measurements. */
    public final long stepBytes = maxBytes / 64;
    /** The collector, the other threads and the errors of our estimates need this part. */
    private final long reserveBytes = maxBytes / 8;
    /** Uploads leave this part free. A request that is smaller than it is not checked. */
    private final long marginBytes = maxBytes / 16;
    private final Pool clients;
    private final LongSupplier heldBytes;
    /** What an upload could have beside empty pools, and when that was measured. */
    private long uploadBytes;
    private Long uploadBytesAtNs;
    private final Set<Claim> claims = new HashSet<>();
    /** What the last full collection has left, how much of that was busy, and when it ended. */
    private long liveBytes;
    private long liveBusyBytes;
    private Long collectedAtNs;
    /** It is found at its first use, because the management classes must not be loaded before the broker has started. */
    private Layout layout;

    /** {@code heldBytes} is the sum of all pools. */
    Headroom(Pool clients, LongSupplier heldBytes) {
        this.clients = clients;
        this.heldBytes = heldBytes;
    }

    /** False if the request would not fit even beside empty pools. It may run a garbage collection. */
    public boolean canHold(int bytes) {
        return bytes <= marginBytes || bytes <= maxBytes - marginBytes - Collector.usedBytes() || measureUpload(bytes);
    }

    private synchronized boolean measureUpload(int bytes) {
        if (isRecent(uploadBytesAtNs) && bytes <= uploadBytes) {
            return true;
        }
        long capacityBytes = maxBytes - marginBytes;
        if (bytes > capacityBytes) {
            return false;
        }
        long busyBefore = busyBytes();
        // The request can wait for the busy bytes, so those are no reason for a full collection.
        long usedBytes = collectDownTo(capacityBytes - bytes, busyBefore);
        long roomBytes = capacityBytes - usedBytes + Math.max(busyBefore, busyBytes());
        if (bytes > roomBytes) {
            // If the JVM has not collected, only the allocation itself can tell.
            return collectedAtNs == null;
        }
        uploadBytes = roomBytes;
        uploadBytesAtNs = System.nanoTime();
        clients.setHeadroom(roomBytes);
        return true;
    }

    /**
     * Runs an upload's allocation, unless the heap has no place for its array now. Returns whether it has run.
     * {@link #canHold} cannot tell that: it takes leases for allocated, and does not know where the other arrays will lie.
     */
    public boolean tryPlace(int bytes, Allocation allocation) throws ReflectiveOperationException {
        if (bytes <= marginBytes) {
            allocation.run();
            return true;
        }
        // Two uploads must not count on the same gap.
        synchronized (this) {
            boolean hasPlace = hasPlace(bytes);
            if (hasPlace) {
                allocation.run();
            }
            return hasPlace;
        }
    }

    private boolean hasPlace(int bytes) {
        long capacityBytes = maxBytes - marginBytes;
        long expectedBytes = isRecent(uploadBytesAtNs) ? uploadBytes - (busyBytes() - bytes) : 0;
        // However the arrays of the leases lie, one of the gaps between them is at least as large as their mean.
        if (bytes <= Math.max(expectedBytes, capacityBytes - Collector.usedBytes()) / (clients.heldCount() + 1)) {
            return true;
        }
        boolean fits = collectDownTo(capacityBytes - bytes, 0) <= capacityBytes - bytes && gapShortageBytes(bytes) <= 0;
        return fits || collectedAtNs == null;
    }

    /**
     * The free bytes are fewer than the needed ones only if a collection has not helped or cannot help.
     *
     * @param decodedBytes an estimate of what the claim's holder has allocated so far
     * @param bytes what it is about to allocate, if the needed bytes are free
     * @param arrayBytes the largest array among the needed bytes
     */
    public synchronized Room measure(Claim claim, long decodedBytes, long bytes, long neededBytes, long arrayBytes) {
        claims.add(claim);
        claim.decodedBytes = decodedBytes;
        claim.settle();
        long promisedBytes = promisedBytes();
        long capacityBytes = Math.min(maxBytes - reserveBytes, arrayBytes < stepBytes ? maxBytes : layout().largestPoolBytes - stepBytes);
        long busyBefore = busyBytes();
        long usedBytes = neededBytes > capacityBytes ? Collector.usedBytes()
            : collectDownTo(capacityBytes - promisedBytes - neededBytes, 0);
        long busyBytes = Math.min(usedBytes, Math.max(busyBefore, busyBytes()) - decodedBytes);
        long freeBytes = capacityBytes - promisedBytes - usedBytes;
        // A gap for a later array would say nothing about that time.
        if (neededBytes <= freeBytes && bytes >= arrayBytes && arrayBytes > marginBytes) {
            long shortageBytes = gapShortageBytes(arrayBytes);
            freeBytes = shortageBytes > 0 ? neededBytes - shortageBytes : freeBytes;
        }
        Room room = new Room(freeBytes, promisedBytes + busyBytes);
        if (neededBytes <= room.freeBytes) {
            claim.decodedBytes += bytes;
            claim.promisedBytes = bytes;
            clients.setBesideDecoding(clients.heldBytes() + room.freeBytes - bytes + reserveBytes - marginBytes);
        }
        return room;
    }

    /** What a batch could have without a collection. */
    public synchronized long freeBytes() {
        return maxBytes - reserveBytes - promisedBytes() - Collector.usedBytes();
    }

    /** What the claim's holder has decoded is garbage now. */
    public synchronized void release(Claim claim) {
        claims.remove(claim);
        if (claims.isEmpty()) {
            clients.setBesideDecoding(Long.MAX_VALUE);
        }
    }

    public synchronized void releaseAll() {
        new HashSet<>(claims).forEach(this::release);
    }

    /** The next measurement does not rely on an earlier collection. */
    public synchronized void forgetCollection() {
        collectedAtNs = null;
    }

    private long promisedBytes() {
        return claims.stream().mapToLong(claim -> claim.promisedBytes).sum();
    }

    /** What is in use now, but will be returned. */
    private long busyBytes() {
        return heldBytes.getAsLong() + claims.stream().mapToLong(claim -> claim.decodedBytes).sum();
    }

    /**
     * Returns the used bytes. If a recent full collection shows that another cannot reach the limit, it returns what that would leave.
     *
     * @param toleratedBytes an excess over the limit that is not worth a full collection
     */
    private long collectDownTo(long limitBytes, long toleratedBytes) {
        long usedBytes = Collector.usedBytes();
        if (usedBytes <= limitBytes) {
            return usedBytes;
        }
        long leastBytes = Math.max(0, liveBytes - MAX_FOOTPRINT_FACTOR * Math.max(0, liveBusyBytes - busyBytes()));
        if (isRecent(collectedAtNs) && leastBytes > limitBytes) {
            return Math.min(usedBytes, leastBytes + Math.max(0, busyBytes() - liveBusyBytes));
        }
        Collector.collect();
        usedBytes = Collector.usedBytes();
        // With Kafka's -XX:+ExplicitGCInvokesConcurrent, that can leave much garbage.
        if (usedBytes > limitBytes + toleratedBytes) {
            collectFully();
            usedBytes = liveBytes;
        }
        return usedBytes;
    }

    /** What the heap's largest gap lacks for this array. There is no margin, because an equal array has often left that gap. */
    private long gapShortageBytes(long arrayBytes) {
        LongSupplier shortage = () -> layout().footprintBytes(arrayBytes) - layout().largestGapBytes();
        long bytes = shortage.getAsLong();
        if (bytes > 0) {
            Collector.collect();
            bytes = shortage.getAsLong();
        }
        if (bytes > 0 && !isRecent(collectedAtNs)) {
            collectFully();
            bytes = shortage.getAsLong();
        }
        return bytes;
    }

    private void collectFully() {
        long busyBefore = busyBytes();
        collectedAtNs = Collector.collectFully() ? Long.valueOf(System.nanoTime()) : null;
        liveBytes = Collector.usedBytes();
        liveBusyBytes = Math.max(busyBefore, busyBytes());
    }

    public long footprintBytes(int arrayBytes) {
        return layout().footprintBytes(arrayBytes);
    }

    private static boolean isRecent(Long timeNs) {
        return timeNs != null && System.nanoTime() - timeNs < Pool.HEADROOM_NS;
    }

    private Layout layout() {
        Layout known = layout;
        if (known == null) {
            known = new Layout(maxBytes);
            layout = known;
        }
        return known;
    }

    /** Allocates an upload's buffer through Kafka's own pool. */
    public interface Allocation {
        void run() throws ReflectiveOperationException;
    }

    /** The share of the heap that one thread has for decoding, from its first measurement until its release. */
    public static final class Claim {
        private long decodedBytes;
        /** The part that has been granted, but that the heap may not show yet. */
        private volatile long promisedBytes;

        /** The granted bytes have been allocated. */
        public void settle() {
            promisedBytes = 0;
        }
    }

    /** The result of a measurement. */
    public static final class Room {
        /** It is negative if the reserve is in use. */
        public final long freeBytes;
        /** These bytes will become free when the pools are empty and the other claims have been released. */
        public final long busyBytes;

        Room(long freeBytes, long busyBytes) {
            this.freeBytes = freeBytes;
            this.busyBytes = busyBytes;
        }
    }
}
