package weir.agent.broker.sizes;

import java.lang.instrument.Instrumentation;
import java.util.Collections;
import java.util.List;
import java.util.function.Supplier;
import weir.agent.broker.Broker;
import weir.agent.broker.pool.Budget;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.patch.Patcher;
import weir.agent.patch.Places;

/** Turns a broker's checks of declared sizes on and off, with the option heap. */
public final class SizesPart extends Part {
    private final Patcher patcher;
    private final Broker broker;
    private final Supplier<Budget> budget;
    /** Null unless the part is on and a broker runs. */
    private volatile Checks checks;
    private volatile List<String> unchecked = Collections.emptyList();
    private volatile boolean limitsRequests;

    public SizesPart(Instrumentation jvm, Broker broker, Supplier<Budget> budget) {
        super("sizes");
        this.broker = broker;
        this.budget = budget;
        patcher = new Patcher(jvm, Feature.SIZES);
    }

    @Override
    protected boolean isWanted(Options options) {
        return options.heapBytes() > 0;
    }

    @Override
    protected void start(Options options) throws Exception {
        // After a fault, the part heap starts with new pools.
        if (checks != null && checks.budget != budget.get()) {
            stop();
        }
        if (checks == null && broker.runs()) {
            unchecked = patcher.installIn(broker.loader()).omitted;
            limitsRequests = Places.limitsRequests(broker.loader());
            budget.get().heap.watch();
            checks = new Checks(budget.get(), new Refusals(broker.loader(), broker::warn));
            Boundary.of(Feature.SIZES).open(checks);
        }
    }

    @Override
    protected void stop() throws Exception {
        Checks ended = checks;
        checks = null;
        try {
            patcher.remove();
        } finally {
            if (ended != null) {
                ended.close();
            }
        }
    }

    @Override
    protected String state() {
        return "checking declared sizes";
    }

    @Override
    protected void check() throws Exception {
        patcher.check();
    }

    @Override
    protected void describe(List<String> lines) {
        Checks running = checks;
        if (running == null) {
            if (isOn()) {
                broker.describe(lines);
            }
            return;
        }
        if (limitsRequests) {
            lines.add("  this release limits arrays and tagged fields itself");
        }
        if (!unchecked.isEmpty()) {
            lines.add("  unchecked places=" + String.join(",", unchecked));
        }
        running.refusals.describe(lines);
    }
}
