package weir.hook;

import java.io.IOException;
import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;
import java.util.Set;
import weir.agent.MemoryProbe;

/** The entry point of {@code -javaagent}: starts weir's agent, and makes every copy of KafkaConsumer call the {@link Hook}. */
public final class Agent implements ClassFileTransformer {
    private static final String HOOK = "weir/hook/Hook";
    private static final String UTILS = "/clients/consumer/internals/ConsumerUtils";
    private static final String OBJECT = "Ljava/lang/Object;";

    private Agent() {
    }

    public static void premain(String arguments, Instrumentation instrumentation) {
        try {
            instrumentation.addTransformer(new Agent());
            MemoryProbe.replacesConsumers = true;
            weir.agent.Agent.premain(arguments, instrumentation);
        } catch (Throwable e) {
            // An exception from premain would abort the JVM.
            System.err.println("weir: the agent has not started: " + e);
        }
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> redefined, ProtectionDomain domain, byte[] bytes) {
        try {
            Escapes.check(name);
            Relocation consumer = Relocation.of(name, Relocation.CONSUMER);
            if (consumer != null) {
                return transformConsumer(loader, new ClassFile(bytes), consumer.kafka);
            }
            Relocation creator = Relocation.of(name, Creators.SUFFIX);
            if (creator != null && !seesHook(loader)) {
                return creator.apply(Creators.ownClassFile());
            }
        } catch (IOException | RuntimeException e) {
            // The JVM would drop the exception, and the application's logging may not be loaded yet.
            String limit = SoftFallback.isOn() ? "only a soft limit" : "no memory limit";
            System.err.println("weir: cannot change " + name + ", so " + limit + " applies to its consumers: " + e);
        }
        return null;
    }

    /**
     * Changes the caller, not the creator: a loader that asks its parent first, such as Spring Boot's, finds this jar's creator in the
     * system class loader, which cannot see the application's Kafka.
     */
    private static byte[] transformConsumer(ClassLoader loader, ClassFile consumer, String kafka) throws IOException {
        String config = kafka + Relocation.CONFIG;
        Set<String> texts = consumer.texts();
        if (!texts.contains(config)) {
            // This is an unrelated class with a similar name.
            return null;
        }
        boolean hasCreator = texts.contains(kafka + Creators.SUFFIX);
        // Releases 3.4 and 3.5 call the first, and 3.6 calls the second. None has a creator.
        if (!hasCreator && (texts.contains("metricsReporters") || texts.contains(kafka + UTILS))) {
            return consumer.rewrite(next -> new Forwarder(next, kafka));
        }
        if (!seesHook(loader)) {
            if (!hasCreator) {
                throw new IOException("its release is older than 3.4");
            }
            return null;
        }
        if (hasCreator) {
            String create = kafka + Creators.SUFFIX + ".create(L" + config + ";";
            return consumer.redirect(create, HOOK, "create", "(" + OBJECT + OBJECT + OBJECT + OBJECT + ")" + OBJECT);
        }
        // In earlier releases, which are not supported, the constructor ends with this call.
        return consumer.redirect(config + ".logUnused()V", HOOK, "checkOldRelease", "(" + OBJECT + ")V");
    }

    private static boolean seesHook(ClassLoader loader) {
        try {
            Class.forName(Hook.class.getName(), false, loader);
            return true;
        } catch (ClassNotFoundException e) {
            return false;
        }
    }
}
