package weir.agent.core;

import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Parses the agent's options, such as {@code window=1MiB,requests=off}. */
public final class Options {
    /** Two such windows hold the 128 KiB that java.net.Socket transfers at a time. */
    public static final int MIN_WINDOW_BYTES = 64 << 10;
    private static final Pattern SIZE = Pattern.compile("\\+?([0-9]{1,18})\\s*(?:b|([kmg]|t(?=ib))(?:ib)?)?", Pattern.CASE_INSENSITIVE);
    private boolean setsWindow;
    private int windowBytes = 1 << 20;
    private int requestBytes = 1 << 20;
    private long heapBytes;

    /** Throws an IllegalArgumentException that names the wrong option. */
    public Options(String text) {
        this(text, 0);
    }

    /** A running limit on the heap stays unless the text names it, because a broker may fail without it. */
    Options(String text, long runningHeapBytes) {
        heapBytes = runningHeapBytes;
        for (String option : text.isEmpty() ? new String[0] : text.split(",", -1)) {
            if (option.startsWith("window=")) {
                setsWindow = true;
                windowBytes = (int) size(option, MIN_WINDOW_BYTES, 64 << 20);
            } else if (option.startsWith("requests=")) {
                requestBytes = (int) size(option, 1 << 10, 1 << 30);
            } else if (option.startsWith("heap=")) {
                heapBytes = size(option, 1 << 20, 1L << 40);
            } else {
                throw new IllegalArgumentException("unknown option '" + Text.escape(option) + "': use window=SIZE,requests=SIZE,heap=SIZE");
            }
        }
    }

    /** False if {@link #windowBytes} is the default. */
    public boolean setsWindow() {
        return setsWindow;
    }

    /** The most bytes of heap buffers that one system call transfers, or 0 for no window. */
    public int windowBytes() {
        return windowBytes;
    }

    /** The size from which a request or a remote read is recorded, or 0 for no table. */
    public int requestBytes() {
        return requestBytes;
    }

    /** The limit on a broker's large requests and remote reads, or 0 for none. */
    public long heapBytes() {
        return heapBytes;
    }

    /** The bytes of a size such as 32MiB, in the forms that weir's native consumer accepts, or -1. */
    public static long parseSize(String text) {
        Matcher size = SIZE.matcher(text);
        if (!size.matches()) {
            return -1;
        }
        int shift = size.group(2) == null ? 0 : 10 * (1 + "kmgt".indexOf(size.group(2).toLowerCase(Locale.ROOT)));
        long number = Long.parseLong(size.group(1));
        return number <= Long.MAX_VALUE >> shift ? number << shift : -1;
    }

    private static long size(String option, long minBytes, long maxBytes) {
        String value = option.substring(option.indexOf('=') + 1);
        if (value.equals("off")) {
            return 0;
        }
        long bytes = parseSize(value);
        if (bytes >= minBytes && bytes <= maxBytes) {
            return bytes;
        }
        throw new IllegalArgumentException(
            "invalid option '" + Text.escape(option) + "': use " + (minBytes >> 10) + "KiB to " + (maxBytes >> 20) + "MiB, or off");
    }
}
