package weir.agent.jdk.nio;

import java.io.BufferedReader;
import java.io.FileDescriptor;
import java.io.FileReader;
import java.io.IOException;
import java.lang.reflect.Field;
import java.nio.channels.FileChannel;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import weir.agent.jdk.nio.Jdk.IOUtil;

/** Recognizes the files whose writes must stay one system call. */
final class OpenFlags {
    /** A field of FileDescriptor, or of FileChannelImpl on Java 8. */
    static Field append;
    /** O_SYNC includes this bit. */
    private static final int O_DSYNC = 010000;
    private static final Map<FileDescriptor, Boolean> SYNCS = Collections.synchronizedMap(new WeakHashMap<>());

    private OpenFlags() {}

    /** Other processes may append to the same file between two windows. */
    static boolean appends(Object channel, FileDescriptor fd) {
        try {
            return channel instanceof FileChannel && append.getBoolean(append.getDeclaringClass() == FileDescriptor.class ? fd : channel);
        } catch (IllegalAccessException e) {
            return true;
        }
    }

    /** Each window would wait for the disk. Most JDKs do not record this flag, so the kernel is asked once for each open file. */
    static boolean syncs(FileDescriptor fd) {
        Boolean syncs = SYNCS.get(fd);
        if (syncs == null) {
            syncs = (read(fd) & O_DSYNC) != 0;
            SYNCS.put(fd, syncs);
        }
        return syncs;
    }

    private static long read(FileDescriptor fd) {
        try (BufferedReader info = new BufferedReader(new FileReader("/proc/self/fdinfo/" + IOUtil.fdVal(fd)), 256)) {
            for (String line; (line = info.readLine()) != null;) {
                if (line.startsWith("flags:")) {
                    return Long.parseLong(line.substring("flags:".length()).trim(), 8);
                }
            }
        } catch (IOException | RuntimeException e) {
            // A synchronous write through the window is slower, but still correct.
        }
        return 0;
    }
}
