package weir.agent.heap;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.EnumSet;
import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;

/**
 * Grants leases on a number of bytes, in the order of their tickets. It never blocks.
 *
 * <p>Each use that waits has a reserve of at least one lease, which is granted even if the pool is full.
 * No use can therefore stop another.
 */
public final class Pool {
    static final int MAX_ROWS = 32;
    private static final int RESERVE_DIVISOR = 4;
    private final String name;
    private final Set<Lease> held = new LinkedHashSet<>();
    private final List<Lease> waiting = new ArrayList<>();
    private final long[] bytesByUse = new long[Use.values().length];
    private long limitBytes = Long.MAX_VALUE;
    private long heldBytes;
    private long peakBytes;
    private long waits;
    private long nextTicket;

    /** What a lease is for. */
    public enum Use {
        /** A large request, or the large response of a replica fetcher. */
        RECEIVE,
        /** A large request of the kinds that controllers and followers send. */
        CONTROL,
        /** The least that a remote read needs if its first batch is large. */
        LARGE_READ,
        /** The least that any other remote read needs. Its reserve is a quarter of the pool. */
        SMALL_READ,
        /** A large batch that a search by timestamp reads from the store. */
        SEARCH,
        /** The received part of an upload that has returned its buffer. These parts never wait, and get at most a quarter of the pool. */
        SUSPENDED,
        /** Bytes that their holder can do without. They are taken only if they are free. */
        SPARE
    }

    /** The pool calls these methods under its lock, so they must not block. */
    public interface Holder {
        String sender();

        /** A lease that had to wait has been granted. */
        void wake();
    }

    Pool(String name) {
        this.name = name;
    }

    synchronized void resize(long bytes) {
        if (bytes != limitBytes) {
            limitBytes = bytes;
            peakBytes = heldBytes;
            admit(null);
        }
    }

    public synchronized long ticket() {
        return nextTicket++;
    }

    /** The lease is granted at once, or it waits behind those with earlier tickets. */
    public synchronized Lease request(Holder holder, Use use, long bytes, long ticket) {
        Lease lease = new Lease(holder, use, bytes, ticket);
        int position = waiting.size();
        while (position > 0 && waiting.get(position - 1).ticket > ticket) {
            position--;
        }
        waiting.add(position, lease);
        admit(lease);
        waits += lease.isGranted ? 0 : 1;
        return lease;
    }

    /** Grants these bytes if they are free, and otherwise half of what is free. Nothing is free while a lease waits. */
    public synchronized Lease takeSpare(Holder holder, long bytes) {
        long freeBytes = waiting.isEmpty() ? Math.max(0, limitBytes - heldBytes) : 0;
        return charge(holder, Use.SPARE, bytes <= freeBytes ? bytes : freeBytes / 2);
    }

    /** Returns null if the suspended uploads would exceed their share. */
    public synchronized Lease trySuspend(Holder holder, long bytes) {
        return fitsShare(Use.SUSPENDED, bytes) ? charge(holder, Use.SUSPENDED, bytes) : null;
    }

    /** Grants a lease regardless of the limit, for bytes that are already allocated. */
    public synchronized Lease charge(Holder holder, Use use, long bytes) {
        Lease lease = new Lease(holder, use, bytes, ticket());
        grant(lease);
        return lease;
    }

    public synchronized long heldBytes() {
        return heldBytes;
    }

    public synchronized int waitingCount() {
        return waiting.size();
    }

    synchronized void describe(List<String> rows) {
        rows.add("pool bytes=" + heldBytes + " peak=" + peakBytes + " waiting=" + waiting.size() + " waits=" + waits + " name=" + name);
        held.stream().filter(lease -> lease.bytes > 0).sorted(Comparator.comparingLong(lease -> -lease.bytes)).limit(MAX_ROWS)
            .forEach(lease -> rows.add("held " + lease));
        waiting.stream().limit(MAX_ROWS).forEach(lease -> rows.add("waiting " + lease));
    }

    /** The holder of {@code requested} is the caller, and needs no waking. */
    private void admit(Lease requested) {
        Set<Use> blocked = EnumSet.noneOf(Use.class);
        for (Iterator<Lease> queue = waiting.iterator(); queue.hasNext();) {
            Lease lease = queue.next();
            if (blocked.isEmpty() && lease.bytes <= limitBytes - heldBytes || !blocked.contains(lease.use) && fitsReserve(lease)) {
                grant(lease);
                queue.remove();
                if (lease != requested) {
                    lease.holder.wake();
                }
            } else {
                blocked.add(lease.use);
            }
        }
    }

    private boolean fitsReserve(Lease lease) {
        return bytesByUse[lease.use.ordinal()] == 0 || lease.use == Use.SMALL_READ && fitsShare(lease.use, lease.bytes);
    }

    private boolean fitsShare(Use use, long bytes) {
        return bytesByUse[use.ordinal()] + bytes <= limitBytes / RESERVE_DIVISOR;
    }

    private void grant(Lease lease) {
        held.add(lease);
        count(lease.use, lease.bytes);
        lease.isGranted = true;
    }

    private void count(Use use, long bytes) {
        bytesByUse[use.ordinal()] += bytes;
        heldBytes += bytes;
        peakBytes = Math.max(peakBytes, heldBytes);
    }

    /** A claim on bytes of this pool. */
    public final class Lease {
        public final long ticket;
        public final Use use;
        private final Holder holder;
        private volatile long bytes;
        private volatile boolean isGranted;

        private Lease(Holder holder, Use use, long bytes, long ticket) {
            this.holder = holder;
            this.use = use;
            this.bytes = bytes;
            this.ticket = ticket;
        }

        public boolean isGranted() {
            return isGranted;
        }

        public long bytes() {
            return bytes;
        }

        public void shrinkTo(long keptBytes) {
            synchronized (Pool.this) {
                if (isGranted && keptBytes < bytes) {
                    count(use, keptBytes - bytes);
                    bytes = keptBytes;
                }
                admit(null);
            }
        }

        /** Returns the bytes, or leaves the queue. A second call does nothing. */
        public void release() {
            synchronized (Pool.this) {
                if (held.remove(this) || waiting.remove(this)) {
                    shrinkTo(0);
                }
            }
        }

        @Override
        public String toString() {
            return "bytes=" + bytes + " " + holder.sender();
        }
    }
}
