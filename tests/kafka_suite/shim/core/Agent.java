package weir.suite;

import java.io.ByteArrayInputStream;
import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;
import java.util.*;
import javassist.*;

/** Applies the extensions' edits to classes while they are loaded. */
public final class Agent implements ClassFileTransformer {
    interface Edit {
        void apply(CtClass type) throws Exception;
    }

    static final String WEIR = System.getProperty("suite.weir");
    static final boolean CONTROL = WEIR.isEmpty();
    private static final Map<String, List<Edit>> EDITS = new HashMap<>();

    public static void premain(String options, Instrumentation jvm) {
        for (Extension extension : ServiceLoader.load(Extension.class)) {
            extension.always();
            if (!CONTROL) extension.withWeir();
        }
        jvm.addTransformer(new Agent());
        for (Class<?> loaded : jvm.getAllLoadedClasses())
            if (EDITS.containsKey(loaded.getName())) throw new IllegalStateException(loaded + " was loaded before it could be edited");
    }

    static void edit(String className, Edit edit) {
        EDITS.computeIfAbsent(className, name -> new ArrayList<>()).add(edit);
    }

    /** Gives all methods of that name a body in Javassist's dialect of Java. */
    static void replace(String className, String method, String body) {
        edit(className, type -> {
            CtMethod[] overloads = type.getDeclaredMethods(method);
            if (overloads.length == 0) throw new NotFoundException(className + "." + method);
            for (CtMethod overload : overloads) overload.setBody(body);
        });
    }

    static void disable(String className, String... methods) {
        for (String method : methods) replace(className, method, "{}");
    }

    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> redefined, ProtectionDomain domain, byte[] code) {
        List<Edit> edits = name == null ? null : EDITS.get(name.replace('/', '.'));
        if (edits == null || redefined != null) return null;
        try {
            ClassPool pool = new ClassPool(true);
            pool.importPackage("weir.suite");
            CtClass type = pool.makeClass(new ByteArrayInputStream(code));
            for (Edit edit : edits) edit.apply(type);
            return type.toBytecode();
        } catch (Throwable error) {
            // The JVM would ignore the exception, and the test would pass on Kafka's broker.
            error.printStackTrace();
            Runtime.getRuntime().halt(3);
            return null;
        }
    }
}
