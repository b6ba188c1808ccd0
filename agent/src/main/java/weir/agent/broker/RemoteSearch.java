package weir.agent.broker;

import java.util.concurrent.CancellationException;
import java.util.concurrent.locks.LockSupport;
import weir.agent.broker.pool.Budget;
import weir.agent.broker.pool.Pool;
import weir.agent.broker.senders.Senders;
import weir.agent.hook.Refusal;

/** A search by timestamp in a remote segment, which holds one whole batch at a time. At worst, it waits for the other searches. */
final class RemoteSearch implements Pool.Holder {
    private static final String API = "REMOTE_SEARCH";
    private final Thread thread = Thread.currentThread();
    private final Budget budget;
    private Pool.Lease lease;

    RemoteSearch(Budget budget) {
        this.budget = budget;
    }

    /** Kafka has dropped the previous batch. It interrupts a search that has expired, which then fails. */
    void awaitBatch(int bytes) {
        release();
        if (bytes > Budget.SMALL_BYTES) {
            lease = budget.request(budget.clients, this, Pool.Use.SEARCH, bytes);
            while (!lease.isGranted()) {
                if (thread.isInterrupted()) {
                    throw new Refusal(new CancellationException("the search was interrupted while it waited for weir-agent's pool"));
                }
                LockSupport.park(budget.clients);
            }
        }
    }

    void end() {
        release();
        if (lease != null) {
            lease.endTurn();
        }
    }

    private void release() {
        if (lease != null) {
            lease.release();
        }
    }

    @Override
    public String sender() {
        return Senders.of(API, null, null, null);
    }

    @Override
    public Object key() {
        return this;
    }

    @Override
    public void wake() {
        LockSupport.unpark(thread);
    }
}
