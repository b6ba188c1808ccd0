package weir.agent.core;

import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import javax.management.JMException;
import javax.management.ObjectName;
import weir.agent.application.consumers.SoftLimitPart;
import weir.agent.application.memory.GuardPart;
import weir.agent.application.memory.Limit;
import weir.agent.application.memory.MemoryPart;
import weir.agent.application.producers.ProducersPart;
import weir.agent.broker.HeapPart;
import weir.agent.broker.RequestsPart;
import weir.agent.jdk.window.WindowPart;

/** Shows the parts' figures through JMX. */
final class Bean implements AgentMXBean {
    private static final String NAME = "weir:type=Agent";
    private final WindowPart window;
    private final RequestsPart requests;
    private final HeapPart heap;
    private final Limit limit;
    private final SoftLimitPart consumers;
    private final ProducersPart producers;
    private final GuardPart guard;
    private final Supplier<String> status;

    Bean(WindowPart window, RequestsPart requests, HeapPart heap, Limit limit, SoftLimitPart consumers, ProducersPart producers,
            GuardPart guard, Supplier<String> status) {
        this.window = window;
        this.requests = requests;
        this.heap = heap;
        this.limit = limit;
        this.consumers = consumers;
        this.producers = producers;
        this.guard = guard;
        this.status = status;
    }

    Bean register() throws JMException {
        ManagementFactory.getPlatformMBeanServer().registerMBean(this, new ObjectName(NAME));
        return this;
    }

    void unregister() {
        try {
            ManagementFactory.getPlatformMBeanServer().unregisterMBean(new ObjectName(NAME));
        } catch (JMException e) {
            // The application has already unregistered it.
        }
    }

    @Override
    public int getWindowBytes() {
        return window.sizeBytes();
    }

    @Override
    public long getCachedBytes() throws ReflectiveOperationException {
        return window.caches().totalBytes();
    }

    @Override
    public Map<String, Long> getCachedBytesByThreadGroup() throws ReflectiveOperationException {
        return window.caches().bytesByGroup();
    }

    @Override
    public List<String> getLargestRequests() {
        return requests.rows();
    }

    @Override
    public long getHeapLimitBytes() {
        return heap.budget().limitBytes();
    }

    @Override
    public long getHeapHeldBytes() {
        return heap.budget().heldBytes();
    }

    @Override
    public int getHeapWaiting() {
        return heap.budget().waitingCount();
    }

    @Override
    public List<String> getHeapRows() {
        return heap.budget().rows();
    }

    @Override
    public long getMemoryLimitBytes() {
        return limit.bytes();
    }

    @Override
    public long getFetchedBytes() {
        return consumers.usedBytes();
    }

    @Override
    public long getConsumers() {
        return consumers.consumerCount();
    }

    @Override
    public long getNativeBytes() {
        return MemoryPart.nativeBytes();
    }

    @Override
    public long getProducerBytes() {
        return producers.heldBytes();
    }

    @Override
    public long getProducerWaits() {
        return producers.waits();
    }

    @Override
    public boolean isGuardHolding() {
        return guard.isHolding();
    }

    @Override
    public long getGuardHeldMs() {
        return guard.heldMs();
    }

    @Override
    public long getForcedCollectionMs() {
        return guard.collectionMs() + heap.budget().collections.totalMs();
    }

    @Override
    public String getStatus() {
        return status.get();
    }
}
