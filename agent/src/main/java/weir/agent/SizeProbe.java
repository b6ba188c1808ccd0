package weir.agent;

import java.nio.ByteBuffer;
import java.util.List;

/**
 * What a broker's decoders call before they allocate. This class behaves as Kafka does.
 *
 * <p>The running agent replaces it with a subclass, whose methods refuse by throwing an exception of Kafka.
 */
public class SizeProbe {
    public static volatile SizeProbe active = new SizeProbe();

    /** A network thread begins to parse a NetworkReceive. One call of {@link #leave} follows each method that enters. */
    public void enterRequest(Object processor, Object receive) {}

    /** A LogValidator begins. */
    public void enterProduce(Object validator) {}

    /** A method of this object begins, which holds decoded records until it ends. */
    public void enterRecords(Object owner) {}

    /** Returns what the method throws in place of its failure, which is null after a normal return. */
    public Throwable leave(Throwable failure) {
        return failure;
    }

    /** A cleaner thread turns to a LogToClean. */
    public void cleaning(Object log) {}

    /** A request declares an array. */
    public void arrayLength(int length) {}

    /** An unknown tagged field follows these, which are null before the first. */
    public void taggedField(List<?> fields) {}

    /** A decoded element or record is added to a collection. */
    public void element() {}

    /** A record declares its headers. */
    public void headers(int count) {}

    /** The validator skips a record, which only the cleaner or a search would allocate. */
    public void skippedRecord(int bytes) {}

    public void skippedHeaderKey(int bytes) {}

    /** The size is -1 for a null value. */
    public void skippedHeaderValue(int bytes) {}

    /** A header's key becomes a string. */
    public void decodeHeaderKey(int bytes) {}

    /** A header's key is written to a new batch. */
    public void encodeHeaderKey(String key) {}

    /** A header's value is copied out of its record. */
    public void copyHeaderValue(ByteBuffer value) {}

    /** The validator has found an invalid record, which the response will list. */
    public void recordError() {}

    public ByteBuffer buffer(int bytes) {
        return ByteBuffer.allocate(bytes);
    }

    public byte[] array(int bytes) {
        return new byte[bytes];
    }
}
