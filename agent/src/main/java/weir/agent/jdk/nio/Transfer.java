package weir.agent.jdk.nio;

import java.io.FileDescriptor;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.Channel;
import weir.agent.jdk.nio.Jdk.FileDispatcher;
import weir.agent.jdk.nio.Jdk.IOUtil;
import weir.agent.jdk.nio.Jdk.NativeDispatcher;
import weir.agent.jdk.nio.Jdk.Net;
import weir.agent.jdk.nio.Jdk.Util;

/** One read or write of a channel, as a series of system calls. It runs within the channel's locks and interrupt handling. */
final class Transfer {
    private final Object channel;
    private final FileDescriptor fd;
    private final boolean isRead;
    private final int windowBytes;
    /** The caller's buffers that have bytes remaining. Only their positions change. */
    private final ByteBuffer[] buffers;
    /** A duplicate of each, because a gather may name one buffer twice. */
    private final ByteBuffer[] views;
    /** The first view that has bytes remaining. */
    private int next;

    Transfer(Object channel, FileDescriptor fd, boolean isRead, ByteBuffer[] all, int offset, int count, int windowBytes) {
        this.channel = channel;
        this.fd = fd;
        this.isRead = isRead;
        this.windowBytes = windowBytes;
        buffers = new ByteBuffer[count];
        views = new ByteBuffer[count];
        for (int from = offset, to = 0; to < count; from++) {
            if (all[from].hasRemaining()) {
                buffers[to] = all[from];
                views[to++] = all[from].duplicate();
            }
        }
    }

    /** Returns the number of bytes, or the negative IOStatus of the first system call. A position of -1 is the channel's own. */
    int run(long position, NativeDispatcher nd) throws IOException {
        int firstBytes = firstBytes(nd);
        ByteBuffer window = Util.getTemporaryDirectBuffer(windowBytes);
        int done = 0;
        try {
            for (long end = 1; done < end;) {
                ByteBuffer piece = views[next].isDirect() ? views[next].duplicate()
                    : prepare(window, done == 0 ? firstBytes : windowBytes);
                int wanted = piece.remaining();
                if (wanted > Integer.MAX_VALUE - done) {
                    return done;
                }
                long at = position == -1 ? -1 : position + done;
                int count = isRead ? IOUtil.read(fd, piece, at, nd) : IOUtil.write(fd, piece, at, nd);
                if (count <= 0) {
                    return done > 0 ? done : count;
                }
                advance(count, isRead && piece == window ? window : null);
                boolean isFirst = done == 0;
                done += count;
                if (count < wanted || next == views.length || isAborted()) {
                    return done;
                } else if (isFirst) {
                    end = done + furtherBytes(position, nd);
                }
            }
            return done;
        } catch (IOException e) {
            // Like the kernel, report the bytes that were transferred. The caller's next call fails.
            if (done > 0) {
                return done;
            }
            throw e;
        } finally {
            Util.releaseTemporaryDirectBuffer(window);
        }
    }

    /** Aligns the later windows of a write with the file, so that the page cache can allocate each in one piece. */
    private int firstBytes(NativeDispatcher nd) {
        if (isRead || views[0].remaining() <= windowBytes || !Window.isFile(channel)) {
            return windowBytes;
        }
        try {
            long start = Window.knowsPosition ? ((FileDispatcher) nd).seek(fd, -1) : 0;
            return windowBytes - (int) (Math.max(start, 0) % windowBytes);
        } catch (IOException e) {
            // A named pipe has no position.
            return windowBytes;
        }
    }

    /** How many bytes can follow a full first window. */
    private long furtherBytes(long position, NativeDispatcher nd) throws IOException {
        if (!isRead || position != -1) {
            return Integer.MAX_VALUE;
        } else if (Window.isFile(channel)) {
            // A named pipe or a terminal has no size, and could block.
            return ((FileDispatcher) nd).size(fd) > 0 ? Integer.MAX_VALUE : 0;
        }
        // A read of an empty socket could block. It could also consume a reset, which the caller would take for the end of the stream.
        return Window.knowsAvailable ? Net.available(fd) : 0;
    }

    /** Closing a file waits for the whole call, as it does without a window. */
    private boolean isAborted() {
        return !Window.isFile(channel) && !((Channel) channel).isOpen();
    }

    /** Sizes the window for the heap buffers that come next, and for a write copies their bytes into it. */
    private ByteBuffer prepare(ByteBuffer window, int maxBytes) {
        window.clear();
        int size = 0;
        for (int i = next; i < views.length && size < maxBytes && !views[i].isDirect(); i++) {
            ByteBuffer view = views[i];
            int length = Math.min(view.remaining(), maxBytes - size);
            if (!isRead) {
                int start = view.position();
                int limit = view.limit();
                view.limit(start + length);
                window.put(view);
                view.limit(limit).position(start);
            }
            size += length;
        }
        window.position(0).limit(size);
        return window;
    }

    /** Moves the positions, and copies the bytes from {@code received} unless that is null. */
    private void advance(int count, ByteBuffer received) {
        for (int moved = 0; moved < count;) {
            ByteBuffer view = views[next];
            int length = Math.min(view.remaining(), count - moved);
            if (received == null) {
                view.position(view.position() + length);
            } else {
                received.limit(moved + length).position(moved);
                view.put(received);
            }
            buffers[next].position(view.position());
            moved += length;
            if (!view.hasRemaining()) {
                next++;
            }
        }
    }
}
