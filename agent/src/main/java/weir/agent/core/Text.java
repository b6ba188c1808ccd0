package weir.agent.core;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;

/** Makes foreign strings safe for a terminal, a log and a parser of either. */
public final class Text {
    private static final int MAX_CHARS = 256;
    private static final String HEX = "0123456789ABCDEF";

    private Text() {}

    /** Percent-encodes an untrusted string into one bounded word, which has no control character, markup or Log4j lookup. */
    public static String escape(Object value) {
        String text = value == null ? "" : value.toString();
        StringBuilder word = new StringBuilder();
        for (byte b : text.substring(0, Math.min(text.length(), MAX_CHARS + 1)).getBytes(StandardCharsets.UTF_8)) {
            if (word.length() >= MAX_CHARS) {
                return word + "...";
            } else if (b > 0 && (Character.isLetterOrDigit(b) || "-_.,:=/@()#+".indexOf(b) >= 0)) {
                word.append((char) b);
            } else {
                word.append('%').append(HEX.charAt(b >> 4 & 15)).append(HEX.charAt(b & 15));
            }
        }
        return word.toString();
    }

    /** An exception as one line. */
    public static String reason(Throwable error) {
        Throwable cause = error instanceof InvocationTargetException ? error.getCause() : error;
        boolean isPlain = cause instanceof UnsupportedOperationException || cause.getClass() == IOException.class;
        return (isPlain && cause.getMessage() != null ? cause.getMessage() : cause.toString()).replaceAll("\\p{Cntrl}+", " ");
    }
}
