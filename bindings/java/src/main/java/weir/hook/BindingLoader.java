package weir.hook;

import java.io.IOException;
import java.io.InputStream;
import java.net.URL;

/** Links a copy of the package weir.consumer with a Kafka in another class loader or package. All copies share the native library. */
final class BindingLoader extends ClassLoader {
    static final String PACKAGE = "weir.consumer.";

    private final Relocation relocation;

    BindingLoader(ClassLoader kafka, Relocation relocation) {
        super(kafka);
        this.relocation = relocation;
    }

    @Override
    protected Class<?> loadClass(String name, boolean resolve) throws ClassNotFoundException {
        if (name.startsWith("weir.jni.") || name.startsWith("weir.hook.") || name.startsWith("weir.agent.")) {
            return Class.forName(name);
        }
        if (!name.startsWith(PACKAGE)) {
            return super.loadClass(name, resolve);
        }
        synchronized (getClassLoadingLock(name)) {
            Class<?> loaded = findLoadedClass(name);
            return loaded == null ? findClass(name) : loaded;
        }
    }

    @Override
    protected URL findResource(String name) {
        return name.startsWith(PACKAGE.replace('.', '/')) ? Hook.class.getResource("/" + name) : null;
    }

    @Override
    protected Class<?> findClass(String name) throws ClassNotFoundException {
        try (InputStream in = name.startsWith(PACKAGE) ? Hook.class.getResourceAsStream("/" + name.replace('.', '/') + ".class") : null) {
            if (in == null) {
                throw new ClassNotFoundException(name);
            }
            byte[] bytes = relocation.apply(Jdk.readAll(in));
            return defineClass(name, bytes, 0, bytes.length, Hook.class.getProtectionDomain());
        } catch (IOException e) {
            throw new ClassNotFoundException(name, e);
        }
    }
}
