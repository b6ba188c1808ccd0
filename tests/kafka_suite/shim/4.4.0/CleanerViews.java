package weir.suite;

import java.io.File;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.internals.Topic;
import org.apache.kafka.storage.internals.checkpoint.OffsetCheckpointFile;
import weir.suite.LogViews.Replica;

/** Lets a test roll the group coordinator's log, and wait until weir's cleaner has compacted it. */
public final class CleanerViews implements Extension {
    private static final long POLL_MS = 100;

    @Override
    public void withWeir() {
        Views.define("UnifiedLog.roll", call -> roll(LogViews.replica(call)));
        Views.define("LogManager.cleaner", call -> call.view(null));
        Views.define("LogCleaner.awaitCleaned", call -> awaitCleaned(
            LogViews.find(call.node(), (TopicPartition) call.args()[0], false).orElseThrow(), (Long) call.args()[1], (Long) call.args()[2]));
    }

    /** Only an append rolls a segment, so another group commits an offset while segments expire at once. */
    static Object roll(Replica replica) throws Exception {
        if (!replica.partition().topic().equals(Topic.GROUP_METADATA_TOPIC_NAME)) throw Views.missing("UnifiedLog.roll");
        alterSegmentMs(replica, AlterConfigOp.OpType.SET);
        var offsets = Map.of(replica.partition(), new OffsetAndMetadata(0));
        RecordViews.ask(replica.node(), admin -> admin.alterConsumerGroupOffsets("rolls-the-segment", offsets).all());
        alterSegmentMs(replica, AlterConfigOp.OpType.DELETE);
        return null;
    }

    private static void alterSegmentMs(Replica replica, AlterConfigOp.OpType operation) throws Exception {
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, replica.partition().topic());
        var change = new AlterConfigOp(new ConfigEntry("segment.ms", "1"), operation);
        RecordViews.ask(replica.node(), admin -> admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all());
        boolean isSet = operation == AlterConfigOp.OpType.SET;
        while (replica.node().catchUp().configs().configProperties(topic).containsKey("segment.ms") != isSet) Thread.sleep(POLL_MS);
    }

    private static boolean awaitCleaned(Replica replica, long offset, long timeoutMs) throws Exception {
        File file = new File(replica.directory().getParent(), "cleaner-offset-checkpoint");
        for (long waitedMs = 0; waitedMs < timeoutMs; waitedMs += POLL_MS) {
            if (file.exists() && new OffsetCheckpointFile(file, null).read().getOrDefault(replica.partition(), -1L) >= offset) return true;
            Thread.sleep(POLL_MS);
        }
        return false;
    }
}
