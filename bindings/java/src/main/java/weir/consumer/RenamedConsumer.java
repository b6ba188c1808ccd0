package weir.consumer;

/**
 * Not for applications. {@link Frameworks} defines this class under the name of Kafka's AsyncKafkaConsumer, in another package and
 * loader, which is why it and its superclass are public. It names no class of Kafka, so a relocated Kafka needs no change here.
 */
public final class RenamedConsumer<K, V> extends WeirConsumer<K, V> {
    /** Frameworks look only at the fields that the delegate's own class declares. */
    private final Object client;
    private final boolean autoCommitEnabled;

    public RenamedConsumer(Engine<K, V> engine) {
        super(engine);
        client = super.client;
        autoCommitEnabled = super.autoCommitEnabled;
    }
}
