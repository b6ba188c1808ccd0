package weir.agent.core;

import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Parses the agent's options, such as {@code memory=auto,requests=off}. */
public final class Options {
    /** Two such windows hold the 128 KiB that java.net.Socket transfers at a time. */
    public static final int MIN_WINDOW_BYTES = 64 << 10;
    public static final long MIN_MEMORY_BYTES = 2 << 20;
    private static final long AUTO = -1;
    private static final long MAX_LIMIT_BYTES = 1L << 40;
    private static final Pattern SIZE = Pattern.compile("(?i)\\+?0*([0-9]{1,19})\\p{IsWhite_Space}*(?:b|([kmgt])(ib|b)?)?");
    private static final Pattern DURATION = Pattern.compile("([0-9]{1,6})([smh])");
    private boolean setsWindow;
    private int windowBytes = 1 << 20;
    private int requestBytes = 1 << 20;
    /** Each limit is a size, {@link #AUTO}, or 0 for off. */
    private long heapBytes;
    private long memoryBytes;
    private long holdMs;

    /** Throws an IllegalArgumentException that names the wrong option. */
    public Options(String text) {
        this(text, null);
    }

    /** A limit of the running options, which may be null, stays unless the text names it, because the JVM may fail without it. */
    Options(String text, Options running) {
        if (running != null) {
            heapBytes = running.heapBytes;
            memoryBytes = running.memoryBytes;
            holdMs = running.holdMs;
        }
        boolean setsHeap = false;
        for (String option : text.isEmpty() ? new String[0] : text.split(",", -1)) {
            if (option.startsWith("window=")) {
                setsWindow = true;
                windowBytes = (int) size(option, MIN_WINDOW_BYTES, 64 << 20);
            } else if (option.startsWith("requests=")) {
                requestBytes = (int) size(option, 1 << 10, 1 << 30);
            } else if (option.startsWith("heap=")) {
                setsHeap = true;
                heapBytes = size(option, 1 << 20, MAX_LIMIT_BYTES);
            } else if (option.startsWith("memory=")) {
                memoryBytes = option.equals("memory=auto") ? AUTO : size(option, MIN_MEMORY_BYTES, MAX_LIMIT_BYTES);
                heapBytes = setsHeap ? heapBytes : memoryBytes;
            } else if (option.startsWith("hold=")) {
                holdMs = option.equals("hold=off") ? 0 : durationMs(option);
            } else {
                throw new IllegalArgumentException(
                    "unknown option '" + Text.escape(option) + "': use memory=SIZE,window=SIZE,requests=SIZE,heap=SIZE,hold=DURATION");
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
        return orQuarterOfHeap(heapBytes);
    }

    /** Whether a broker's limit follows its free heap. {@link #heapBytes} then applies only until a broker runs. */
    public boolean isHeapAuto() {
        return heapBytes == AUTO;
    }

    public boolean isMemoryAuto() {
        return memoryBytes == AUTO;
    }

    /** An application's limit, or 0 for none. Under auto, this is only the limit of the native consumers. */
    public long memoryBytes() {
        return orQuarterOfHeap(memoryBytes);
    }

    /** The longest time for which the guard holds an application's consumers, or 0 for no guard. */
    public long holdMs() {
        return holdMs;
    }

    /**
     * The bytes of a size, or -1. 32MiB and the JVM's 32m are powers of 1,024, and 32MB is a power of 1,000. The Rust function
     * weir_budget::parse_size has the same syntax.
     */
    public static long parseSize(String text) {
        Matcher size = SIZE.matcher(text);
        if (!size.matches()) {
            return -1;
        }
        int power = size.group(2) == null ? 0 : 1 + "kmgt".indexOf(size.group(2).toLowerCase(Locale.ROOT));
        long unitBytes = (long) Math.pow("b".equalsIgnoreCase(size.group(3)) ? 1000 : 1024, power);
        long number = Long.parseUnsignedLong(size.group(1));
        return number >= 0 && number <= Long.MAX_VALUE / unitBytes ? number * unitBytes : -1;
    }

    private static long orQuarterOfHeap(long bytes) {
        return bytes != AUTO ? bytes : Math.max(MIN_MEMORY_BYTES, Math.min(MAX_LIMIT_BYTES, Runtime.getRuntime().maxMemory() / 4));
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
        throw new IllegalArgumentException("invalid option '" + Text.escape(option) + "': use a size of " + inUnits(minBytes)
            + " to " + inUnits(maxBytes) + ", " + (option.startsWith("memory=") ? "auto " : "") + "or off");
    }

    private static long durationMs(String option) {
        Matcher duration = DURATION.matcher(option.substring(option.indexOf('=') + 1));
        long number = duration.matches() ? Long.parseLong(duration.group(1)) : 0;
        if (number == 0) {
            throw new IllegalArgumentException("invalid option '" + Text.escape(option) + "': use a time such as 30s, 5m or 2h, or off");
        }
        return number * 1000 * (long) Math.pow(60, "smh".indexOf(duration.group(2)));
    }

    private static String inUnits(long bytes) {
        int steps = Math.min(3, Long.numberOfTrailingZeros(bytes) / 10);
        return (bytes >> 10 * steps) + new String[] {"", "KiB", "MiB", "GiB"}[steps];
    }
}
