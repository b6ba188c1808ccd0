package weir.agent.broker;

import java.lang.instrument.Instrumentation;
import java.lang.instrument.UnmodifiableClassException;
import java.lang.reflect.Method;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.Opcodes;
import weir.agent.Probe;
import weir.agent.core.Part;
import weir.agent.core.Patcher;
import weir.agent.core.Text;

/** Keeps a broker's classes patched while a part needs them. The patches do nothing until a whole broker has been recognized. */
public final class Hooks {
    private final Patcher patcher;
    private final Set<Part> users = new LinkedHashSet<>();
    private volatile Traffic traffic = new Traffic();
    /** Null until a broker has been recognized. */
    private volatile ClassLoader kafkaLoader;

    public Hooks(Instrumentation jvm) {
        patcher = new Patcher(jvm, Release.patchedClasses(), this::patch);
    }

    Traffic traffic() {
        return traffic;
    }

    void acquire(Part user) throws UnmodifiableClassException {
        if (users.add(user) && users.size() == 1) {
            patcher.install();
        }
        check();
    }

    void release(Part user) throws UnmodifiableClassException {
        if (users.remove(user) && users.isEmpty()) {
            Probe.active = new Probe();
            traffic = new Traffic();
            kafkaLoader = null;
            patcher.remove();
        }
    }

    /** Each user calls this once a second. It throws if the broker is not recognized. */
    void tick(Part user) {
        check();
        if (user == users.iterator().next()) {
            traffic.tick();
        }
    }

    void describe(List<String> lines) {
        if (kafkaLoader == null) {
            lines.add(Part.NO_BROKER);
        }
    }

    /** Writes a line to the broker's log, unless it is null. */
    public void warn(String line) {
        if (line == null) {
            return;
        }
        try {
            Method factory = Class.forName("org.slf4j.LoggerFactory", true, kafkaLoader).getMethod("getLogger", String.class);
            factory.getReturnType().getMethod("warn", String.class).invoke(factory.invoke(null, "weir.agent"), line);
        } catch (ReflectiveOperationException | LinkageError e) {
            System.err.println("weir-agent: " + line);
        }
    }

    private void check() {
        patcher.check();
        if (traffic.failure != null) {
            throw new UnsupportedOperationException("unrecognized Kafka release: " + Text.reason(traffic.failure));
        }
    }

    private ClassVisitor patch(ClassLoader loader, ClassVisitor next) {
        // Clients have some of these classes too.
        boolean isPatched = Release.hasClass(loader, Release.APIS) && Patcher.sees(loader, Probe.class);
        return new ClassVisitor(Opcodes.ASM9, isPatched ? new BrokerPatch(next) : next) {
            @Override
            public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
                if (name.equals(Release.APIS)) {
                    recognize(loader);
                }
                super.visit(version, access, name, signature, parent, interfaces);
            }
        };
    }

    private void recognize(ClassLoader loader) {
        if (!Patcher.sees(loader, Probe.class)) {
            throw new UnsupportedOperationException("its class loader does not see the agent");
        }
        try {
            Release.check(loader);
            kafkaLoader = loader;
            Probe.active = traffic;
        } catch (UnsupportedOperationException e) {
            traffic.fail(e);
        }
    }
}
