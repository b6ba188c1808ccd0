package weir.agent;

import java.io.IOException;
import java.lang.invoke.MethodHandle;
import java.nio.ByteBuffer;

/** What a broker's patched classes call. This class behaves as Kafka does, and the running agent replaces it with a subclass. */
public class Probe {
    public static volatile Probe active = new Probe();

    /** Selector.poll begins. */
    public void polling(Object selector) {}

    /** Selector.poll has unmuted the channels that lacked memory. Returns whether any is muted again. */
    public boolean muteWaiting() {
        return false;
    }

    /** Returns the MemoryPool from which a NetworkReceive allocates. */
    public Object poolFor(Object receive, Object transport, Object pool, int bytes) throws IOException {
        return pool;
    }

    /** KafkaApis.handle begins. */
    public void handling(Object apis, Object request) {}

    /** KafkaApis.handle returns. */
    public void handled() {}

    /** A replica fetcher has appended its response. */
    public void replicated() {}

    /** A RemoteLogReader has been created. */
    public void submitting(Object reader) {}

    /** Calls RemoteLogManager.read. */
    public Object read(Object reader, Object manager, Object fetchInfo, MethodHandle read) throws Throwable {
        return read.invoke(manager, fetchInfo);
    }

    /** RemoteLogManager.lookupTimestamp opens its stream. */
    public void searching() {}

    /** RemoteLogManager.lookupTimestamp closes its stream, which it also does after a failure. */
    public void searched() {}

    /** Allocates the buffer for one batch of a RemoteLogInputStream. */
    public ByteBuffer allocateBatch(Object stream, int bytes) {
        return ByteBuffer.allocate(bytes);
    }

    /** Allocates the buffer that RemoteLogManager.read fills and returns. */
    public ByteBuffer allocateRecords(int bytes) {
        return ByteBuffer.allocate(bytes);
    }

    // These forms take their first arguments from the operand stack of the call that they replace.

    public static Object atReceive(Object pool, int bytes, Object receive, Object transport) throws IOException {
        return active.poolFor(receive, transport, pool, bytes);
    }

    public static Object atRead(Object manager, Object fetchInfo, Object reader, MethodHandle read) throws Throwable {
        return active.read(reader, manager, fetchInfo, read);
    }

    public static ByteBuffer atBatch(int bytes, Object stream) {
        return active.allocateBatch(stream, bytes);
    }

    public static ByteBuffer atRecords(int bytes) {
        return active.allocateRecords(bytes);
    }
}
