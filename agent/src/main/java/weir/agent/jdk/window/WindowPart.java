package weir.agent.jdk.window;

import java.lang.instrument.Instrumentation;
import java.lang.reflect.Field;
import java.util.List;
import weir.agent.core.Internals;
import weir.agent.core.Options;
import weir.agent.core.Part;
import weir.agent.core.Text;
import weir.agent.hook.Boundary;
import weir.agent.hook.Feature;
import weir.agent.hook.Hook;
import weir.agent.patch.Patcher;

/** Turns the I/O window on and off. */
public final class WindowPart extends Part {
    /** Raise this after reading that release's Bits, IOUtil, Util and channels: a wrong assumption about them can corrupt memory. */
    private static final int NEWEST_RELEASE = 25;
    /** The default window shrinks until the JVM's limit of direct memory holds so many. */
    private static final int MIN_WINDOWS_IN_LIMIT = 128;
    /** Tells the doctor that the agent is loaded, and the size of its window. */
    private static final String PROPERTY = "weir.agent.window.bytes";
    private static final Boundary BOUNDARY = Boundary.of(Feature.WINDOW);

    private final Instrumentation jvm;
    private final Patcher patcher;
    private Field size;
    private DirectMemory memory;
    private Reclaimer reclaimer;
    private volatile long freedBeforeAttachBytes;
    private volatile int sizeBytes;

    public WindowPart(Instrumentation jvm) {
        super("window");
        this.jvm = jvm;
        patcher = new Patcher(jvm, Feature.WINDOW);
    }

    public int sizeBytes() {
        return sizeBytes;
    }

    public ThreadCaches caches() throws ReflectiveOperationException {
        Internals.open(jvm, "java.lang", "sun.nio.ch");
        return new ThreadCaches();
    }

    @Override
    protected boolean isWanted(Options options) {
        return options.windowBytes() > 0;
    }

    @Override
    protected void start(Options options) throws Exception {
        String system = System.getProperty("os.name");
        if (Internals.release() > NEWEST_RELEASE || !system.equals("Linux")) {
            throw new UnsupportedOperationException(
                "unrecognized Java " + Internals.release() + " on " + system + " (supported: 8 to " + NEWEST_RELEASE + " on Linux)");
        }
        Internals.open(jvm, "java.lang", "java.nio", "jdk.internal.misc", "sun.nio.ch");
        if (size == null) {
            memory = new DirectMemory();
            reclaimer = new Reclaimer();
            size = Injection.inject(bytes -> Boundary.call(Hook.DIRECT_SHORTAGE, null, bytes, null, null), BOUNDARY::fail);
        }
        // The patches do nothing until all of them are in place and the size is set.
        patcher.installInJdk();
        BOUNDARY.open((hook, value, wantedBytes, self, argument) -> {
            reclaimer.freeFor(wantedBytes, memory);
            return value;
        });
        sizeBytes = chooseSizeBytes(options);
        size.setInt(null, sizeBytes);
        System.setProperty(PROPERTY, Integer.toString(sizeBytes));
        freedBeforeAttachBytes = reclaimer.freedBytes();
        freeIdleCaches();
    }

    @Override
    protected String state() {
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

    @Override
    protected void stop() throws Exception {
        System.setProperty(PROPERTY, "0");
        if (sizeBytes > 0) {
            sizeBytes = 0;
            size.setInt(null, 0);
            // Without the patches, nothing would free the threads' windows for an allocation that needs their memory.
            freeIdleCaches();
        }
        patcher.remove();
    }

    @Override
    protected void check() throws Exception {
        patcher.check();
    }

    @Override
    protected void tick() throws ReflectiveOperationException {
        reclaimer.freeRetired();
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
