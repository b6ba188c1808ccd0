package weir.agent.broker;

import java.util.List;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.requests.Table;

/** Turns the table of large requests on and off, and writes its log line. */
public final class RequestsPart extends Part {
    private final Hooks hooks;

    public RequestsPart(Hooks hooks) {
        super("requests");
        this.hooks = hooks;
    }

    public List<String> rows() {
        return table().rows();
    }

    private Table table() {
        return hooks.traffic().table;
    }

    @Override
    protected String start(Options options) throws Exception {
        if (options.requestBytes() == 0) {
            stop();
            return "off";
        }
        if (table().minBytes != options.requestBytes()) {
            hooks.traffic().table = new Table(options.requestBytes());
        }
        hooks.acquire(this);
        return "from " + options.requestBytes() + " bytes";
    }

    @Override
    protected void stop() throws Exception {
        hooks.traffic().table = Table.OFF;
        hooks.release(this);
    }

    @Override
    protected void tick() {
        if (table() != Table.OFF) {
            hooks.tick(this);
            hooks.warn(table().takeLogLine(System.nanoTime()));
        }
    }

    @Override
    protected void describe(List<String> lines) {
        if (table() != Table.OFF) {
            hooks.describe(lines);
        }
        rows().forEach(row -> lines.add("  request " + row));
    }
}
