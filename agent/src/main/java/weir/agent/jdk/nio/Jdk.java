package weir.agent.jdk.nio;

import java.io.FileDescriptor;
import java.io.IOException;
import java.nio.ByteBuffer;

/**
 * Declares the members of sun.nio.ch that this package uses, for the compiler only.
 *
 * <p>the window's Injection defines the other classes inside sun.nio.ch, and links them to the real members. They can therefore use
 * only java.base and each other, and have no nested classes.
 */
interface Jdk {
    /** Makes the system calls. */
    abstract class NativeDispatcher {}

    /** Makes the system calls of a file. */
    abstract class FileDispatcher extends NativeDispatcher {
        abstract long size(FileDescriptor fd) throws IOException;

        /** An offset of -1 only returns the position. */
        abstract long seek(FileDescriptor fd, long offset) throws IOException;
    }

    /** A thread's ring of unused temporary buffers, which is nested in Util. */
    abstract class BufferCache {
        abstract boolean isEmpty();

        abstract ByteBuffer removeFirst();
    }

    /** The attachment of a slice is the buffer that owns its memory. */
    interface DirectBuffer {
        Object attachment();
    }

    /** Asks how many bytes a socket or a pipe has received. */
    abstract class Net {
        static native int available(FileDescriptor fd) throws IOException;
    }

    /** Lends temporary buffers. */
    abstract class Util {
        static native ByteBuffer getTemporaryDirectBuffer(int size);

        static native void releaseTemporaryDirectBuffer(ByteBuffer buffer);
    }

    /** Makes one system call, with a temporary buffer for the whole rest of each heap buffer. */
    abstract class IOUtil {
        static native int read(FileDescriptor fd, ByteBuffer buffer, long position, NativeDispatcher nd) throws IOException;

        static native int read(FileDescriptor fd, ByteBuffer buffer, long position, boolean async, NativeDispatcher nd) throws IOException;

        static native int read(FileDescriptor fd, ByteBuffer buffer, long position, boolean direct, int alignment,
            NativeDispatcher nd) throws IOException;

        static native long read(FileDescriptor fd, ByteBuffer[] buffers, NativeDispatcher nd) throws IOException;

        static native long read(FileDescriptor fd, ByteBuffer[] buffers, boolean async, NativeDispatcher nd) throws IOException;

        static native long read(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length, NativeDispatcher nd) throws IOException;

        static native long read(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length, boolean direct, int alignment,
            NativeDispatcher nd) throws IOException;

        static native int write(FileDescriptor fd, ByteBuffer buffer, long position, NativeDispatcher nd) throws IOException;

        static native int write(FileDescriptor fd, ByteBuffer buffer, long position, boolean async, NativeDispatcher nd) throws IOException;

        static native int write(FileDescriptor fd, ByteBuffer buffer, long position, boolean direct, int alignment,
            NativeDispatcher nd) throws IOException;

        static native long write(FileDescriptor fd, ByteBuffer[] buffers, NativeDispatcher nd) throws IOException;

        static native long write(FileDescriptor fd, ByteBuffer[] buffers, boolean async, NativeDispatcher nd) throws IOException;

        static native long write(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length, NativeDispatcher nd) throws IOException;

        static native long write(FileDescriptor fd, ByteBuffer[] buffers, int offset, int length, boolean direct, int alignment,
            NativeDispatcher nd) throws IOException;
    }
}
