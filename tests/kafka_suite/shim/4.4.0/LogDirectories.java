package weir.suite;

import java.io.File;
import java.nio.file.*;
import java.util.Map;
import org.apache.kafka.common.utils.Utils;

/** Fails log directories by removing them, and reads their state from weir's metrics. */
public final class LogDirectories implements Extension {
    private static final long WAIT_MS = 60_000, POLL_MS = 100;

    @Override
    public void withWeir() {
        Views.define("LogManager.isLogDirOnline", call -> offlineGauge(call) == 0);
        Views.define("LogDirFailureChannel.hasOfflineLogDir", call -> offlineGauge(call) == 1);
        Views.define("LogDirFailureChannel.maybeAddOfflineLogDir ReplicaManager.handleLogDirFailure", call -> {
            // The rename makes the whole directory vanish at once.
            Utils.delete(Files.move(Path.of((String) call.args()[0]), Path.of(call.args()[0] + ".failed")).toFile());
            for (long waitedMs = 0; waitedMs < WAIT_MS && offlineGauge(call) == 0; waitedMs += POLL_MS) Thread.sleep(POLL_MS);
            return null;
        });
        // A test calls this so that Kafka notices a removed directory. weir must notice that by itself.
        Views.define("ReplicaManager.checkpointHighWatermarks", call -> null);
        Views.define("ReplicaManager.getLogEndOffsetLag", call -> {
            // The high watermark of a current replica is never beyond its own log end.
            if ((Boolean) call.args()[2]) throw Views.missing("the lag of a future replica");
            return 0L;
        });
        Views.define("UnifiedLog.renameDir", call -> {
            File directory = LogViews.replica(call).directory();
            Files.move(directory.toPath(), directory.toPath().resolveSibling((String) call.args()[0]));
            return null;
        });
    }

    private static double offlineGauge(Views.Call call) {
        return call.node().weir.metric("kafka_log_logmanager_logdirectoryoffline", Map.of("logDirectory", call.args()[0]));
    }
}
