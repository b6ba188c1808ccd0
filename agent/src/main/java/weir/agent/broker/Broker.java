package weir.agent.broker;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.lang.reflect.Method;
import java.security.ProtectionDomain;
import java.util.Arrays;
import java.util.List;
import weir.agent.core.AgentThread;
import weir.agent.core.Members;
import weir.agent.core.Part;
import weir.agent.patch.Places;

/** Recognizes that a broker or a controller runs in this JVM, also one that an application embeds. Nothing else decides that. */
public final class Broker implements ClassFileTransformer {
    private final Instrumentation jvm;
    private volatile ClassLoader loader;

    public Broker(Instrumentation jvm) {
        this.jvm = jvm;
    }

    /** Looks for a running broker, and wakes the agent's thread when one starts later. */
    public void watch() {
        jvm.addTransformer(this);
        for (Class<?> type : jvm.getAllLoadedClasses()) {
            transform(type.getClassLoader(), type.getName().replace('.', '/'), type, null, null);
        }
    }

    public void forget() {
        jvm.removeTransformer(this);
        loader = null;
    }

    public boolean runs() {
        return loader != null;
    }

    /** The loader of Kafka's classes, or null if no broker runs. */
    public ClassLoader loader() {
        return loader;
    }

    /** Adds a line to the status if no broker runs. */
    public void describe(List<String> lines) {
        if (!runs()) {
            lines.add(Part.NO_BROKER);
        }
    }

    /** Writes a line to the broker's log, unless it is null. */
    public void warn(String line) {
        if (line == null) {
            return;
        }
        try {
            Method factory = Class.forName("org.slf4j.LoggerFactory", true, loader).getMethod("getLogger", String.class);
            factory.getReturnType().getMethod("warn", String.class).invoke(factory.invoke(null, "weir.agent"), line);
        } catch (ReflectiveOperationException | LinkageError e) {
            System.err.println("weir-agent: " + line);
        }
    }

    /** An exception of the first of these classes that this release has. */
    public static Throwable exception(ClassLoader kafka, String message, String... classNames) throws ReflectiveOperationException {
        String name = Arrays.stream(classNames).filter(it -> kafka.getResource(it.replace('.', '/') + ".class") != null).findFirst()
            .orElse(classNames[0]);
        Class<? extends Throwable> type = Class.forName(name, true, kafka).asSubclass(Throwable.class);
        try {
            return type.getConstructor(String.class).newInstance(message);
        } catch (NoSuchMethodException e) {
            return type.getConstructor().newInstance();
        }
    }

    /** The request that this thread handles or resumes. It is null on other threads, and before Kafka 3.6. */
    public static Object handledRequest(ClassLoader kafka) throws ReflectiveOperationException {
        try {
            Object handlers = Class.forName("kafka.server.KafkaRequestHandler$", true, kafka).getField("MODULE$").get(null);
            Object current = Members.first(handlers, "kafka$server$KafkaRequestHandler$$threadCurrentRequest");
            return current == null ? null : ((ThreadLocal<?>) current).get();
        } catch (ClassNotFoundException e) {
            return null;
        }
    }

    /** It changes no class. */
    @Override
    public byte[] transform(ClassLoader classLoader, String name, Class<?> loaded, ProtectionDomain domain, byte[] bytes) {
        if (loader == null && Places.PROCESSOR.equals(name)) {
            loader = classLoader;
            AgentThread.wake();
        }
        return null;
    }
}
