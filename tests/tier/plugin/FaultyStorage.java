package weirtest;

import java.io.File;
import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.lang.ref.Reference;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.zip.Deflater;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * Stores segments in the directory `rsm.config.root`, and has the fault that the file `rsm.config.faults` names. It refuses
 * positions that Kafka would not ask for, and empties the directory `rsm.config.cache` when it starts. For each stream of a log
 * that is closed, the file `rsm.config.trace` gets a line: the bytes read or -1 if it was reset, and the streams that were
 * open when it began.
 */
public final class FaultyStorage extends OneFileStorage {
    /** One chunk of the smallest cache needs fewer bytes, so only a stream that was kept for another read gets this far. */
    private static final int RESET_AFTER_BYTES = 600 << 10;

    private final List<Object> leaked = new CopyOnWriteArrayList<>();
    private final AtomicInteger openStreams = new AtomicInteger();
    private String trace;
    private Path root;
    private Path faults;
    private String password;

    @Override
    public void configure(Map<String, ?> configs) {
        root = Path.of((String) configs.get("root"));
        faults = Path.of((String) configs.get("faults"));
        password = (String) configs.get("password");
        trace = (String) configs.get("trace");
        if (!(configs.get("broker.id") instanceof Integer) || password == null) {
            throw new IllegalArgumentException("needs broker.id and password, but got " + configs.keySet());
        }
        if (configs.get("cache") instanceof String cache) {
            for (File file : new File(cache).listFiles()) {
                file.delete();
            }
        }
    }

    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata segment, int start) throws RemoteStorageException {
        if (start > 0) {
            try (InputStream index = fetchIndex(segment, IndexType.OFFSET)) {
                ByteBuffer entries = ByteBuffer.wrap(index.readAllBytes());
                do {
                    if (!entries.hasRemaining()) {
                        throw new IOException("position " + start + " is not in the offset index");
                    }
                } while ((int) entries.getLong() != start);
            } catch (IOException error) {
                throw new RemoteStorageException(error);
            }
        }
        InputStream in = super.fetchLogSegment(segment, start);
        return trace == null ? in : new Traced(in);
    }

    /** Like a stream that holds a lock, it works only on the thread that opened it. */
    private final class Traced extends FilterInputStream {
        private final Thread owner = Thread.currentThread();
        private final int openAtOnce = openStreams.incrementAndGet();
        private long total;

        Traced(InputStream in) {
            super(in);
        }

        private void checkThread() throws IOException {
            if (Thread.currentThread() != owner) {
                throw new IOException("the stream was passed to another thread");
            }
        }

        @Override
        public int read(byte[] bytes, int offset, int length) throws IOException {
            checkThread();
            if (total >= RESET_AFTER_BYTES && Files.readString(faults).equals("reset")) {
                total = -1;
                throw new IOException("Connection reset");
            }
            // As with a real store, readers are faster than downloads.
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(20));
            int count = super.read(bytes, offset, length);
            total += Math.max(count, 0);
            return count;
        }

        @Override
        public void close() throws IOException {
            checkThread();
            super.close();
            openStreams.decrementAndGet();
            Files.writeString(Path.of(trace), total + " " + openAtOnce + "\n", StandardOpenOption.APPEND);
        }
    }

    /** Returns the fault, if it does. */
    private String misbehave() throws IOException {
        if (Thread.currentThread().getContextClassLoader() != getClass().getClassLoader()) {
            throw new IllegalStateException("the context class loader is not the plug-in's");
        }
        String fault = Files.readString(faults);
        while (true) {
            switch (fault) {
                case "hang" -> LockSupport.park();
                case "crash" -> Runtime.getRuntime().halt(42);
                case "leak heap" -> leaked.add(new byte[1 << 20]);
                case "leak direct" -> leaked.add(ByteBuffer.allocateDirect(1 << 20));
                case "leak native" -> {
                    leaked.add(new Deflater());
                    LockSupport.parkNanos(leaked.size() < 5000 ? 0 : Long.MAX_VALUE);
                }
                case "throw", "throw until a deletion" -> {
                    System.out.println("logging in with " + password);
                    throw new IOException("the password " + password + " was refused");
                }
                default -> {
                    return fault;
                }
            }
        }
    }

    @Override
    OutputStream create(String name) throws IOException {
        Files.createDirectories(root.resolve(name).getParent());
        Path file = Files.createFile(root.resolve(name));
        String fault = misbehave();
        if (fault.startsWith("slow copies")) {
            LockSupport.parkNanos(TimeUnit.SECONDS.toNanos(5));
        } else if (fault.equals("buffers")) {
            byte[] buffer = new byte[25 << 20];
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(500));
            Reference.reachabilityFence(buffer);
        }
        return fault.equals("short") ? OutputStream.nullOutputStream() : Files.newOutputStream(file, StandardOpenOption.APPEND);
    }

    @Override
    InputStream open(String name, long position) throws IOException {
        String fault = misbehave();
        while (fault.equals("slow copies and hung reads of t") && name.contains("/t-0/")) {
            LockSupport.park();
        }
        if (fault.equals("short")) {
            return InputStream.nullInputStream();
        } else if (fault.equals("unreadable")) {
            throw new IOException("reads are refused");
        }
        InputStream in = Channels.newInputStream(FileChannel.open(root.resolve(name)).position(position));
        return !fault.equals("slow") ? in : new FilterInputStream(in) {
            @Override
            public int read(byte[] bytes, int offset, int length) throws IOException {
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(100));
                return super.read(bytes, offset, Math.min(length, 64 << 10));
            }
        };
    }

    @Override
    void delete(String name) throws IOException {
        String fault = Files.readString(faults);
        if (fault.equals("throw until a deletion")) {
            Files.writeString(faults, "");
        }
        while (fault.equals("slow copies and hung deletions")) {
            LockSupport.park();
        }
        long baseOffset = Long.parseLong(Path.of(name).getFileName().toString().split("_")[0]);
        boolean isSpared = fault.equals("undeletable below 1000") && baseOffset >= 1000;
        if (!isSpared && !List.of("", "buffers", "unreadable").contains(fault)) {
            throw new IOException("deletions fail during a fault");
        }
        Files.deleteIfExists(root.resolve(name));
    }

    @Override
    public void close() {}
}
