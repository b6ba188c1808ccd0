package weir.agent.application;

import java.lang.instrument.Instrumentation;
import weir.agent.core.Options;
import weir.agent.hook.Feature;

/** Keeps any Kafka client from reading a TLS alert as the size of a response. */
public final class WrongPortPart extends ClientPart {
    public WrongPortPart(Instrumentation jvm) {
        super("clients", jvm, Feature.WRONG_PORT);
    }

    @Override
    protected boolean isWanted(Options options) {
        return true;
    }

    @Override
    protected void start(Options options) throws Exception {
        patcher.install();
    }

    @Override
    protected void stop() throws Exception {
        patcher.remove();
    }

    @Override
    protected String workingState() {
        return "checking for TLS alerts";
    }
}
