package weir.agent.consumers;

import java.nio.ByteBuffer;

/** Reads the headers of the batches in a response. It parses untrusted bytes, and leaves it to Kafka to report corruption. */
final class Batches {
    private static final int LENGTH_AT = 8;
    private static final int LOG_OVERHEAD = 12;
    private static final int MAGIC_AT = 16;
    private static final int CODEC_AT = 22;
    private static final int CODEC_MASK = 7;
    private static final int LAST_OFFSET_DELTA_AT = 23;
    private static final int HEADER_BYTES = 61;

    private Batches() {}

    static Request.Result summarize(ByteBuffer records) {
        Request.Result result = new Request.Result();
        result.bytes = records.remaining();
        for (int at = records.position(); records.limit() - at > MAGIC_AT;) {
            int bytes = LOG_OVERHEAD + records.getInt(at + LENGTH_AT);
            if (bytes <= MAGIC_AT || bytes > records.limit() - at) {
                break;
            }
            result.batchBytes = Math.max(result.batchBytes, bytes);
            // The formats before version 2 start with their last offset.
            result.nextOffset = records.getLong(at) + 1;
            if (records.get(at + MAGIC_AT) >= 2 && bytes >= HEADER_BYTES) {
                result.nextOffset += records.getInt(at + LAST_OFFSET_DELTA_AT);
                result.isCompressed |= (records.get(at + CODEC_AT) & CODEC_MASK) != 0;
            }
            at += bytes;
        }
        return result;
    }
}
