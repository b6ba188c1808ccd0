package weir.agent.application.consumers;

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
    private static final int SNAPPY = 2;
    private static final int SNAPPY_STREAM_MAGIC = 0x82534e41;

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
                result.blockBytes = Math.max(result.blockBytes, blockBytes(records, at, bytes));
            }
            at += bytes;
        }
        return result;
    }

    /** The decompressed size of a snappy batch with one block, as librdkafka writes it, or 0. Kafka decompresses it all at once. */
    static int blockBytes(ByteBuffer records, int at, int bytes) {
        if (bytes < HEADER_BYTES + Integer.BYTES || records.get(at + MAGIC_AT) < 2 || (records.get(at + CODEC_AT) & CODEC_MASK) != SNAPPY
                || records.getInt(at + HEADER_BYTES) == SNAPPY_STREAM_MAGIC) {
            return 0;
        }
        // The block starts with its size as a varint, of which four bytes reach 256 MiB.
        int size = 0;
        for (int index = 0; index < Integer.BYTES; index++) {
            byte next = records.get(at + HEADER_BYTES + index);
            size |= (next & Byte.MAX_VALUE) << 7 * index;
            if (next >= 0) {
                break;
            }
        }
        return size;
    }
}
