package weir.agent.consumers;

/** The points at which Kafka's patched classes call the probe. */
enum Event {
    /** The value maps each Node that is about to get a fetch to its FetchSessionHandler.Builder. */
    REQUESTS,
    /** The value is fetch.max.wait.ms. The argument is the broker's Node, as for the next two. */
    MAX_WAIT,
    MIN_BYTES,
    MAX_BYTES,
    /** The value maps each partition of a response to its data, and the argument is the ClientResponse. */
    RESPONSE,
    CLOSE,
    /** The value is max.poll.records. With 0 in its place, the poll leaves the fetched records where they are. */
    POLL_START,
    /** A poll starts to read a CompletedFetch. The value is the decompressed bytes after which it stops. */
    READ,
    READ_END,
    /** The value is the number of records that the poll may still add. */
    REMAINING,
    POLL_END,
    /** A poll looks for records once more. The argument is its Timer. */
    ROUND
}
