package weir.agent.broker.sizes;

import weir.agent.hook.Hook;

/** The request or the batch that one thread decodes, with lower bounds of what Kafka keeps of it at this moment. */
final class Work {
    /** The hook that has begun the work, or null between works. */
    Hook kind;
    /** The number of methods that have begun. The outermost one decides what the work is. */
    int depth;
    /** The network thread's Processor, the LogValidator, or the object that is searched. */
    Object owner;
    /** The NetworkReceive, or null if the work is not a request. */
    Object receive;
    boolean isForCompactedTopic;
    /** The elements and records that Kafka has added to its collections, with the copies of their headers. */
    long keptBytes;
    /** The part of that which is small objects. They can need twice as much. */
    long objectBytes;
    /** The latest record and its headers. The next record replaces them, unless Kafka keeps them. */
    long recordBytes;
    long headerBytes;
    /** The latest buffer that is no record: a decompressor's block, or a new batch. */
    long bufferBytes;
    long recordErrors;
    /** Null until the work is large. */
    Large large;
    /** What Kafka was given to end this work. */
    Throwable refusal;
    /** Null unless the thread is a cleaner. It stays from one work to the next. */
    Object cleanedPartition;

    long bytes() {
        return keptBytes + recordBytes + headerBytes + bufferBytes;
    }

    void forgetRecord() {
        recordBytes = 0;
        headerBytes = 0;
    }

    /** What only a work of at least a sixteenth of the heap has. */
    static final class Large {
        /** The free heap before this work. */
        long freeBytesBefore;
        /** The part of the work that the heap has counted. */
        long countedBytes;
        /** What it was allowed to allocate at its last check. */
        long claimedBytes;
        /** After a collection for this work, the size up to which it needs no other. Otherwise 0. */
        long assuredBytes;
        boolean hasTurn;
        /** It runs once the work is garbage. */
        Runnable afterEnd = () -> { };
    }
}
