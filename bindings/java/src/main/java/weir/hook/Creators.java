package weir.hook;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Method;
import java.net.URL;
import java.util.Collections;
import weir.agent.core.Internals;

/** The two classes that are named ConsumerDelegateCreator: this jar's, and Kafka's, which it hides. */
final class Creators {
    static final String SUFFIX = "/clients/consumer/internals/ConsumerDelegateCreator";

    private Creators() {
    }

    static byte[] ownClassFile() throws IOException {
        return find(Creators.class.getClassLoader(), Relocation.NONE.kafka + SUFFIX, true);
    }

    /** Calls Kafka's creator. */
    static Object createStock(Object config, Object keys, Object values) {
        try {
            Class<?> configClass = Hook.configClass(config);
            ClassLoader kafka = configClass.getClassLoader();
            String root = Relocation.of(configClass).kafka.replace('/', '.');
            Class<?> delegate = Class.forName(root + ".clients.consumer.internals.ConsumerDelegate", false, kafka);
            Class<?> deserializer = Class.forName(root + ".common.serialization.Deserializer", false, kafka);
            Class<?> stock = defineStock(delegate);
            Method method = stock.getMethod("create", configClass, deserializer, deserializer);
            method.setAccessible(true);
            MethodHandle create = MethodHandles.lookup().unreflect(method);
            return create.invokeWithArguments(stock.getConstructor().newInstance(), config, keys, values);
        } catch (RuntimeException | Error e) {
            throw e;
        } catch (Throwable e) {
            throw new IllegalStateException("cannot create Kafka's own consumer; run without weir-consumer.jar", e);
        }
    }

    /** Defines Kafka's creator under another name, in its own package, where it may call the consumers' constructors. */
    private static synchronized Class<?> defineStock(Class<?> delegate) throws IOException, ReflectiveOperationException {
        ClassLoader kafka = delegate.getClassLoader();
        String name = delegate.getName().replace('.', '/') + "Creator";
        String stockName = name.replace("ConsumerDelegateCreator", "StockKafkaDelegateMaker");
        Class<?> defined = findDefined(stockName.replace('/', '.'), kafka);
        if (defined != null) {
            return defined;
        }
        return Internals.define(delegate, new ClassFile(find(kafka, name, false)).rename(text -> text.replace(name, stockName)));
    }

    /** The class that {@code loader} itself has defined under this name, or null. */
    static Class<?> findDefined(String name, ClassLoader loader) {
        try {
            Class<?> found = Class.forName(name, false, loader);
            return found.getClassLoader() == loader ? found : null;
        } catch (ClassNotFoundException e) {
            return null;
        }
    }

    private static byte[] find(ClassLoader loader, String name, boolean isOwn) throws IOException {
        // The stock class must be that of the loader's own release, and a parent loader may have another.
        String sibling = String.valueOf(loader.getResource(name.replace("DelegateCreator", "Delegate.class")));
        byte[] found = null;
        for (URL url : Collections.list(loader.getResources(name + ".class"))) {
            try (InputStream in = url.openStream()) {
                byte[] bytes = Jdk.readAll(in);
                boolean isBetter = found == null || url.toString().equals(sibling.replace("Delegate.class", "DelegateCreator.class"));
                if (isBetter && new ClassFile(bytes).texts().contains(Hook.class.getName()) == isOwn) {
                    found = bytes;
                }
            }
        }
        if (found == null) {
            throw new FileNotFoundException(name + ".class");
        }
        return found;
    }
}
