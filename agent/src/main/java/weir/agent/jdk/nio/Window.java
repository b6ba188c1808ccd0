package weir.agent.jdk.nio;

import java.io.FileDescriptor;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousSocketChannel;
import java.nio.channels.SelectableChannel;

/** Decides which calls go through the window. Any other call takes the JDK's own path, and gets the JDK's own exceptions. */
final class Window {
    /** 0 while the window is off. The other fields of this package are set before it. */
    static volatile int sizeBytes;
    /** IOV_MAX: the JDK ignores any further buffers of a call. */
    static int maxBuffers;
    /** Whether this JDK has Net.available, which Java 8 and 11 lack. */
    static boolean knowsAvailable;
    /** The same for FileDispatcher.seek, which early updates of Java 8 lack. */
    static boolean knowsPosition;

    private Window() {}

    /** Limits one transfer of a socket's stream, whose callers handle short transfers. */
    static int clamp(int length) {
        int window = sizeBytes;
        return window == 0 ? length : Math.min(length, window);
    }

    /** Returns null to leave the call alone. */
    static Transfer of(Object channel, FileDescriptor fd, boolean isRead, ByteBuffer buffer, long position) {
        int window = sizeBytes;
        if (window == 0 || buffer == null || buffer.remaining() <= window || position > Long.MAX_VALUE - buffer.remaining()) {
            return null;
        }
        return buffer.isDirect() ? null : of(channel, fd, isRead, new ByteBuffer[] {buffer}, 0, 1);
    }

    /** Returns null to leave the call alone. */
    static Transfer of(Object channel, FileDescriptor fd, boolean isRead, ByteBuffer[] buffers, int offset, int length) {
        int window = sizeBytes;
        long heapBytes = 0;
        boolean hasDirect = false;
        int count = 0;
        for (int i = offset; i < offset + length && count < maxBuffers; i++) {
            ByteBuffer buffer = buffers[i];
            if (window == 0 || buffer == null || isRead && buffer.isReadOnly()) {
                return null;
            } else if (buffer.hasRemaining()) {
                count++;
                hasDirect |= buffer.isDirect();
                heapBytes += buffer.isDirect() ? 0 : buffer.remaining();
            }
        }
        // Several small heap buffers share one temporary buffer. With one each, they would keep evicting each other from the cache.
        boolean gains = heapBytes > window || count > 1 && !hasDirect;
        // The JDK checks that the memory of an asynchronous call is not confined to a thread.
        if (!gains || hasDirect && channel instanceof AsynchronousSocketChannel) {
            return null;
        } else if (!isRead && heapBytes > window && isFile(channel) && (OpenFlags.appends(channel, fd) || OpenFlags.syncs(fd))) {
            return null;
        }
        return new Transfer(channel, fd, isRead, buffers, offset, count, (int) Math.min(heapBytes, window));
    }

    static boolean isFile(Object channel) {
        return !(channel instanceof SelectableChannel || channel instanceof AsynchronousSocketChannel);
    }
}
