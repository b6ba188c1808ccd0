package weir.agent.core;

import java.lang.instrument.Instrumentation;
import java.lang.reflect.Field;
import java.util.Properties;
import java.util.function.Supplier;

/**
 * Offers the status as one of the JVM's agent properties, and computes it when a tool reads them.
 *
 * <p>A reader thus loads no code, which would leak a JVMTI environment each time, and needs neither a port nor a file.
 */
public final class StatusProperty extends Properties {
    public static final String NAME = "weir.agent.status";
    private static final long serialVersionUID = 1;
    private final transient Supplier<String> status;

    private StatusProperty(Properties defaults, Supplier<String> status) {
        super(defaults);
        this.status = status;
        setProperty(NAME, "");
    }

    static void publish(Instrumentation jvm, Supplier<String> status) throws ReflectiveOperationException {
        Internals.open(jvm, "java.util", "jdk.internal.vm");
        Class<?> support = Class.forName(Internals.release() == 8 ? "sun.misc.VMSupport" : "jdk.internal.vm.VMSupport");
        Object properties = Internals.method(support, "getAgentProperties").invoke(null);
        Field defaults = Internals.field(Properties.class, "defaults");
        defaults.set(properties, new StatusProperty((Properties) defaults.get(properties), status));
    }

    @Override
    public String getProperty(String key) {
        return key.equals(NAME) ? status.get() : super.getProperty(key);
    }
}
