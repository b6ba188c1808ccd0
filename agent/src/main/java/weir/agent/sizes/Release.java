package weir.agent.sizes;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.FieldVisitor;
import org.objectweb.asm.Opcodes;

/** Finds out from a broker's class files which checks it needs, and for which of them it has no place. */
final class Release {
    final ClassLoader loader;
    final List<Site> sites = new ArrayList<>(Site.RECORDS);
    private boolean limitsRequests;

    Release(ClassLoader loader) {
        this.loader = loader;
        read("org/apache/kafka/common/protocol/MessageUtil", new ClassVisitor(Opcodes.ASM9) {
            @Override
            public FieldVisitor visitField(int access, String name, String descriptor, String signature, Object value) {
                limitsRequests |= name.equals("MAX_ARRAY_LENGTH");
                return null;
            }
        });
        if (!limitsRequests) {
            sites.addAll(Site.REQUESTS);
        }
    }

    /** Whether Kafka itself limits arrays and tagged fields. */
    boolean limitsRequests() {
        return limitsRequests;
    }

    /** It includes classes that the broker has not loaded yet. */
    List<Site> missingSites() {
        SizePatch patch = new SizePatch(sites, null);
        sites.stream().flatMap(site -> site.classes.stream()).distinct().forEach(name -> read(name, patch));
        List<Site> missing = new ArrayList<>(sites);
        missing.removeAll(patch.found);
        return missing;
    }

    private void read(String name, ClassVisitor visitor) {
        try (InputStream file = loader.getResourceAsStream(name + ".class")) {
            if (file != null) {
                new ClassReader(file).accept(visitor, ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES);
            }
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
