package weir.agent.patch;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.URL;
import java.util.Collections;
import java.util.List;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;

/** Reads the class files of one copy of Kafka or of the JDK, including those that have not been loaded yet. It loads none. */
final class ClassFiles {
    private final ClassLoader loader;
    private final String prefix;

    /** The loader is null for the JDK. */
    ClassFiles(ClassLoader loader, String prefix) {
        this.loader = loader == null ? ClassLoader.getSystemClassLoader() : loader;
        this.prefix = prefix;
    }

    /** The full name of the first of these classes that exists, or null. */
    String find(List<String> names) {
        for (String name : names) {
            if (url(prefix + name) != null) {
                return prefix + name;
            }
        }
        return null;
    }

    boolean has(String name) {
        return url(prefix + name) != null;
    }

    boolean declares(String name, String member) {
        return has(name) && count(prefix + name, Collections.emptyList()).declares(member);
    }

    URL url(String fullName) {
        return loader.getResource(fullName + ".class");
    }

    /** Applies the rows to a class, and discards the changed code. */
    ClassPatch count(String fullName, List<Place> places) {
        try (InputStream file = loader.getResourceAsStream(fullName + ".class")) {
            ClassPatch patch = new ClassPatch(places, true, new ClassWriter(0));
            new ClassReader(file).accept(patch, ClassReader.SKIP_DEBUG);
            return patch;
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
