package weir.agent.jdk.window;

import java.io.FileDescriptor;
import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.function.Consumer;
import java.util.function.LongConsumer;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.commons.ClassRemapper;
import org.objectweb.asm.commons.Remapper;
import weir.agent.core.Internals;

/** Defines the classes of weir.agent.jdk.nio inside sun.nio.ch, after checking that the JDK has every member that they use. */
final class Injection {
    private static final String JDK = "sun/nio/ch/";
    private static final String PREFIX = JDK + "Weir";
    private static final String SOURCE = "weir/agent/jdk/nio/";

    private Injection() {}

    static Class<?> jdkClass(String name) throws ClassNotFoundException {
        return Class.forName("sun.nio.ch." + name, false, null);
    }

    /** Returns the field that sets the window's size. */
    static Field inject(LongConsumer onShortage, Consumer<Throwable> onFault) throws ReflectiveOperationException, IOException {
        Class<?> util = jdkClass("Util");
        Class<?> cache = jdkClass("Util$BufferCache");
        for (String name : Arrays.asList("read", "write")) {
            require(jdkClass("IOUtil"), int.class, name, FileDescriptor.class, ByteBuffer.class, long.class, jdkClass("NativeDispatcher"));
        }
        require(jdkClass("DirectBuffer"), Object.class, "attachment");
        require(jdkClass("FileDispatcher"), long.class, "size", FileDescriptor.class);
        require(util, ByteBuffer.class, "getTemporaryDirectBuffer", int.class);
        require(util, void.class, "releaseTemporaryDirectBuffer", ByteBuffer.class);
        require(cache, boolean.class, "isEmpty");
        require(cache, ByteBuffer.class, "removeFirst");
        Field path = Internals.field(jdkClass("FileChannelImpl"), "path");

        Class<?> window = define("Window");
        Class<?> trimmer = define("Cache");
        Class<?> shortage = define("Shortage");
        define("Transfer");
        define("Calls");
        Internals.field(window, "path").set(null, path);
        Internals.field(window, "knowsAvailable").set(null, has("Net", int.class, "available", FileDescriptor.class));
        Internals.field(window, "knowsPosition").set(null, has("FileDispatcher", long.class, "seek", FileDescriptor.class, long.class));
        Internals.field(window, "maxBuffers").set(null, Internals.field(jdkClass("IOUtil"), "IOV_MAX").get(null));
        Internals.field(trimmer, "caches").set(null, Internals.field(util, "bufferCache").get(null));
        Internals.field(trimmer, "buffers").set(null, Internals.field(cache, "buffers"));
        Internals.field(trimmer, "start").set(null, Internals.field(cache, "start"));
        Internals.field(trimmer, "free").set(null, Internals.method(util, "free", ByteBuffer.class));
        Internals.field(trimmer, "onFault").set(null, onFault);
        Internals.field(shortage, "listener").set(null, onShortage);
        return Internals.field(window, "sizeBytes");
    }

    private static void require(Class<?> owner, Class<?> result, String name, Class<?>... parameters) throws NoSuchMethodException {
        Method method = owner.getDeclaredMethod(name, parameters);
        if (method.getReturnType() != result || Modifier.isPrivate(method.getModifiers())) {
            throw new UnsupportedOperationException("unrecognized method " + method);
        }
    }

    private static boolean has(String owner, Class<?> result, String name, Class<?>... parameters) throws ClassNotFoundException {
        try {
            require(jdkClass(owner), result, name, parameters);
            return true;
        } catch (NoSuchMethodException e) {
            return false;
        }
    }

    private static Class<?> define(String name) throws ReflectiveOperationException, IOException {
        try {
            return jdkClass("Weir" + name);
        } catch (ClassNotFoundException e) {
            try (InputStream source = Injection.class.getResourceAsStream("/" + SOURCE + name + ".class")) {
                ClassWriter writer = new ClassWriter(0);
                new ClassReader(source).accept(new ClassRemapper(Opcodes.ASM9, writer, new Names()) {
                    @Override
                    public void visitInnerClass(String inner, String outer, String simpleName, int access) {
                        // The real classes are not nested in Jdk.
                    }
                }, 0);
                return Internals.define(jdkClass("Util"), writer.toByteArray());
            }
        }
    }

    private static final class Names extends Remapper {
        Names() {
            super(Opcodes.ASM9);
        }

        @Override
        public String map(String name) {
            return name.replace("Jdk$BufferCache", "Jdk$Util$BufferCache").replace(SOURCE + "Jdk$", JDK).replace(SOURCE, PREFIX);
        }
    }
}
