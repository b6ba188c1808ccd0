package weir.agent.core;

import java.lang.management.ManagementFactory;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import javax.management.JMException;
import javax.management.ObjectName;
import weir.agent.requests.RequestsPart;
import weir.agent.window.WindowPart;

/** Shows the parts' figures through JMX. */
final class Bean implements AgentMXBean {
    private static final String NAME = "weir:type=Agent";
    private final WindowPart window;
    private final RequestsPart requests;
    private final Supplier<String> status;

    Bean(WindowPart window, RequestsPart requests, Supplier<String> status) {
        this.window = window;
        this.requests = requests;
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
    public String getStatus() {
        return status.get();
    }
}
