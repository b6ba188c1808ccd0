package weirtest;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.locks.LockSupport;
import java.util.zip.Deflater;

/** Stores segments in the directory `rsm.config.root`, and has the fault that the file `rsm.config.faults` names. */
public final class FaultyStorage extends OneFileStorage {
    private final List<Object> leaked = new CopyOnWriteArrayList<>();
    private Path root;
    private Path faults;
    private String password;

    @Override
    public void configure(Map<String, ?> configs) {
        root = Path.of((String) configs.get("root"));
        faults = Path.of((String) configs.get("faults"));
        password = (String) configs.get("password");
        if (!(configs.get("broker.id") instanceof Integer) || password == null) {
            throw new IllegalArgumentException("needs broker.id and password, but got " + configs.keySet());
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
                case "throw" -> {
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
        return misbehave().equals("short") ? OutputStream.nullOutputStream() : Files.newOutputStream(file, StandardOpenOption.APPEND);
    }

    @Override
    InputStream open(String name, long position) throws IOException {
        if (misbehave().equals("short")) {
            return InputStream.nullInputStream();
        }
        return Channels.newInputStream(FileChannel.open(root.resolve(name)).position(position));
    }

    @Override
    void delete(String name) throws IOException {
        if (!Files.readString(faults).isEmpty()) {
            throw new IOException("deletions fail during a fault");
        }
        Files.deleteIfExists(root.resolve(name));
    }

    @Override
    public void close() {}
}
