package weir.consumer;

import java.time.Duration;
import java.util.Map;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;

/**
 * The automatic commits that Kafka makes in {@code poll} and {@code assign} for partitions that are assigned manually. Those of the
 * native library never include the records of the last poll, and would miss a partition that {@code assign} drops.
 */
final class AutoCommitTimer {
    private final Engine<?, ?> engine;
    private final Duration interval;
    private Deadline due;

    AutoCommitTimer(Engine<?, ?> engine) {
        this.engine = engine;
        Map<String, String> properties = engine.settings.properties;
        boolean isEnabled = engine.settings.groupId != null && Boolean.parseBoolean(properties.get("enable.auto.commit"));
        interval = isEnabled ? Duration.ofMillis(Long.parseLong(properties.get("auto.commit.interval.ms"))) : Deadline.FOREVER;
        due = new Deadline(interval);
    }

    /** The application must have finished with the records that it has got. */
    void commitIfDue() {
        if (!restartIfDue()) {
            return;
        }
        Map<TopicPartition, OffsetAndMetadata> offsets = engine.session.call("final_offsets").offsets();
        if (!offsets.isEmpty()) {
            engine.commits.start(offsets, (same, failure) -> {
                if (failure != null) {
                    engine.log.warn("Asynchronous auto-commit of offsets " + offsets + " failed: " + failure.getMessage(), null);
                }
            });
        }
    }

    /** While a poll waits, the native library makes the commits that become due. */
    boolean restartIfDue() {
        boolean isDue = due.remainingNs() == 0;
        if (isDue) {
            due = new Deadline(interval);
        }
        return isDue;
    }
}
