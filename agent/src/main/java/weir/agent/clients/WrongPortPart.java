package weir.agent.clients;

import java.lang.instrument.Instrumentation;
import java.util.List;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;

/** Turns the {@link WrongPortPatch} on and off. */
public final class WrongPortPart extends Part {
    private final Patcher patcher;

    public WrongPortPart(Instrumentation jvm) {
        super("clients");
        patcher = new Patcher(jvm, WrongPortPatch::appliesTo, (loader, next) -> new WrongPortPatch(next), this::reportFailure);
    }

    @Override
    protected String start(Options options) throws Exception {
        // After a failure, the patcher is still installed.
        stop();
        patcher.install();
        return "checking for TLS alerts";
    }

    @Override
    protected void stop() throws Exception {
        patcher.remove();
    }

    @Override
    protected void tick() {
        // Failures are reported where they happen.
    }

    @Override
    protected void describe(List<String> lines) {
        // The patch keeps no state.
    }
}
