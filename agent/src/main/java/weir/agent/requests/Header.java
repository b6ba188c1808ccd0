package weir.agent.requests;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import weir.agent.core.Members;

/** The API key and the client id at the start of a request that Kafka has not parsed yet. */
public final class Header {
    /** This covers as much of a client id as a row shows. */
    static final int MAX_BYTES = 300;
    private static final int ID_LENGTH_OFFSET = 8;
    private static final int ID_OFFSET = ID_LENGTH_OFFSET + Short.BYTES;
    public final short apiKey;
    public final String clientId;

    private Header(short apiKey, String clientId) {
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
        return new Header(view.getShort(0), new String(id, StandardCharsets.UTF_8));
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
