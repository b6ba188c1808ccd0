package weir.agent.hook;

/**
 * The events with which a thread of the host enters the agent.
 *
 * <p>Each has the arguments of {@link Handler#handle}. The table {@code weir.agent.patch.Places} shows where they come from. A hook whose
 * name ends in END is called however its method ends: its value is the failure or null, and its result is thrown in place of a failure.
 */
public enum Hook {
    /** An allocation of this number of direct bytes is about to fail. */
    DIRECT_SHORTAGE(Feature.WINDOW),

    /** Selector.poll begins. */
    SELECTOR_POLL(Feature.TRAFFIC),
    /** Selector.poll has unmuted the channels that lacked memory. */
    SELECTOR_UNMUTED(Feature.TRAFFIC),
    /** A NetworkReceive is about to ask its MemoryPool for this number of bytes. The argument is its transport. */
    RECEIVE(Feature.TRAFFIC),
    /** KafkaApis.handle begins. The argument is the request. */
    HANDLE(Feature.TRAFFIC),
    HANDLE_END(Feature.TRAFFIC),
    /** ReplicaManager.appendRecords returns. */
    APPENDED(Feature.TRAFFIC),
    /** A replica fetcher has appended its response. */
    REPLICATED(Feature.TRAFFIC),
    READER_CREATED(Feature.TRAFFIC),
    /** A RemoteLogReader is about to call RemoteLogManager.read. */
    READER_RUNS(Feature.TRAFFIC),
    /** RemoteLogManager.read begins. The argument is its RemoteStorageFetchInfo. */
    REMOTE_READ(Feature.TRAFFIC),
    /** A result that is no Throwable is returned in place of the failure. */
    REMOTE_READ_END(Feature.TRAFFIC),
    /** A RemoteLogInputStream is about to allocate a batch of this number of bytes. */
    REMOTE_BATCH(Feature.TRAFFIC),
    /** The value is the size of the buffer that RemoteLogManager.read fills and returns. */
    REMOTE_RECORDS(Feature.TRAFFIC),
    REMOTE_SEARCH(Feature.TRAFFIC),
    REMOTE_SEARCH_END(Feature.TRAFFIC),

    /** A network thread's Processor begins to parse the argument, which is a NetworkReceive. */
    PARSE(Feature.SIZES),
    VALIDATE(Feature.SIZES),
    SEARCH(Feature.SIZES),
    /** The cleaner begins to decode the batches of a segment or of its read buffer. */
    COMPACT(Feature.SIZES),
    /** It ends each of the four works above. */
    WORK_END(Feature.SIZES),
    /** A cleaner thread turns to the argument, which is a LogToClean. */
    CLEANING(Feature.SIZES),
    /** The value is 1 if the cleaner skips the argument, which is a TopicPartition, and otherwise 0. */
    UNCLEANABLE(Feature.SIZES),
    /** A request declares an array of this length. */
    ARRAY(Feature.SIZES),
    /** An unknown tagged field follows the argument, which is the list of earlier ones or null. */
    TAGGED_FIELD(Feature.SIZES),
    /** A decoded element or record is added to a collection. */
    ELEMENT(Feature.SIZES),
    /** The records of the previous batch are garbage, because Kafka turns to the next one or begins to wait. */
    BATCH(Feature.SIZES),
    /** A record of this number of bytes is about to be allocated. */
    RECORD(Feature.SIZES),
    /** The validator skips a record of this number of bytes, which only the cleaner or a search would allocate. */
    SKIPPED_RECORD(Feature.SIZES),
    /** A record declares this number of headers. */
    HEADERS(Feature.SIZES),
    /** The argument, a buffer with a header's key, becomes a string. */
    DECODE_KEY(Feature.SIZES),
    /** The value, a header's key, is written to a new batch. */
    ENCODE_KEY(Feature.SIZES),
    /** The value, a buffer with a header's value, is copied out of its record. */
    COPY_VALUE(Feature.SIZES),
    /** A buffer of this number of bytes is about to replace the decompressor's block or the new batch. */
    BUFFER(Feature.SIZES),
    /** The validator has found an invalid record, which the response will list. */
    RECORD_ERROR(Feature.SIZES),

    /** The value maps each Node that is about to get a fetch to its FetchSessionHandler.Builder. */
    REQUESTS(Feature.CONSUMERS),
    /** The value is fetch.max.wait.ms. The argument is the broker's Node, as for the next two. */
    MAX_WAIT(Feature.CONSUMERS),
    MIN_BYTES(Feature.CONSUMERS),
    MAX_BYTES(Feature.CONSUMERS),
    /** The value maps each partition of a response to its data, and the argument is the ClientResponse. */
    RESPONSE(Feature.CONSUMERS),
    CLOSE(Feature.CONSUMERS),
    /** The value is max.poll.records. With 0 in its place, the poll leaves the fetched records where they are. */
    POLL_START(Feature.CONSUMERS),
    /** A poll starts to read a CompletedFetch. The value is the decompressed bytes after which it stops. */
    READ(Feature.CONSUMERS),
    /** The value has the records that were read. */
    READ_DONE(Feature.CONSUMERS),
    /** The value is the number of records that the poll may still add. */
    REMAINING(Feature.CONSUMERS),
    POLL_DONE(Feature.CONSUMERS),
    /** A poll looks for records once more. The argument is its Timer. */
    ROUND(Feature.CONSUMERS),

    /** A BufferPool holds its lock, and is about to allocate. The argument is the size, and the number is the timeout in ms. */
    ALLOCATE(Feature.PRODUCERS),
    /** A BufferPool holds its lock, and has taken a buffer back. */
    DEALLOCATED(Feature.PRODUCERS),
    /** A ProducerBatch is about to be closed for appends, which it may already be. */
    BATCH_FULL(Feature.PRODUCERS),

    /** The value is the decompressed bytes after which a consumer's poll ends, as a Long. */
    GRANT(Feature.GUARD),
    /** A consumer's poll has returned records of this number of bytes. */
    DELIVERED(Feature.GUARD);

    public final Feature feature;

    Hook(Feature feature) {
        this.feature = feature;
    }
}
