package weir.agent.broker.senders;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import weir.agent.core.Members;

/** The API key, the client id and the timeout at the start of a request that Kafka has not parsed yet. */
public final class Header {
    /** This covers as much of a client id as a row shows. */
    public static final int MAX_BYTES = 300;
    private static final short PRODUCE = 0;
    private static final short FIRST_TRANSACTIONAL_VERSION = 3;
    private static final short FIRST_FLEXIBLE_VERSION = 9;
    private static final int ID_LENGTH_OFFSET = 8;
    private static final int ID_OFFSET = ID_LENGTH_OFFSET + Short.BYTES;
    public final short apiKey;
    public final String clientId;
    /** The timeout_ms of a Produce request, which Java's producer sets to its request.timeout.ms. It is 0 if it is unknown. */
    public final int timeoutMs;

    private Header(short apiKey, String clientId, int timeoutMs) {
        this.timeoutMs = timeoutMs;
        this.apiKey = apiKey;
        this.clientId = clientId;
    }

    /** Parses untrusted bytes, without moving the buffer's position. Returns null if more bytes must arrive. */
    public static Header parse(ByteBuffer request, int arrivedBytes) {
        if (arrivedBytes < ID_OFFSET) {
            return null;
        }
        ByteBuffer view = request.duplicate();
        view.clear().position(ID_OFFSET);
        byte[] id = new byte[Math.max(0, Math.min(view.getShort(ID_LENGTH_OFFSET), MAX_BYTES - ID_OFFSET))];
        if (arrivedBytes < ID_OFFSET + id.length) {
            return null;
        }
        view.get(id);
        view.limit(arrivedBytes);
        boolean hasTimeout = view.getShort(0) == PRODUCE && view.getShort(ID_LENGTH_OFFSET) <= id.length;
        return new Header(view.getShort(0), new String(id, StandardCharsets.UTF_8), hasTimeout ? produceTimeoutMs(view) : 0);
    }

    /** The position is after the client id. It gives up at tagged fields, and at a transactional id whose length needs several bytes. */
    private static int produceTimeoutMs(ByteBuffer view) {
        short version = view.getShort(Short.BYTES);
        int idBytes = 0;
        if (view.remaining() < Short.BYTES) {
            return 0;
        }
        if (version >= FIRST_FLEXIBLE_VERSION) {
            byte taggedFields = view.get();
            byte length = view.get();
            if (taggedFields != 0 || length < 0) {
                return 0;
            }
            idBytes = length - 1;
        } else if (version >= FIRST_TRANSACTIONAL_VERSION) {
            idBytes = view.getShort();
        }
        int afterAcks = view.position() + Math.max(0, idBytes) + Short.BYTES;
        return afterAcks + Integer.BYTES <= view.limit() ? Math.max(0, view.getInt(afterAcks)) : 0;
    }

    /** Kafka's ApiKeys constant, or null if this release has no such API. */
    public Object api(ClassLoader kafka) throws ReflectiveOperationException {
        for (Object api : Class.forName("org.apache.kafka.common.protocol.ApiKeys", true, kafka).getEnumConstants()) {
            if (Members.get(api, "id").equals(apiKey)) {
                return api;
            }
        }
        return null;
    }
}
