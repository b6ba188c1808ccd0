package weir.agent.requests;

import java.lang.instrument.Instrumentation;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.List;
import weir.agent.Probe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;
import weir.agent.core.Text;

/** Turns the table of large requests on and off, and writes its log line. */
public final class RequestsPart extends Part {
    private final Patcher patcher;
    private volatile Recorder recorder;

    public RequestsPart(Instrumentation jvm) {
        super("requests");
        patcher = new Patcher(jvm, BrokerPatch.CLASSES, BrokerPatch::new);
    }

    public List<String> rows() {
        Recorder active = recorder;
        return active == null ? Collections.emptyList() : active.table.rows();
    }

    @Override
    protected String start(Options options) throws Exception {
        if (options.requestBytes() == 0) {
            stop();
            return "off";
        }
        if (recorder == null) {
            patcher.install();
        }
        if (recorder == null || recorder.minBytes != options.requestBytes()) {
            recorder = new Recorder(options.requestBytes());
        }
        Probe.onRequest = recorder::request;
        Probe.onRemoteRead = recorder::remoteRead;
        return "from " + options.requestBytes() + " bytes";
    }

    @Override
    protected void stop() throws Exception {
        Probe.onRequest = null;
        Probe.onRemoteRead = null;
        recorder = null;
        patcher.remove();
    }

    @Override
    protected void tick() {
        if (recorder == null) {
            return;
        }
        patcher.check();
        if (recorder.failure != null) {
            throw new UnsupportedOperationException("unrecognized Kafka release: " + Text.reason(recorder.failure));
        }
        String line = recorder.table.takeLogLine(System.nanoTime());
        if (line != null) {
            log(line);
        }
    }

    private void log(String line) {
        try {
            Method factory = Class.forName("org.slf4j.LoggerFactory", true, recorder.kafkaLoader).getMethod("getLogger", String.class);
            factory.getReturnType().getMethod("warn", String.class).invoke(factory.invoke(null, "weir.agent"), line);
        } catch (ReflectiveOperationException | LinkageError e) {
            System.err.println("weir-agent: " + line);
        }
    }

    @Override
    protected void describe(List<String> lines) {
        if (recorder != null && !patcher.hasPatched()) {
            lines.add("  no Kafka broker runs in this JVM");
        }
        rows().forEach(row -> lines.add("  request " + row));
    }
}
