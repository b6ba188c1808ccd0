package weir.agent.jdk.nio;

import java.io.FileDescriptor;
import java.lang.reflect.Field;
import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousSocketChannel;
import java.nio.channels.FileChannel;
import java.nio.channels.SelectableChannel;
import java.util.regex.Pattern;

/**
 * Decides which calls go through the window. Any other call takes the JDK's own path, and gets the JDK's own exceptions.
 *
 * <p>The kernel keeps one write to a file in one piece. Another channel or process could write between two windows, and each window of a
 * synchronous write would wait for the disk. So the only writes to files that are split are Kafka's appends to its own log.
 */
final class Window {
    /** 0 while the window is off. The other fields of this package are set before it. */
    static volatile int sizeBytes;
    /** IOV_MAX: the JDK ignores any further buffers of a call. */
    static int maxBuffers;
    /** Whether this JDK has Net.available, which Java 8 and 11 lack. */
    static boolean knowsAvailable;
    /** The same for FileDispatcher.seek, which early updates of Java 8 lack. */
    static boolean knowsPosition;
    /** FileChannelImpl.path. */
    static Field path;
    /** A segment, a producer snapshot or a metadata snapshot, also under its temporary name. Each has one writer. */
    private static final Pattern LOG_FILE = Pattern.compile("(?s)(.*/)?[0-9]{20}(\\.log|\\.snapshot|-[0-9]{10}\\.checkpoint)[^/]*");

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
        return buffer.isDirect() ? null : unless(!isRead && position != -1, of(channel, fd, isRead, new ByteBuffer[] {buffer}, 0, 1));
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
        if (!gains) {
            return null;
        }
        // The JDK checks that the memory of an asynchronous call is not confined to a thread.
        boolean staysWhole = hasDirect && channel instanceof AsynchronousSocketChannel
            || !isRead && heapBytes > window && isFile(channel) && !isKafkaAppend(channel);
        return unless(staysWhole, new Transfer(channel, fd, isRead, buffers, offset, count, (int) Math.min(heapBytes, window)));
    }

    /** A call that stays whole needs a whole temporary buffer. Its thread keeps that for the next such call, as without the agent. */
    static Transfer unless(boolean staysWhole, Transfer transfer) {
        if (staysWhole && transfer != null) {
            Cache.stopTrimming();
        }
        return staysWhole ? null : transfer;
    }

    /** Other programs name their files as Kafka does, so the caller counts too. */
    private static boolean isKafkaAppend(Object channel) {
        try {
            Object name = channel instanceof FileChannel ? path.get(channel) : null;
            if (name != null && LOG_FILE.matcher((String) name).matches()) {
                for (StackTraceElement frame : new Throwable().getStackTrace()) {
                    if (!frame.getClassName().startsWith("sun.nio.") && !frame.getClassName().startsWith("java.nio.")) {
                        return frame.getClassName().startsWith("org.apache.kafka.");
                    }
                }
            }
            return false;
        } catch (IllegalAccessException e) {
            return false;
        }
    }

    static boolean isFile(Object channel) {
        return !(channel instanceof SelectableChannel || channel instanceof AsynchronousSocketChannel);
    }
}
