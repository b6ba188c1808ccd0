package weir.agent.consumers;

/** The points at which a patched fetcher calls the probe. */
enum Event {
    /** The value is the list of partitions to fetch. */
    PARTITIONS,
    /** The value is fetch.min.bytes, and the argument is the broker's Node. */
    MIN_BYTES,
    /** The value is fetch.max.bytes. It follows MIN_BYTES for the same request. */
    MAX_BYTES,
    /** The argument is the ClientResponse of a fetch. */
    RESPONSE,
    CLOSE
}
