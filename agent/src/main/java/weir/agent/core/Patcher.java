package weir.agent.core;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.lang.instrument.UnmodifiableClassException;
import java.security.ProtectionDomain;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Predicate;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;

/** Patches classes by name, whether they are loaded now or later, and restores them. */
public final class Patcher implements ClassFileTransformer {
    private final Instrumentation jvm;
    private final Predicate<String> names;
    private final BiFunction<ClassLoader, ClassVisitor, ClassVisitor> patch;
    private final Set<String> patched = ConcurrentHashMap.newKeySet();
    private final Consumer<String> onFailure;
    private volatile String failure;

    /** The names have slashes. A patch throws if it does not recognize a class, and computes its own stack map frames. */
    public Patcher(Instrumentation jvm, List<String> names, BiFunction<ClassLoader, ClassVisitor, ClassVisitor> patch) {
        this(jvm, names::contains, patch, null);
    }

    /** Unless {@code onFailure} is null, it takes the place of {@link #check}. It runs while the unrecognized class is being loaded. */
    public Patcher(Instrumentation jvm, Predicate<String> names, BiFunction<ClassLoader, ClassVisitor, ClassVisitor> patch,
            Consumer<String> onFailure) {
        this.jvm = jvm;
        this.names = names;
        this.patch = patch;
        this.onFailure = onFailure != null ? onFailure : reason -> failure = reason;
    }

    /** Whether the classes of {@code loader} can refer to {@code type} by name. */
    public static boolean sees(ClassLoader loader, Class<?> type) {
        try {
            return Class.forName(type.getName(), false, loader) == type;
        } catch (ClassNotFoundException e) {
            return false;
        }
    }

    /** Pushes a new instance of a probe. Code that does not {@link #sees see} its class gets it from the system class loader. */
    public static void pushNew(MethodVisitor code, Class<?> probe, boolean seesProbe) {
        if (seesProbe) {
            code.visitTypeInsn(Opcodes.NEW, Type.getInternalName(probe));
            code.visitInsn(Opcodes.DUP);
            code.visitMethodInsn(Opcodes.INVOKESPECIAL, Type.getInternalName(probe), "<init>", "()V", false);
        } else {
            String loader = "java/lang/ClassLoader";
            code.visitMethodInsn(Opcodes.INVOKESTATIC, loader, "getSystemClassLoader", "()Ljava/lang/ClassLoader;", false);
            code.visitLdcInsn(probe.getName());
            code.visitMethodInsn(Opcodes.INVOKEVIRTUAL, loader, "loadClass", "(Ljava/lang/String;)Ljava/lang/Class;", false);
            code.visitMethodInsn(Opcodes.INVOKEVIRTUAL, "java/lang/Class", "newInstance", "()Ljava/lang/Object;", false);
        }
    }

    public void install() throws UnmodifiableClassException {
        jvm.addTransformer(this, true);
        retransform(names);
        check();
    }

    public void remove() throws UnmodifiableClassException {
        jvm.removeTransformer(this);
        failure = null;
        if (hasPatched()) {
            retransform(patched::contains);
            patched.clear();
        }
    }

    public boolean hasPatched() {
        return !patched.isEmpty();
    }

    /** Throws if a class was not recognized. */
    public void check() {
        if (failure != null) {
            throw new UnsupportedOperationException(failure);
        }
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> loaded, ProtectionDomain domain, byte[] bytes) {
        if (name == null || !names.test(name)) {
            return null;
        }
        try {
            ClassReader reader = new ClassReader(bytes);
            ClassWriter writer = new ClassWriter(reader, ClassWriter.COMPUTE_MAXS);
            reader.accept(patch.apply(loader, writer), 0);
            patched.add(name);
            return writer.toByteArray();
        } catch (Throwable e) {
            onFailure.accept("unrecognized class " + name.replace('/', '.') + ": " + Text.reason(e));
            return null;
        }
    }

    private void retransform(Predicate<String> wanted) throws UnmodifiableClassException {
        List<Class<?>> classes = new ArrayList<>();
        for (Class<?> type : jvm.getAllLoadedClasses()) {
            if (!type.isArray() && wanted.test(type.getName().replace('.', '/'))) {
                classes.add(type);
            }
        }
        if (!classes.isEmpty()) {
            jvm.retransformClasses(classes.toArray(new Class<?>[0]));
        }
    }
}
