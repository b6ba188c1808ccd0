package weir.suite;

import java.io.IOException;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.snapshot.*;

/** A broker's copy of the metadata log, from weir's files. */
public final class RaftViews implements Extension {
    @Override
    public void withWeir() {
        Agent.edit("kafka.server.SharedServer",
            type -> type.getDeclaredMethod("raftManager").insertAfter("if ($_ == null) $_ = ($r) RaftViews.manager(this);"));
        // Tests use it to wait until a broker knows the quorum's leader, as a ready weir does.
        Views.define("KafkaRaftManager.client", call -> call.node().controller().sharedServer().raftManager().client());
        Views.define("KafkaRaftManager.raftLog", call -> call.view(null));
        Views.define("*.latestSnapshotId", call -> latest(call.node()).map(SnapshotPath::snapshotId));
        Views.define("*.latestSnapshot", call -> latest(call.node()).map(file -> FileRawSnapshotReader.open(file.path().getParent(), file.snapshotId())));
    }

    public static Object manager(Object shared) {
        return Node.ALL.values().stream().filter(node -> node.ready && node.shared == shared).findFirst()
            .map(node -> Views.of(kafka.raft.KafkaRaftManager.class, node, null)).orElse(null);
    }

    private static Optional<SnapshotPath> latest(Node node) throws IOException {
        Evidence.askedWeir();
        try (var files = Files.list(Path.of(node.config.metadataLogDir(), "__cluster_metadata-0"))) {
            return files.filter(file -> file.toString().endsWith(".checkpoint")).max(Comparator.naturalOrder()).flatMap(Snapshots::parse);
        }
    }
}
