package weir.hook;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import weir.agent.core.Internals;

/** Not for applications. It has what this package needs from newer JDKs, in forms that also run on Java 8. */
public final class Jdk {
    private Jdk() {
    }

    public static boolean runsNativeConsumer() {
        return Internals.release() >= 11;
    }

    static String packageOf(Class<?> type) {
        return type.getName().substring(0, type.getName().lastIndexOf('.'));
    }

    static byte[] readAll(InputStream in) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        byte[] buffer = new byte[8192];
        for (int count = in.read(buffer); count >= 0; count = in.read(buffer)) {
            bytes.write(buffer, 0, count);
        }
        return bytes.toByteArray();
    }
}
