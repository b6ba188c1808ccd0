package weir.agent.window;

import java.lang.instrument.Instrumentation;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.objectweb.asm.Type;
import weir.agent.core.Internals;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Patcher;

/** Turns the I/O window on and off. */
public final class WindowPart extends Part {
    /** The classes to patch, with the number of distinct calls in each. DatagramChannelImpl is absent: a datagram must not be split. */
    static final Map<String, Integer> HOOKS_BY_CLASS = new HashMap<>();
    /** Raise this after reading that release's IOUtil, Util and channels: a wrong assumption about them can corrupt memory. */
    private static final int NEWEST_RELEASE = 25;
    /** Tells the doctor that the agent is loaded, and the size of its window. */
    private static final String PROPERTY = "weir.agent.window.bytes";

    static {
        HOOKS_BY_CLASS.put("Util", 3);
        HOOKS_BY_CLASS.put("IOUtil", 2);
        HOOKS_BY_CLASS.put("FileChannelImpl", 4);
        HOOKS_BY_CLASS.put("SocketChannelImpl", 4);
        HOOKS_BY_CLASS.put("UnixAsynchronousSocketChannelImpl", 4);
        HOOKS_BY_CLASS.put("SourceChannelImpl", 2);
        HOOKS_BY_CLASS.put("SinkChannelImpl", 2);
        HOOKS_BY_CLASS.put("SimpleAsynchronousFileChannelImpl$2", 1);
        HOOKS_BY_CLASS.put("SimpleAsynchronousFileChannelImpl$3", 1);
    }

    private final Instrumentation jvm;
    private Patcher patcher;
    private Field size;
    private volatile int sizeBytes;

    public WindowPart(Instrumentation jvm) {
        super("window");
        this.jvm = jvm;
    }

    public int sizeBytes() {
        return sizeBytes;
    }

    public ThreadCaches caches() throws ReflectiveOperationException {
        Internals.open(jvm, "java.lang", "sun.nio.ch");
        return new ThreadCaches();
    }

    @Override
    protected String start(Options options) throws Exception {
        if (options.windowBytes() == 0) {
            stop();
            return "off";
        }
        String system = System.getProperty("os.name");
        if (Internals.release() > NEWEST_RELEASE || !system.equals("Linux")) {
            throw new UnsupportedOperationException(
                "unrecognized Java " + Internals.release() + " on " + system + " (supported: 8 to " + NEWEST_RELEASE + " on Linux)");
        }
        Internals.open(jvm, "java.io", "sun.nio.ch");
        if (patcher == null) {
            size = Injection.inject(this::dropLargeCaches);
            patcher = newPatcher();
        }
        // The JDK would allocate and free a window above jdk.nio.maxCachedBufferSize for every call.
        long cacheableBytes = Internals.field(Injection.jdkClass("Util"), "MAX_CACHED_BUFFER_SIZE").getLong(null);
        // The patches do nothing until all of them are in place and the size is set.
        if (sizeBytes == 0) {
            patcher.install();
        }
        sizeBytes = (int) Math.max(Options.MIN_WINDOW_BYTES, Math.min(options.windowBytes(), cacheableBytes));
        size.setInt(null, sizeBytes);
        System.setProperty(PROPERTY, Integer.toString(sizeBytes));
        return sizeBytes + " bytes";
    }

    private boolean dropLargeCaches() throws ReflectiveOperationException {
        long limitBytes = 2L * sizeBytes;
        return limitBytes > 0 && caches().dropAbove(limitBytes);
    }

    private Patcher newPatcher() throws ClassNotFoundException {
        Set<String> calls = new HashSet<>();
        for (Method method : Injection.jdkClass("WeirCalls").getDeclaredMethods()) {
            calls.add(method.getName() + Type.getMethodDescriptor(method));
        }
        List<String> names = new ArrayList<>();
        for (String name : HOOKS_BY_CLASS.keySet()) {
            // Loading each class now shows at once whether all of them are recognized.
            names.add(Type.getInternalName(Injection.jdkClass(name)));
        }
        return new Patcher(jvm, names, (loader, next) -> new ChannelPatch(next, calls));
    }

    @Override
    protected void stop() throws Exception {
        System.setProperty(PROPERTY, "0");
        if (patcher != null) {
            sizeBytes = 0;
            size.setInt(null, 0);
            patcher.remove();
        }
    }

    @Override
    protected void tick() {
        // Another agent may have changed a class since the start.
        if (patcher != null) {
            patcher.check();
        }
    }

    @Override
    protected void describe(List<String> lines) throws ReflectiveOperationException {
        caches().describe(lines);
    }
}
