package weir.agent.broker;

import java.util.List;
import weir.agent.core.Part;

/** A part that needs the {@link SharedTraffic}. */
abstract class TrafficPart extends Part {
    final SharedTraffic traffic;

    TrafficPart(String name, SharedTraffic traffic) {
        super(name);
        this.traffic = traffic;
    }

    @Override
    protected final void check() throws Exception {
        traffic.patcher.check();
    }

    @Override
    protected void describe(List<String> lines) {
        if (isOn()) {
            traffic.broker.describe(lines);
        }
    }
}
