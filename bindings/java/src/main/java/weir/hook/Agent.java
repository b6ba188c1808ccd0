package weir.hook;

import java.io.IOException;
import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;

/** The entry point of {@code -javaagent}: makes the KafkaConsumer of every class loader call the {@link Hook}. */
public final class Agent implements ClassFileTransformer {
    private static final String CONSUMER = "org/apache/kafka/clients/consumer/KafkaConsumer";
    private static final String CONFIG = "org/apache/kafka/clients/consumer/ConsumerConfig";
    private static final String HOOK = "weir/hook/Hook";
    private static final String OBJECT = "Ljava/lang/Object;";

    private Agent() {
    }

    public static void premain(String arguments, Instrumentation instrumentation) {
        instrumentation.addTransformer(new Agent());
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> redefined, ProtectionDomain domain, byte[] bytes) {
        try {
            if (CONSUMER.equals(name) && seesHook(loader)) {
                return redirect(new ClassFile(bytes));
            }
            if (Creators.NAME.equals(name) && !seesHook(loader)) {
                return Creators.ownClassFile();
            }
        } catch (IOException | RuntimeException e) {
            // The JVM would drop the exception, and the application's logging may not be loaded yet.
            System.err.println("weir: cannot change " + name + ", so its consumers ignore buffer.memory: " + e);
        }
        return null;
    }

    /**
     * Changes the caller, not the creator: a loader that asks its parent first, such as Spring Boot's, finds this jar's creator in the
     * system class loader, which cannot see the application's Kafka.
     */
    private static byte[] redirect(ClassFile consumer) throws IOException {
        int create = consumer.findMethod(Creators.NAME, "create", "(L" + CONFIG + ";");
        if (create > 0) {
            return consumer.redirect(ClassFile.ALOAD_3, create, HOOK, "create", "(" + OBJECT.repeat(4) + ")" + OBJECT);
        }
        // Before 3.7 there is no creator, but the constructor ends with this call.
        int logUnused = consumer.findMethod(CONFIG, "logUnused", "()V");
        return consumer.redirect(ClassFile.ALOAD_1, logUnused, HOOK, "checkOldRelease", "(" + OBJECT + ")V");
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
