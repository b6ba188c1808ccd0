package weir.suite;

import java.io.*;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.util.*;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.message.ProduceRequestData;
import org.apache.kafka.common.record.internal.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.server.IntegrationTestUtils;
import org.apache.kafka.storage.internals.checkpoint.*;
import org.apache.kafka.storage.internals.log.*;
import weir.suite.LogViews.Replica;

/** The contents of a log. Segments and checkpoints are weir's files, and all else becomes a request to weir. */
public final class RecordViews implements Extension {
    @Override
    public void withWeir() {
        Views.define("UnifiedLog.logSegments", call -> segments(call).stream().map(call::view).toList());
        Views.define("UnifiedLog.activeSegment", call -> call.view(Collections.max(segments(call))));
        Views.define("LogSegment.size", call -> (int) ((File) call.subject()).length());
        Views.define("LogSegment.baseOffset", call -> LogFileUtils.offsetFromFile((File) call.subject()));
        Views.define("LogSegment.log", call -> FileRecords.open((File) call.subject(), false));
        Views.define("LogSegment.read", call -> read((File) call.subject(), (Long) call.args()[0]));
        Views.define("UnifiedLog.partitionMetadataFile",
            call -> new PartitionMetadataFile(PartitionMetadataFile.newFile(LogViews.replica(call).directory()), null));
        Views.define("UnifiedLog.highWatermark", call -> checkpointedHighWatermark(LogViews.replica(call)));
        Views.define("UnifiedLog.appendAsLeader", call -> append(LogViews.replica(call), (MemoryRecords) call.args()[0]));
        Views.define("UnifiedLog.fetchOffsetByTimestamp", call -> listOffset(LogViews.replica(call), (Long) call.args()[0]));
        Views.define("UnifiedLog.maybeIncrementLogStartOffset", call -> {
            var offsets = Map.of(LogViews.replica(call).partition(), RecordsToDelete.beforeOffset((Long) call.args()[0]));
            ask(call.node(), admin -> admin.deleteRecords(offsets).all());
            return true;
        });
        // weir takes these steps by itself.
        Views.define("UnifiedLog.flush", call -> null);
        Views.define("UnifiedLog.deleteOldSegments", call -> 0);
        Views.define("UnifiedLog.updateHighWatermark", call -> call.args()[0]);
        Views.define("UnifiedLog.producerStateManager", call -> call.view(call.subject()));
        Views.define("ProducerStateManager.activeProducers", call -> producers(LogViews.replica(call)));
    }

    private static List<File> segments(Views.Call call) {
        return Arrays.stream(LogViews.replica(call).directory().listFiles()).filter(LogFileUtils::isLogFile).sorted().toList();
    }

    private static FetchDataInfo read(File segment, long offset) throws IOException {
        ByteBuffer bytes = ByteBuffer.wrap(Files.readAllBytes(segment.toPath()));
        for (RecordBatch batch : MemoryRecords.readableRecords(bytes.duplicate()).batches())
            if (batch.lastOffset() < offset) bytes.position(bytes.position() + batch.sizeInBytes());
        return bytes.hasRemaining() ? new FetchDataInfo(new LogOffsetMetadata(offset), MemoryRecords.readableRecords(bytes.slice())) : null;
    }

    private static long checkpointedHighWatermark(Replica replica) throws IOException {
        File file = new File(replica.directory().getParent(), "replication-offset-checkpoint");
        return file.exists() ? new OffsetCheckpointFile(file, null).read().getOrDefault(replica.partition(), 0L) : 0;
    }

    private static Object append(Replica replica, MemoryRecords records) throws IOException {
        var request = new ProduceRequestData().setAcks((short) 1);
        request.topicData().add(new ProduceRequestData.TopicProduceData().setName(replica.partition().topic()).setPartitionData(
            List.of(new ProduceRequestData.PartitionProduceData().setIndex(replica.partition().partition()).setRecords(records))));
        short lastVersionWithNames = 12;
        ProduceResponse response = IntegrationTestUtils.connectAndReceive(new ProduceRequest(request, lastVersionWithNames), port(replica.node()));
        response.errorCounts().keySet().forEach(error -> error.maybeThrow());
        return null;
    }

    private static OffsetResultHolder listOffset(Replica replica, long timestamp) throws Exception {
        var wanted = Map.of(replica.partition(), OffsetSpec.forTimestamp(timestamp));
        var found = ask(replica.node(), admin -> admin.listOffsets(wanted).partitionResult(replica.partition()));
        if (found.offset() < 0) return new OffsetResultHolder();
        return new OffsetResultHolder(new FileRecords.TimestampAndOffset(found.timestamp(), found.offset(), found.leaderEpoch()));
    }

    private static Map<Long, ProducerStateEntry> producers(Replica replica) throws Exception {
        var options = new DescribeProducersOptions().brokerId(replica.node().config.nodeId());
        var state = ask(replica.node(), admin -> admin.describeProducers(List.of(replica.partition()), options).partitionResult(replica.partition()));
        return state.activeProducers().stream().collect(Collectors.toMap(ProducerState::producerId, producer -> new ProducerStateEntry(
            producer.producerId(), (short) producer.producerEpoch(), producer.coordinatorEpoch().orElse(-1), producer.lastTimestamp(),
            producer.currentTransactionStartOffset())));
    }

    static <T> T ask(Node node, java.util.function.Function<Admin, KafkaFuture<T>> request) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", "localhost:" + port(node)))) {
            return request.apply(admin).get();
        }
    }

    private static int port(Node node) {
        return node.ports.get(node.config.interBrokerListenerName().value());
    }
}
