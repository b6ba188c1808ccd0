package weir.consumer;

/** The release of Kafka, the platform or the configuration needs Kafka's own consumer. */
final class UnsupportedException extends Exception {
    private static final long serialVersionUID = 1;

    UnsupportedException(String reason) {
        super(reason);
    }
}
