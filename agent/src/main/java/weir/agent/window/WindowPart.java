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
import weir.agent.core.Text;

/** Turns the I/O window on and off. */
public final class WindowPart extends Part {
    /** The classes to patch, with the number of distinct calls in each. DatagramChannelImpl is absent: a datagram must not be split. */
    static final Map<String, Integer> HOOKS_BY_CLASS = new HashMap<>();
    /** Raise this after reading that release's Bits, IOUtil, Util and channels: a wrong assumption about them can corrupt memory. */
    private static final int NEWEST_RELEASE = 25;
    /** The default window shrinks until the JVM's limit of direct memory holds so many. */
    private static final int MIN_WINDOWS_IN_LIMIT = 128;
    /** Tells the doctor that the agent is loaded, and the size of its window. */
    private static final String PROPERTY = "weir.agent.window.bytes";

    static {
        HOOKS_BY_CLASS.put("java/nio/Bits", 1);
        HOOKS_BY_CLASS.put(Injection.JDK + "Util", 3);
        HOOKS_BY_CLASS.put(Injection.JDK + "IOUtil", 2);
        HOOKS_BY_CLASS.put(Injection.JDK + "FileChannelImpl", 4);
        HOOKS_BY_CLASS.put(Injection.JDK + "SocketChannelImpl", 4);
        HOOKS_BY_CLASS.put(Injection.JDK + "UnixAsynchronousSocketChannelImpl", 4);
        HOOKS_BY_CLASS.put(Injection.JDK + "SourceChannelImpl", 2);
        HOOKS_BY_CLASS.put(Injection.JDK + "SinkChannelImpl", 2);
        HOOKS_BY_CLASS.put(Injection.JDK + "SimpleAsynchronousFileChannelImpl$2", 1);
        HOOKS_BY_CLASS.put(Injection.JDK + "SimpleAsynchronousFileChannelImpl$3", 1);
    }

    private final Instrumentation jvm;
    private Patcher patcher;
    private Field size;
    private DirectMemory memory;
    private Reclaimer reclaimer;
    private volatile long freedBeforeAttachBytes;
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
        Internals.open(jvm, "java.io", "java.lang", "java.nio", "jdk.internal.misc", "sun.nio.ch");
        if (patcher == null) {
            memory = new DirectMemory();
            reclaimer = new Reclaimer();
            size = Injection.inject(this::onShortage);
            patcher = newPatcher();
        }
        // The patches do nothing until all of them are in place and the size is set.
        if (sizeBytes == 0) {
            patcher.install();
        }
        sizeBytes = chooseSizeBytes(options);
        size.setInt(null, sizeBytes);
        System.setProperty(PROPERTY, Integer.toString(sizeBytes));
        freedBeforeAttachBytes = reclaimer.freedBytes();
        freeIdleCaches();
        return sizeBytes + " bytes";
    }

    private int chooseSizeBytes(Options options) throws ReflectiveOperationException {
        // The JDK would allocate and free a window above jdk.nio.maxCachedBufferSize for every call.
        long cacheableBytes = Internals.field(Injection.jdkClass("Util"), "MAX_CACHED_BUFFER_SIZE").getLong(null);
        long bytes = Math.min(options.windowBytes(), cacheableBytes);
        if (!options.setsWindow()) {
            bytes = Math.min(bytes, Long.highestOneBit(memory.limitBytes / MIN_WINDOWS_IN_LIMIT));
        }
        return (int) Math.max(Options.MIN_WINDOW_BYTES, bytes);
    }

    private void freeIdleCaches() {
        try {
            reclaimer.freeIdle();
        } catch (ReflectiveOperationException | RuntimeException | OutOfMemoryError e) {
            // A full heap must keep the window neither from starting nor from stopping.
            System.err.println("weir-agent: window: idle threads keep their buffers: " + Text.reason(e));
        }
    }

    private void onShortage(long wantedBytes) {
        try {
            reclaimer.freeFor(wantedBytes, memory);
        } catch (Throwable e) {
            // The caller gets the JDK's own error.
        }
    }

    private Patcher newPatcher() throws ClassNotFoundException {
        Set<String> calls = new HashSet<>();
        for (Method method : Injection.jdkClass("WeirCalls").getDeclaredMethods()) {
            calls.add(method.getName() + Type.getMethodDescriptor(method));
        }
        List<String> names = new ArrayList<>();
        for (String name : HOOKS_BY_CLASS.keySet()) {
            // Loading each class now shows at once whether all of them are recognized.
            names.add(Type.getInternalName(Class.forName(name.replace('/', '.'), false, null)));
        }
        return new Patcher(jvm, names, (loader, next) -> new ChannelPatch(next, calls));
    }

    @Override
    protected void stop() throws Exception {
        System.setProperty(PROPERTY, "0");
        if (sizeBytes > 0) {
            sizeBytes = 0;
            size.setInt(null, 0);
            // Without the patches, nothing would free the threads' windows for an allocation that needs their memory.
            freeIdleCaches();
        }
        if (patcher != null) {
            patcher.remove();
        }
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        if (sizeBytes > 0) {
            // Another agent may have changed a class since the start.
            patcher.check();
            reclaimer.freeRetired();
        }
    }

    @Override
    protected void describe(List<String> lines) throws ReflectiveOperationException {
        if (sizeBytes > 0) {
            lines.add("  freed bytes=" + (reclaimer.freedBytes() - freedBeforeAttachBytes));
            lines.add("  direct bytes=" + memory.usedBytes() + " limit=" + memory.limitBytes);
        }
        caches().describe(lines);
    }
}
