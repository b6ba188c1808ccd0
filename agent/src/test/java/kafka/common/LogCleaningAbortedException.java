package kafka.common;

/** The tests have only kafka-clients, which lacks this class of the broker. */
public final class LogCleaningAbortedException extends RuntimeException {
    private static final long serialVersionUID = 1;
}
