package weir.agent.broker;

import java.lang.instrument.Instrumentation;
import java.lang.instrument.UnmodifiableClassException;
import java.util.LinkedHashSet;
import java.util.Set;
import weir.agent.core.Part;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.patch.Patcher;

/** Keeps a running broker's network and remote reads patched while the part requests or the part heap needs them. */
public final class SharedTraffic {
    final Broker broker;
    final Patcher patcher;
    private final Set<Part> users = new LinkedHashSet<>();
    private volatile Traffic traffic = new Traffic();

    public SharedTraffic(Instrumentation jvm, Broker broker) {
        this.broker = broker;
        patcher = new Patcher(jvm, Feature.TRAFFIC);
    }

    Traffic get() {
        return traffic;
    }

    /** Throws if a broker runs that the table of patches does not recognize. */
    void acquire(Part user) throws UnmodifiableClassException {
        users.add(user);
        if (broker.runs()) {
            patcher.installIn(broker.loader());
            Boundary.of(Feature.TRAFFIC).open(traffic);
        }
    }

    void release(Part user) throws UnmodifiableClassException {
        if (users.remove(user) && users.isEmpty()) {
            traffic = new Traffic();
            patcher.remove();
        }
    }
}
