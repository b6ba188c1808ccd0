package weir.agent.broker;

import java.util.List;
import weir.agent.broker.senders.Table;
import weir.agent.core.Options;

/** Turns the table of large requests on and off, and writes its log line. */
public final class RequestsPart extends TrafficPart {
    public RequestsPart(SharedTraffic traffic) {
        super("requests", traffic);
    }

    public List<String> rows() {
        return table().rows();
    }

    private Table table() {
        return traffic.get().table;
    }

    @Override
    protected boolean isWanted(Options options) {
        return options.requestBytes() > 0;
    }

    @Override
    protected void start(Options options) throws Exception {
        if (table().minBytes != options.requestBytes()) {
            traffic.get().table = new Table(options.requestBytes());
        }
        traffic.acquire(this);
    }

    @Override
    protected void stop() throws Exception {
        traffic.get().table = Table.OFF;
        traffic.release(this);
    }

    @Override
    protected String state() {
        return "from " + table().minBytes + " bytes";
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        traffic.get().forgetEndedThreads();
        traffic.broker.warn(table().takeLogLine(System.nanoTime()));
    }

    @Override
    protected void describe(List<String> lines) {
        super.describe(lines);
        rows().forEach(row -> lines.add("  request " + row));
    }
}
