package weir.agent.application;

import java.lang.instrument.Instrumentation;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Collectors;
import weir.agent.core.Part;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.patch.Patcher;
import weir.agent.patch.Site;

/** A part that patches each copy of kafka-clients in the JVM, and says which copies it has not recognized. */
public abstract class ClientPart extends Part {
    private static final int MAX_ROWS = 16;
    protected final Patcher patcher;
    protected final Boundary boundary;
    private final Set<Site> reported = Collections.newSetFromMap(new WeakHashMap<>());

    protected ClientPart(String name, Instrumentation jvm, Feature feature) {
        super(name);
        patcher = new Patcher(jvm, feature);
        boundary = Boundary.of(feature);
    }

    /** The state while the part applies to some client, or has not seen one yet. */
    protected abstract String workingState();

    /** A part that has recognized no client keeps running, because the application may load another. */
    @Override
    protected final String state() {
        List<Site> skipped = skipped();
        return skipped.isEmpty() || skipped.size() < patcher.sites().size() ? workingState() : FAILED + skipped.get(0).failure();
    }

    @Override
    protected final void check() throws Exception {
        patcher.check();
        for (Site site : skipped()) {
            if (reported.add(site)) {
                print(FAILED + site.failure() + " (supported: kafka-clients 2.8 to 4.4); this affects only the client with " + site);
            }
        }
    }

    @Override
    protected void describe(List<String> lines) {
        patcher.sites().stream().map(site -> site.failure() == null ? "  patched " + site : "  skipped " + site + "\n    " + site.failure())
            .distinct().sorted(Collections.reverseOrder()).limit(MAX_ROWS).forEach(lines::add);
    }

    /** For a part that applies the limit. It follows {@link #describe}. */
    protected final void describeUnlimited(List<String> lines) {
        if (!skipped().isEmpty()) {
            lines.add("  not limited: the skipped clients");
        }
    }

    private List<Site> skipped() {
        return patcher.sites().stream().filter(site -> site.failure() != null).collect(Collectors.toList());
    }
}
