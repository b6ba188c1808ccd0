package weir.host;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** The socket to weir, which is standard input. jvm/src/frame.rs describes the frames. */
final class Parent {
    static final long START_ID = 0;
    static final long HEARTBEAT_ID = -1;
    static final long METRICS_ID = -2;
    static final long DENIAL_ID = -3;
    static final int MAX_PAYLOAD_BYTES = 16 * 1024;

    private static final int MAX_CAUSES = 8;
    private static final int MAX_MESSAGE_CHARS = 4000;
    private static final int MAX_FIELD_CHARS = 256;

    /** In the order of their codes. */
    enum Status { DONE, FAILED, NOT_FOUND, TOO_LARGE, LOCAL_FAILURE }

    /** A request, whose fields are read in order. */
    static final class Request {
        final long id;
        final ByteBuffer body;

        Request(long id, ByteBuffer body) {
            this.id = id;
            this.body = body;
        }

        byte[] bytes() {
            byte[] bytes = new byte[body.getInt()];
            body.get(bytes);
            return bytes;
        }

        String string() {
            return new String(bytes(), UTF_8);
        }

        List<String> list() {
            List<String> list = new ArrayList<>();
            for (int count = body.getInt(); count > 0; count--) {
                list.add(string());
            }
            return list;
        }

        Map<String, String> map() {
            Map<String, String> map = new HashMap<>();
            for (int count = body.getInt(); count > 0; count--) {
                map.put(string(), string());
            }
            return map;
        }
    }

    private final DataInputStream in = new DataInputStream(new BufferedInputStream(new FileInputStream(FileDescriptor.in)));
    private final OutputStream out = new FileOutputStream(FileDescriptor.in);

    Request read() throws IOException {
        long id = in.readLong();
        byte[] body = new byte[in.readInt()];
        in.readFully(body);
        return new Request(id, ByteBuffer.wrap(body));
    }

    synchronized void respond(long id, Status status, byte... payload) {
        ByteBuffer frame = ByteBuffer.allocate(13 + payload.length);
        frame.putLong(id).put((byte) status.ordinal()).putInt(payload.length).put(payload);
        try {
            out.write(frame.array());
        } catch (IOException closed) {
            // weir has stopped reading, and is ending this process.
        }
    }

    /** Sends strings without a request. Long ones are cut. */
    void announce(long id, String... fields) {
        ByteBuffer payload = ByteBuffer.allocate(fields.length * (Integer.BYTES + 3 * MAX_FIELD_CHARS));
        for (String field : fields) {
            byte[] bytes = field.substring(0, Math.min(field.length(), MAX_FIELD_CHARS)).getBytes(UTF_8);
            payload.putInt(bytes.length).put(bytes);
        }
        respond(id, Status.DONE, Arrays.copyOf(payload.array(), payload.position()));
    }

    /** Responds with the messages of an exception and its causes. After an OutOfMemoryError it halts instead. */
    void fail(long id, Status status, Throwable error) {
        StringBuilder message = new StringBuilder();
        Throwable cause = error;
        for (int depth = 0; cause != null && depth < MAX_CAUSES; depth++, cause = cause.getCause()) {
            // ExitOnOutOfMemoryError does not cover direct buffers and threads.
            if (cause instanceof OutOfMemoryError) {
                System.err.println(cause);
                Runtime.getRuntime().halt(3);
            }
            message.append(depth == 0 ? "" : ", caused by ").append(cause);
        }
        respond(id, status, message.substring(0, Math.min(message.length(), MAX_MESSAGE_CHARS)).getBytes(UTF_8));
    }
}
