package weir.agent.sizes;

import java.lang.instrument.Instrumentation;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.objectweb.asm.ClassVisitor;
import weir.agent.SizeProbe;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;
import weir.agent.heap.Headroom;

/** Turns a broker's checks of declared sizes on and off, with the option heap. */
public final class SizesPart extends Part {
    private final Patcher patcher;
    private final Supplier<Headroom> heap;
    private final Consumer<String> log;
    private volatile boolean isOn;
    /** Null until a class of a broker has been seen. */
    private volatile Release release;
    /** Null until a broker or controller runs. Kafka Connect and the tools have the broker's classes too, but no network threads. */
    private volatile Checks checks;
    private volatile List<Site> missingSites;

    public SizesPart(Instrumentation jvm, Supplier<Headroom> heap, Consumer<String> log) {
        super("sizes");
        this.heap = heap;
        this.log = log;
        patcher = new Patcher(jvm, Site::anyIn, this::patch, null);
    }

    @Override
    protected String start(Options options) throws Exception {
        if (options.heapBytes() == 0) {
            stop();
            return "off";
        }
        if (!isOn) {
            isOn = true;
            // The table must be initialized before a transformer consults it.
            Site.anyIn("");
            patcher.install();
        }
        return "checking declared sizes";
    }

    @Override
    protected void stop() throws Exception {
        isOn = false;
        deactivate();
        patcher.remove();
    }

    @Override
    protected void tick() {
        patcher.check();
    }

    @Override
    protected void describe(List<String> lines) {
        Checks running = checks;
        if (running == null) {
            if (isOn) {
                lines.add(NO_BROKER);
            }
            return;
        }
        if (release.limitsRequests()) {
            lines.add("  this release limits arrays and tagged fields itself");
        }
        if (!missingSites.isEmpty()) {
            lines.add("  unchecked places=" + missingSites.stream().map(Site::toString).distinct().collect(Collectors.joining(",")));
        }
        if (running.lastRefusal != null) {
            lines.add("  refused count=" + running.refusals + " " + running.lastRefusal);
        }
    }

    private ClassVisitor patch(ClassLoader loader, ClassVisitor next) {
        Release known = release;
        if (known == null || known.loader != loader) {
            if (loader == null || loader.getResource(Site.PROCESSOR + ".class") == null || !Patcher.sees(loader, SizeProbe.class)) {
                return next;
            }
            known = new Release(loader);
            release = known;
        }
        Release patched = known;
        return new SizePatch(patched.sites, next) {
            @Override
            public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
                if (name.equals(Site.PROCESSOR)) {
                    activate(patched);
                }
                super.visit(version, access, name, signature, parent, interfaces);
            }
        };
    }

    /** Another agent's retransformation repeats this call. */
    private synchronized void activate(Release running) {
        if (isOn && checks == null) {
            missingSites = running.missingSites();
            checks = new Checks(running.loader, heap.get(), log);
            SizeProbe.active = checks;
        }
    }

    private synchronized void deactivate() {
        SizeProbe.active = new SizeProbe();
        if (checks != null) {
            checks.close();
            checks = null;
        }
    }
}
