package weir.jni;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;

/** The native library. It names no class of Kafka, so one copy serves all class loaders. native/src/wire.rs has the encoding. */
public final class Native {
    private static final String FILE = "libweir_java.so";
    private static final String DIRECTORY_ADVICE = "-Dweir.tmpdir must name a writable directory that allows execution";
    private static final String MUSL_ADVICE = "this JVM uses musl, as on Alpine; use an image with glibc";

    private static boolean isLoaded;

    private Native() {
    }

    /** Loads the library from a private temporary file. */
    public static synchronized void load() throws IOException {
        if (isLoaded) {
            return;
        }
        String platform = System.getProperty("os.name") + "-" + System.getProperty("os.arch");
        try (InputStream in = Native.class.getResourceAsStream(platform + "/" + FILE)) {
            if (in == null) {
                throw new FileNotFoundException("the jar has no native library for " + platform);
            }
            Path parent = Path.of(System.getProperty("weir.tmpdir", System.getProperty("java.io.tmpdir")));
            Path directory = createDirectory(parent);
            Path file = directory.resolve(FILE);
            try {
                Files.copy(in, file, StandardCopyOption.REPLACE_EXISTING);
                System.load(file.toString());
            } catch (UnsatisfiedLinkError e) {
                throw new IOException(e.getMessage() + "; " + (usesMusl() ? MUSL_ADVICE : DIRECTORY_ADVICE), e);
            } catch (IllegalCallerException e) {
                throw new IOException(e.getMessage() + "; add --enable-native-access=ALL-UNNAMED", e);
            } finally {
                Files.deleteIfExists(file);
                Files.delete(directory);
            }
        }
        isLoaded = true;
    }

    private static Path createDirectory(Path parent) throws IOException {
        try {
            return Files.createTempDirectory(parent, "weir").toAbsolutePath();
        } catch (IOException e) {
            throw new IOException("cannot write to " + parent + " (" + e + "); " + DIRECTORY_ADVICE, e);
        }
    }

    private static boolean usesMusl() {
        try {
            return Files.readString(Path.of("/proc/self/maps"), StandardCharsets.ISO_8859_1).contains("/ld-musl-");
        } catch (IOException e) {
            return false;
        }
    }

    /** Runs the operation that {@code request} names, and returns its response. */
    public static native byte[] call(long consumer, byte[] request);

    /** Waits for records or an event. The response is in {@code buffer}, or in a new array if it does not fit. */
    public static native byte[] poll(long consumer, byte[] buffer, int maxRecords, int maxBytes, long timeoutNs);

    /** Releases the current round of the last poll, and returns its next one as {@link #poll} returns the first. */
    public static native byte[] nextRound(long consumer, byte[] buffer, int maxBytes);

    /** Sets the memory limit of later consumers, and returns whether it is valid. */
    static native boolean limitMemory(byte[] size);

    /** One attribute of {@link MemoryMXBean}, by its position there. */
    static native long memory(int index);

    /** Releases the first {@code delivered} records of the last poll, and gives back the others. It needs no room in the heap. */
    public static native void settle(long consumer, int delivered);
}
