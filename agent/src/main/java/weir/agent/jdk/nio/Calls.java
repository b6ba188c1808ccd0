package weir.agent.jdk.nio;

import java.io.FileDescriptor;
import java.io.IOException;
import java.nio.ByteBuffer;
import weir.agent.jdk.nio.Jdk.IOUtil;
import weir.agent.jdk.nio.Jdk.NativeDispatcher;

/**
 * What the patched channels call in place of IOUtil: each of its overloads in JDK 8 to 25, with the channel as the last argument.
 *
 * <p>The JVM links only the overloads that its own channels use. Direct I/O is left alone, because it needs aligned buffers.
 */
final class Calls {
    private Calls() {}

    static int read(FileDescriptor fd, ByteBuffer buffer, long position, NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, true, buffer, position);
        return transfer == null ? IOUtil.read(fd, buffer, position, nd) : transfer.run(position, nd);
    }

    static int read(FileDescriptor fd, ByteBuffer buffer, long position, boolean async,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, true, buffer, position);
        return transfer == null ? IOUtil.read(fd, buffer, position, async, nd) : transfer.run(position, nd);
    }

    static int read(FileDescriptor fd, ByteBuffer buffer, long position, boolean direct, int alignment,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.unless(direct, Window.of(channel, fd, true, buffer, position));
        return transfer == null ? IOUtil.read(fd, buffer, position, direct, alignment, nd) : transfer.run(position, nd);
    }

    static long read(FileDescriptor fd, ByteBuffer[] buffers, NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, true, buffers, 0, buffers.length);
        return transfer == null ? IOUtil.read(fd, buffers, nd) : transfer.run(-1, nd);
    }

    static long read(FileDescriptor fd, ByteBuffer[] buffers, boolean async, NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, true, buffers, 0, buffers.length);
        return transfer == null ? IOUtil.read(fd, buffers, async, nd) : transfer.run(-1, nd);
    }

    static long read(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, true, buffers, offset, length);
        return transfer == null ? IOUtil.read(fd, buffers, offset, length, nd) : transfer.run(-1, nd);
    }

    static long read(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length, boolean direct, int alignment,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.unless(direct, Window.of(channel, fd, true, buffers, offset, length));
        return transfer == null ? IOUtil.read(fd, buffers, offset, length, direct, alignment, nd) : transfer.run(-1, nd);
    }

    static int write(FileDescriptor fd, ByteBuffer buffer, long position, NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, false, buffer, position);
        return transfer == null ? IOUtil.write(fd, buffer, position, nd) : transfer.run(position, nd);
    }

    static int write(FileDescriptor fd, ByteBuffer buffer, long position, boolean async,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, false, buffer, position);
        return transfer == null ? IOUtil.write(fd, buffer, position, async, nd) : transfer.run(position, nd);
    }

    static int write(FileDescriptor fd, ByteBuffer buffer, long position, boolean direct, int alignment,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.unless(direct, Window.of(channel, fd, false, buffer, position));
        return transfer == null ? IOUtil.write(fd, buffer, position, direct, alignment, nd) : transfer.run(position, nd);
    }

    static long write(FileDescriptor fd, ByteBuffer[] buffers, NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, false, buffers, 0, buffers.length);
        return transfer == null ? IOUtil.write(fd, buffers, nd) : transfer.run(-1, nd);
    }

    static long write(FileDescriptor fd, ByteBuffer[] buffers, boolean async, NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, false, buffers, 0, buffers.length);
        return transfer == null ? IOUtil.write(fd, buffers, async, nd) : transfer.run(-1, nd);
    }

    static long write(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.of(channel, fd, false, buffers, offset, length);
        return transfer == null ? IOUtil.write(fd, buffers, offset, length, nd) : transfer.run(-1, nd);
    }

    static long write(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length, boolean direct, int alignment,
            NativeDispatcher nd, Object channel) throws IOException {
        Transfer transfer = Window.unless(direct, Window.of(channel, fd, false, buffers, offset, length));
        return transfer == null ? IOUtil.write(fd, buffers, offset, length, direct, alignment, nd) : transfer.run(-1, nd);
    }
}
