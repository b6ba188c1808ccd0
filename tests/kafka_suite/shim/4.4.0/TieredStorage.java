package weir.suite;

import java.io.File;
import java.nio.file.Path;
import java.util.*;
import javassist.Modifier;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.apache.kafka.storage.internals.log.EpochEntry;
import org.apache.kafka.test.TestUtils;

/** Gives weir the store of a tiered test, and gives the test a view of that store. */
public final class TieredStorage implements Extension {
    private static final String PACKAGE = "org.apache.kafka.server.log.remote.storage.", LOCAL = PACKAGE + "LocalTieredStorage";
    private static final String STORE = "remote.log.storage.manager.class.name";

    @Override
    public void withWeir() {
        Node.beforeStart(TieredStorage::prepare);
        Agent.edit(LOCAL + "History", type -> type.getDeclaredMethod("getEvents").insertBefore("StoreEvents.countReads(this, $2);"));
        Agent.edit("org.apache.kafka.tiered.storage.actions.ExpectUserTopicMappedToMetadataPartitionsAction",
            type -> type.getDeclaredMethod("doExecute").insertBefore("TieredStorage.awaitMetadataTopic();"));
        Views.define("RemoteLogManager.storageManager", call -> StoreEvents.storeOf(call.node()));
        Views.define("UnifiedLog.localLogStartOffset", call -> {
            var replica = LogViews.replica(call);
            long firstSegment = Arrays.stream(replica.directory().list()).filter(name -> name.endsWith(".log"))
                .mapToLong(name -> Long.parseLong(name.replace(".log", ""))).min().orElseThrow();
            return Math.max(firstSegment, replica.gauge("kafka_log_log_logstartoffset"));
        });
        // weir's checkpoint file keeps the epochs below the log start for a while, but ListOffsets has the first one in its memory.
        Agent.edit("org.apache.kafka.storage.internals.epoch.LeaderEpochFileCache", type -> type.setModifiers(Modifier.PUBLIC));
        Views.define("UnifiedLog.leaderEpochCache", call -> call.view(call.subject()));
        Views.define("LeaderEpochFileCache.earliestEntry", call -> earliestEpoch(LogViews.replica(call)));
    }

    /** Kafka creates this topic soon after startup, and weir soon after the first tiered topic. */
    public static void awaitMetadataTopic() throws InterruptedException {
        for (Node node : Node.ALL.values())
            if (node.alive()) TestUtils.waitForCondition(() -> node.catchUp().topics().getTopic("__remote_log_metadata") != null, "no metadata topic");
    }

    private static Object earliestEpoch(LogViews.Replica replica) throws Exception {
        if (!replica.isLeader()) throw Views.missing("the leader epochs of a follower");
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", "localhost:" + replica.node().ports.get("EXTERNAL")))) {
            var earliest = admin.listOffsets(Map.of(replica.partition(), OffsetSpec.earliest())).partitionResult(replica.partition()).get();
            return earliest.leaderEpoch().map(epoch -> new EpochEntry(epoch, earliest.offset()));
        }
    }

    private static void prepare(Node node, Properties properties) throws Exception {
        // Some tests have managers that store nothing. weir gets real ones.
        properties.remove("remote.log.metadata.manager.class.name", PACKAGE + "NoOpRemoteLogMetadataManager");
        properties.replace(STORE, PACKAGE + "NoOpRemoteStorageManager", LOCAL);
        if (!LOCAL.equals(properties.get(STORE))) return;
        String directory = properties.getProperty("remote.log.storage.manager.impl.prefix", "rsm.config.") + "dir";
        properties.putIfAbsent(directory, System.getProperty("java.io.tmpdir") + File.separator + "store-" + node.shared.clusterId());
        node.resources.add(StoreEvents.follow(node, properties.getProperty(directory)));
        // The harness runs each scenario with both group protocols. One run uses weir's own store, and the other a plug-in.
        if (Outcome.current.name.matches(".*\\.tiered\\.storage\\.integration\\.(?!Transactions).*ConsumerGroupProtocol.*")) {
            properties.put(STORE, StoragePlugin.class.getName());
            properties.put("remote.log.storage.manager.class.path", jarOf(StoragePlugin.class).toString());
            properties.put("kafka.libs", jarOf(RemoteStorageManager.class).getParent().toString());
        }
    }

    private static Path jarOf(Class<?> type) throws Exception {
        return Path.of(type.getProtectionDomain().getCodeSource().getLocation().toURI());
    }
}
