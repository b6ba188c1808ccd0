package weir.agent.patch;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.lang.instrument.UnmodifiableClassException;
import java.security.ProtectionDomain;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;
import weir.agent.core.AgentThread;
import weir.agent.core.Clock;
import weir.agent.core.Text;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;

/**
 * Applies one feature's rows of the table to classes that are loaded now or later, and restores them.
 *
 * <p>The first class of a copy of Kafka has the whole copy checked, as a {@link Site}. A copy that fails the check stays unchanged, and
 * the other copies are not affected. A class that differs from its checked file, because another agent has changed it, is a fault.
 */
public final class Patcher implements ClassFileTransformer {
    private static final long SECOND_PASS_MS = 500;
    private final Instrumentation jvm;
    private final Feature feature;
    private final List<Place> table;
    /** The sites of each loader by their prefix. No thread holds its lock while it calls a loader. */
    private final Map<ClassLoader, Map<String, Site>> sites = Collections.synchronizedMap(new WeakHashMap<>());
    private final Set<String> patched = ConcurrentHashMap.newKeySet();
    private volatile Predicate<ClassLoader> loaders = loader -> true;
    private boolean isInstalled;
    private long secondPassAtMs = Long.MAX_VALUE;

    public Patcher(Instrumentation jvm, Feature feature) {
        this.jvm = jvm;
        this.feature = feature;
        table = Places.of(feature);
    }

    /** Does nothing if it is installed. Throws if a loaded class differs from its checked file. */
    public void install() throws UnmodifiableClassException {
        if (!isInstalled) {
            isInstalled = true;
            // A hook that was still running may have had a fault after the last removal.
            Boundary.of(feature).close();
            // This also loads the code that examines each class name, which must not be loaded from within a transformer.
            loadedClassesToPatch();
            jvm.addTransformer(this, true);
            retransform(loadedClassesToPatch());
            secondPassAtMs = Clock.nowMs() + SECOND_PASS_MS;
        }
        check();
    }

    /** Throws after a fault of the feature. One call also patches the classes that the JVM was in the middle of loading at the start. */
    public void check() throws UnmodifiableClassException {
        if (isInstalled && Clock.nowMs() >= secondPassAtMs) {
            List<Class<?>> missed = loadedClassesToPatch();
            missed.removeIf(type -> patched.contains(nameOf(type)));
            retransform(missed);
            secondPassAtMs = Long.MAX_VALUE;
        }
        Boundary.of(feature).check();
    }

    /** Also closes the feature's boundary. */
    public void remove() throws UnmodifiableClassException {
        isInstalled = false;
        jvm.removeTransformer(this);
        loaders = loader -> true;
        Boundary.of(feature).close();
        sites.clear();
        List<Class<?>> classes = new ArrayList<>();
        for (Class<?> type : patched.isEmpty() ? new Class<?>[0] : jvm.getAllLoadedClasses()) {
            if (patched.contains(nameOf(type))) {
                classes.add(type);
            }
        }
        retransform(classes);
        patched.clear();
    }

    /** The copies of Kafka that have been checked, and whose loaders are still reachable. */
    public List<Site> sites() {
        List<Site> all = new ArrayList<>();
        synchronized (sites) {
            sites.values().forEach(byPrefix -> all.addAll(byPrefix.values()));
        }
        return all;
    }

    /** Loads the JDK's classes first, so that all of them are patched when this returns. Throws if they fail the check. */
    public void installInJdk() throws UnmodifiableClassException, ClassNotFoundException {
        for (Place place : table) {
            Class.forName(place.classes.get(0).replace('/', '.'), false, null);
        }
        installOnlyIn(null, "");
    }

    /** Patches only the classes of a broker's loader. Throws if they fail the check. */
    public Site installIn(ClassLoader kafka) throws UnmodifiableClassException {
        if (!siteOf(kafka).seesProbe) {
            throw new UnsupportedOperationException("Kafka's class loader does not see the agent");
        }
        installOnlyIn(kafka, "unrecognized Kafka release: ");
        return siteOf(kafka);
    }

    private void installOnlyIn(ClassLoader only, String failurePrefix) throws UnmodifiableClassException {
        String failure = siteOf(only).failure();
        if (failure != null) {
            throw new UnsupportedOperationException(failurePrefix + failure);
        }
        loaders = loader -> loader == only;
        install();
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> loaded, ProtectionDomain domain, byte[] bytes) {
        try {
            Site site = name == null ? null : siteOf(loader, name);
            return site == null ? null : patch(site, name, bytes);
        } catch (Throwable e) {
            // Even a full heap is a fault here, because the feature would otherwise run with some of its patches missing.
            Boundary.of(feature).fail(new UnsupportedOperationException(Site.unrecognized(name, Text.reason(e))));
            return null;
        }
    }

    private byte[] patch(Site site, String name, byte[] bytes) {
        List<Place> places = site.placesIn(name);
        if (places.isEmpty()) {
            return null;
        }
        ClassReader reader = new ClassReader(bytes);
        ClassWriter writer = new ClassWriter(reader, ClassWriter.COMPUTE_MAXS);
        ClassPatch patch = new ClassPatch(places, site.seesProbe, writer);
        reader.accept(patch, 0);
        for (Place place : places) {
            boolean mayDiffer = !site.hasCounted(place, name) || place.isOptional && patch.count(place) == 0;
            if (!mayDiffer && patch.difference(place) != null) {
                throw new UnsupportedOperationException(patch.difference(place));
            }
        }
        patched.add(name);
        return writer.toByteArray();
    }

    private List<Class<?>> loadedClassesToPatch() {
        List<Class<?>> classes = new ArrayList<>();
        for (Class<?> type : jvm.getAllLoadedClasses()) {
            Site site = type.isArray() ? null : siteOf(type.getClassLoader(), nameOf(type));
            if (site != null && !site.placesIn(nameOf(type)).isEmpty()) {
                classes.add(type);
            }
        }
        return classes;
    }

    /** The classes of a broker and of the JDK are never relocated. */
    private Site siteOf(ClassLoader loader) {
        return site(loader, "", table.get(0).classes.get(0));
    }

    /** Null unless a row patches a class of this name. */
    private Site siteOf(ClassLoader loader, String name) {
        for (int i = 0; i < table.size(); i++) {
            String prefix = table.get(i).edit == null ? null : table.get(i).prefixOf(name);
            if (prefix != null && loaders.test(loader)) {
                return site(loader, prefix, name);
            }
        }
        return null;
    }

    private Site site(ClassLoader loader, String prefix, String className) {
        Map<String, Site> byPrefix = sites.computeIfAbsent(loader, key -> new ConcurrentHashMap<>());
        if (!byPrefix.containsKey(prefix)) {
            byPrefix.putIfAbsent(prefix, new Site(table, loader, prefix, className));
            AgentThread.wake();
        }
        return byPrefix.get(prefix);
    }

    private void retransform(List<Class<?>> classes) throws UnmodifiableClassException {
        if (!classes.isEmpty()) {
            jvm.retransformClasses(classes.toArray(new Class<?>[0]));
        }
    }

    private static String nameOf(Class<?> type) {
        return type.getName().replace('.', '/');
    }
}
