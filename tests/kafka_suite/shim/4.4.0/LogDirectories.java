package weir.suite;

import java.io.*;
import java.nio.file.*;
import java.util.Map;
import javassist.CannotCompileException;
import javassist.expr.*;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.server.config.ReplicationConfigs;

/** Fails log directories by removing them, and reads their state from weir's metrics. */
public final class LogDirectories implements Extension {
    private static final long WAIT_MS = 60_000, POLL_MS = 100;

    @Override
    public void withWeir() {
        Views.define("LogManager.isLogDirOnline", call -> offlineGauge(call) == 0);
        Views.define("LogDirFailureChannel.hasOfflineLogDir", call -> offlineGauge(call) == 1);
        Views.define("LogDirFailureChannel.maybeAddOfflineLogDir ReplicaManager.handleLogDirFailure", call -> {
            remove(new File((String) call.args()[0]));
            for (long waitedMs = 0; waitedMs < WAIT_MS && offlineGauge(call) == 0; waitedMs += POLL_MS) Thread.sleep(POLL_MS);
            return null;
        });
        Agent.edit("kafka.server.LogDirFailureTest", type -> type.instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getMethodName().equals("delete")) call.replace("LogDirectories.remove($1);");
            }
        }));
        // No request makes weir write a checkpoint, so this waits for one. weir must notice a removed directory by itself.
        Views.define("ReplicaManager.checkpointHighWatermarks", call -> {
            Thread.sleep(ReplicationConfigs.REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS_DEFAULT + POLL_MS);
            return null;
        });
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

    /** Renames the directory first, because weir may create files in it during the deletion. */
    public static void remove(File directory) throws IOException {
        Utils.delete(Files.move(directory.toPath(), Path.of(directory + ".failed")).toFile());
    }

    /** weir's label is the path as it is configured, which may be relative. */
    private static double offlineGauge(Views.Call call) {
        String path = call.node().config.logDirs().stream().filter(it -> new File(it).getAbsolutePath().equals(call.args()[0])).findFirst().orElseThrow();
        double gauge = call.node().weir.metric("kafka_log_logmanager_logdirectoryoffline", Map.of("logDirectory", path));
        if (gauge < 0) throw new IllegalStateException("weir does not report " + path);
        return gauge;
    }
}
