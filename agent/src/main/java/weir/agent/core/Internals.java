package weir.agent.core;

import java.lang.instrument.Instrumentation;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.security.ProtectionDomain;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;

/** Reaches the JDK's private members, on Java 8 and with modules. */
public final class Internals {
    private Internals() {}

    /** The Java release, such as 8 or 17. */
    public static int release() {
        return Integer.parseInt(System.getProperty("java.specification.version").replaceFirst("^1\\.", ""));
    }

    /** Opens packages of java.base to the agent's class loader. */
    public static void open(Instrumentation jvm, String... packages) throws ReflectiveOperationException {
        if (release() == 8) {
            return;
        }
        Method module = Class.class.getMethod("getModule");
        Map<String, Set<Object>> opens = new HashMap<>();
        for (String name : packages) {
            opens.put(name, Collections.singleton(module.invoke(Internals.class)));
        }
        Set<?> none = Collections.emptySet();
        Instrumentation.class.getMethod("redefineModule", module.getReturnType(), Set.class, Map.class, Map.class, Set.class, Map.class)
            .invoke(jvm, module.invoke(Object.class), none, Collections.emptyMap(), opens, none, Collections.emptyMap());
    }

    /** Defines a class in the opened package of another class. Unlike a longer boot class path, this keeps class data sharing on. */
    public static Class<?> define(Class<?> neighbour, byte[] bytes) throws ReflectiveOperationException {
        if (release() == 8) {
            Class<?> unsafe = Class.forName("sun.misc.Unsafe");
            Method define = method(unsafe, "defineClass", String.class, byte[].class, int.class, int.class, ClassLoader.class,
                ProtectionDomain.class);
            return (Class<?>) define.invoke(field(unsafe, "theUnsafe").get(null), null, bytes, 0, bytes.length,
                neighbour.getClassLoader(), neighbour.getClassLoader() == null ? null : neighbour.getProtectionDomain());
        }
        Object lookup = MethodHandles.class.getMethod("privateLookupIn", Class.class, MethodHandles.Lookup.class)
            .invoke(null, neighbour, MethodHandles.lookup());
        return (Class<?>) MethodHandles.Lookup.class.getMethod("defineClass", byte[].class).invoke(lookup, bytes);
    }

    public static Field field(Class<?> owner, String name) throws NoSuchFieldException {
        Field field = owner.getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    /** Null if this release has no such field. */
    public static Field optionalField(Class<?> owner, String name) {
        try {
            return field(owner, name);
        } catch (NoSuchFieldException e) {
            return null;
        }
    }

    public static Method method(Class<?> owner, String name, Class<?>... parameters) throws NoSuchMethodException {
        Method method = owner.getDeclaredMethod(name, parameters);
        method.setAccessible(true);
        return method;
    }
}
