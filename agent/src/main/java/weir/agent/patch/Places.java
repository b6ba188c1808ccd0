package weir.agent.patch;

import static weir.agent.patch.Call.after;
import static weir.agent.patch.Call.around;
import static weir.agent.patch.Call.atReturn;
import static weir.agent.patch.Call.atStart;
import static weir.agent.patch.Call.before;
import static weir.agent.patch.Operand.NULL;
import static weir.agent.patch.Operand.THIS;
import static weir.agent.patch.Operand.boxedInt;
import static weir.agent.patch.Operand.field;
import static weir.agent.patch.Operand.intLocal;
import static weir.agent.patch.Operand.local;
import static weir.agent.patch.Operand.localOf;
import static weir.agent.patch.Operand.longLocal;
import static weir.agent.patch.Place.in;
import static weir.agent.patch.Place.named;

import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.function.Predicate;
import weir.agent.hook.Feature;
import weir.agent.hook.Hook;

/**
 * The table of every place that the agent patches, and of the members that it reads there. A patch must match exactly once, unless its
 * row says otherwise. The rows cover Java 8 to 25 and Kafka 2.8 to 4.4.
 */
public final class Places {
    /** The class of the network threads. Only a running broker or controller loads it, although Connect and the tools have its file. */
    public static final String PROCESSOR = "kafka/network/Processor";
    public static final String FETCHER = "kafka/server/AbstractFetcherThread";
    private static final String CHANNELS = "sun/nio/ch/";
    private static final String COMMON = "org/apache/kafka/common/";
    private static final String NETWORK = COMMON + "network/";
    private static final String LOG = "org/apache/kafka/storage/internals/log/";
    private static final String CONSUMER = "/clients/consumer/internals/";
    private static final String PRODUCER = "/clients/producer/internals/";
    private static final String ANY = ".*";
    private static final String ALLOCATE = "java/nio/ByteBuffer\\.allocate\\(.*";
    private static final String ADD = ".*(List|Collection)\\.add\\(L[^;]*;\\)Z";

    private Places() {}

    static List<Place> of(Feature feature) {
        switch (feature) {
            case WINDOW:
                return window();
            case TRAFFIC:
                return traffic();
            case SIZES:
                return sizes();
            case CONSUMERS:
                return consumers();
            case PRODUCERS:
                return producers();
            case WRONG_PORT:
                return Collections.singletonList(in("/common/network/NetworkReceive")
                    .patch("readFrom.*", named("the check of a size", WrongPortPatch::new)));
            default:
                return Collections.emptyList();
        }
    }

    /** Each match is one kind of call. DatagramChannelImpl is absent, because a datagram must not be split. */
    private static List<Place> window() {
        Place.Edit window = named("the window", ChannelPatch::new);
        return Arrays.asList(
            in("java/nio/Bits").patch(ANY, window),
            in(CHANNELS + "Util").patch(ANY, window).matches(3),
            in(CHANNELS + "IOUtil").patch(ANY, window).matches(2),
            in(CHANNELS + "FileChannelImpl").patch(ANY, window).matches(4),
            in(CHANNELS + "SocketChannelImpl").patch(ANY, window).matches(4),
            in(CHANNELS + "UnixAsynchronousSocketChannelImpl").patch(ANY, window).matches(4),
            in(CHANNELS + "SourceChannelImpl").patch(ANY, window).matches(2),
            in(CHANNELS + "SinkChannelImpl").patch(ANY, window).matches(2),
            in(CHANNELS + "SimpleAsynchronousFileChannelImpl$2").patch(ANY, window),
            in(CHANNELS + "SimpleAsynchronousFileChannelImpl$3").patch(ANY, window));
    }

    private static List<Place> traffic() {
        String[] reader = remote("RemoteLogReader");
        String[] manager = remote("RemoteLogManager");
        String read = "read\\(L[^;]*;\\)L.*/FetchDataInfo;";
        Predicate<ClassFiles> tiers = Places::tiers;
        return Arrays.asList(
            in("kafka/server/KafkaApis").patch("handle\\(L[^;]*Request;.*", around(Hook.HANDLE, Hook.HANDLE_END).with(THIS, local(1))),
            in("kafka/server/ReplicaManager").patch("appendRecords\\(.*", atReturn(Hook.APPENDED).withThis()),
            in(FETCHER).patch("doWork\\(\\)V", atReturn(Hook.REPLICATED)),
            in(NETWORK + "Selector").patch("poll\\(J\\)V", atStart(Hook.SELECTOR_POLL).withThis()).reads("channels", "maxReceiveSize"),
            in(NETWORK + "Selector").patch("poll\\(J\\)V", after("put outOfMemory", Hook.SELECTOR_UNMUTED).withThis()),
            in(NETWORK + "NetworkReceive").reads("memoryPool", "buffer", "requestedBufferSize").patch("readFrom\\(L.*",
                before("get memoryPool", Hook.RECEIVE).with(THIS, local(1)).number(field("requestedBufferSize", "I"))),
            in(NETWORK + "KafkaChannel").reads("id", "receive", "selectionKey", "principal", "mute", "maybeUnmute", "muteState"),
            in(NETWORK + "KafkaChannel$ChannelMuteState").reads("MUTED_AND_RESPONSE_PENDING"),
            in("kafka/network/RequestChannel$Request", "org/apache/kafka/network/Request").reads("context", "bodyAndSize", "processor"),
            in(COMMON + "requests/RequestContext").reads("header", "connectionId"),
            in(COMMON + "protocol/ApiKeys").reads("id", "clusterAction"),

            in(reader).onlyIf(tiers).patch("<init>\\(.*", atReturn(Hook.READER_CREATED).withThis()),
            in(reader).onlyIf(tiers).patch(ANY, before(".*/RemoteLogManager\\." + read, Hook.READER_RUNS).withThis()),
            in(manager).onlyIf(tiers).patch(read, before(ALLOCATE, Hook.REMOTE_RECORDS).replacesInt()),
            in(manager).onlyIf(tiers).patch(read, around(Hook.REMOTE_READ, Hook.REMOTE_READ_END).with(THIS, local(1)).recovering())
                .reads("remoteStorageReaderThreadPool"),
            in(manager).onlyIf(tiers).patch("lookupTimestamp\\(.*", around(Hook.REMOTE_SEARCH, Hook.REMOTE_SEARCH_END)),
            in(record("RemoteLogInputStream")).onlyIf(tiers).reads("inputStream")
                .patch("nextBatch\\(.*", before(ALLOCATE, Hook.REMOTE_BATCH).seesNumber().withThis()),
            in(LOG + "RemoteStorageFetchInfo").onlyIf(tiers).reads("fetchMaxBytes", "fetchInfo"),
            in(LOG + "FetchDataInfo").onlyIf(tiers).reads("empty"),
            in("kafka/server/KafkaApis").onlyIf(tiers).reads("requestChannel"),
            in("kafka/network/RequestChannel").onlyIf(tiers).reads("processors"),
            in(PROCESSOR).onlyIf(tiers).reads("thread"));
    }

    /** Each check works without the others. Where a release checks max.decompressed.message.bytes, these places follow that check. */
    private static List<Place> sizes() {
        String validator = LOG + "LogValidator";
        String[] cleaner = {"kafka/log/Cleaner", LOG + "Cleaner"};
        String header = COMMON + "header/internals/RecordHeader";
        // One generated reader stands for the readers of all that clients send.
        String reader = COMMON + "message/MetadataRequestData";
        String readers = "(\\w+RequestData|ConsumerProtocol\\w+)(\\$\\w+)?";
        Predicate<ClassFiles> lacksLimits = files -> !limitsRequests(files);
        List<Place> checks = Arrays.asList(
            in(PROCESSOR).onlyIf(lacksLimits).patch("\\$anonfun\\$processCompletedReceives\\$\\d+\\(L[^;]*;L[^;]*/NetworkReceive;\\)V",
                around(Hook.PARSE, Hook.WORK_END).with(local(0), local(1))),
            in(reader).alsoIn(COMMON + "message/", readers).onlyIf(lacksLimits).matches(2)
                .patch("read\\(.*", before(".*(List|Collection)\\.<init>\\(I\\)V", Hook.ARRAY).seesNumber()),
            in(reader).alsoIn(COMMON + "message/", readers).onlyIf(lacksLimits).matches(2).patch("read\\(.*", before(ADD, Hook.ELEMENT)),
            in(COMMON + "protocol/Readable").onlyIf(lacksLimits)
                .patch("readUnknownTaggedField\\(Ljava/util/List;.*", atStart(Hook.TAGGED_FIELD).with(NULL, local(1))),

            in(validator).patch("validateMessagesAndAssignOffsets\\(.*", around(Hook.VALIDATE, Hook.WORK_END).withThis()),
            in(validator).patch("validateMessagesAndAssignOffsetsCompressed\\(.*", before(ADD, Hook.ELEMENT)).matches(2),
            in(validator).patch(ANY, before(ALLOCATE, Hook.BUFFER).seesNumber()).matches(2),
            in(validator + "$ApiRecordError").patch("<init>\\(L[^;]*;L[^;]*;\\)V", atStart(Hook.RECORD_ERROR)),
            in(record("FileRecords")).patch("searchForTimestamp\\(.*", around(Hook.SEARCH, Hook.WORK_END).withThis()),
            in(remote("RemoteLogManager")).onlyIf(Places::tiers).patch("lookupTimestamp\\(.*", around(Hook.SEARCH, Hook.WORK_END)),
            in(remote("RemoteLogManager")).onlyIf(Places::tiers).patch("lookupTimestamp\\(.*", before(".*\\.nextBatch\\(.*", Hook.BATCH)),
            in(cleaner).patch("doClean\\(L[^;]*/LogToClean;.*", atStart(Hook.CLEANING).with(NULL, local(1))),
            in(cleaner).patch("buildOffsetMapForSegment\\(.*", around(Hook.COMPACT, Hook.WORK_END)),
            in(cleaner).patch("buildOffsetMapForSegment\\(.*", before(".*\\.maybeThrottle\\(.*", Hook.BATCH)),
            // The static method of this name only serves the other.
            in(record("MemoryRecords")).patch("filterTo\\((?!.*Iterable).*", around(Hook.COMPACT, Hook.WORK_END)),
            in(record("MemoryRecords")).patch("filterBatch\\(.*", before(ADD, Hook.ELEMENT)),
            in("kafka/log/LogCleanerManager", LOG + "LogCleanerManager").patch("isUncleanablePartition\\(L[^;]*;L[^;]*/TopicPartition;\\)Z",
                atReturn(Hook.UNCLEANABLE).replacesInt().with(NULL, local(2))),

            in(record("DefaultRecordBatch"))
                .patch("(iterator|streamingIterator|skipKeyValueIterator)\\(.*", atStart(Hook.BATCH)).matches(3, 5),
            in(record("DefaultRecordBatch")).patch("iterator\\(.*", before(ADD, Hook.ELEMENT)),
            in(record("DefaultRecord")).patch("readFrom\\(.*", before(ALLOCATE, Hook.RECORD).seesNumber()),
            in(record("DefaultRecord")).patch("readHeaders\\(L[^;]*;I\\).*", atStart(Hook.HEADERS).number(intLocal(1))),
            in(record("DefaultRecord"))
                .patch("readPartiallyFrom\\(.*", before(".*\\.sizeOfVarint\\(I\\)I", Hook.SKIPPED_RECORD).seesNumber()),
            in(record("DefaultRecord"))
                .patch("writeTo\\(.*", before(".*/Utils\\.utf8\\(Ljava/lang/String;\\).*", Hook.ENCODE_KEY).seesValue()),
            in(header).reads("keyBuffer").patch("key\\(.*", before(".*/Utils\\.utf8\\(Ljava/nio/ByteBuffer;I\\).*", Hook.DECODE_KEY)
                .with(NULL, field("keyBuffer", "Ljava/nio/ByteBuffer;"))),
            in(header).patch("value\\(.*", before(".*/Utils\\.toArray\\(Ljava/nio/ByteBuffer;\\).*", Hook.COPY_VALUE).seesValue()),
            in(record("AbstractLegacyRecordBatch")).patch("iterator\\(L.*", atStart(Hook.BATCH)).matches(1, 2),
            in(record("AbstractLegacyRecordBatch$DataLogInputStream")).patch("nextBatch\\(.*", before(ALLOCATE, Hook.RECORD).seesNumber()),
            in(record("AbstractLegacyRecordBatch$DeepRecordsIterator"))
                .patch("<init>\\(.*", before(".*Deque\\.addLast\\(.*", Hook.ELEMENT)),
            in(COMMON + "utils/ByteBufferOutputStream", COMMON + "utils/internals/ByteBufferOutputStream")
                .patch("expandBuffer\\(.*", before(ALLOCATE, Hook.BUFFER).seesNumber()),
            in("org/xerial/snappy/SnappyInputStream")
                .patch("(readFully|hasNextChunk)\\(.*", before("new byte\\[]", Hook.BUFFER).seesNumber())
                .matches(5));
        checks.forEach(Place::optional);
        return checks;
    }

    /**
     * The code is in Fetcher and its inner classes before release 3.5, and has since moved to AbstractFetch, FetchCollector and
     * CompletedFetch. A broker's replica fetchers use none of these.
     */
    private static List<Place> consumers() {
        String[] fetcher = {CONSUMER + "AbstractFetch", CONSUMER + "Fetcher"};
        String[] collector = {CONSUMER + "FetchCollector", CONSUMER + "AbstractFetch", CONSUMER + "Fetcher"};
        String[] fetch = {CONSUMER + "CompletedFetch", CONSUMER + "Fetcher$CompletedFetch"};
        String request = "(createFetchRequest|sendFetches)\\(.*";
        String collect = "(collectFetch|fetchedRecords)\\(.*";
        String read = "fetchRecords\\((L[^;]+;)*I\\)L.*";
        String round = "pollForFetches\\(L[^;]*/Timer;.*";
        Operand node = localOf("/common/Node");
        return Arrays.asList(
            in(fetcher).reads("subscriptions", "log", "nodesWithPendingFetchRequests")
                .patch("prepareFetchRequests\\(.*", before(".*\\.(entrySet|convert)\\(.*", Hook.REQUESTS).seesValue().withThis()),
            in(fetcher).patch(request, after("get maxWaitMs", Hook.MAX_WAIT).replacesInt().with(THIS, node)),
            in(fetcher).patch(request, after("get minBytes", Hook.MIN_BYTES).replacesInt().with(THIS, node)),
            in(fetcher).patch(request, after("get maxBytes", Hook.MAX_BYTES).replacesInt().with(THIS, node)),
            in(fetcher).patch("close\\(.*", atStart(Hook.CLOSE).withThis()).matches(1, 2),
            // Release 2.8 asks for the same map twice.
            in(CONSUMER + "AbstractFetch", CONSUMER + "Fetcher$1").patch(".*\\(.*/ClientResponse;.*",
                after(".*/FetchResponse\\.responseData\\(.*", Hook.RESPONSE).onlyFirst().seesValue()
                    .with(THIS, localOf("/ClientResponse"))),
            in(collector).patch(collect, after("get maxPollRecords", Hook.POLL_START).replacesInt().withThis()),
            in(collector).patch(collect, after("subtract", Hook.REMAINING).replacesInt().withThis()),
            in(collector).patch(collect, atReturn(Hook.POLL_DONE).withThis()),
            in(fetch).patch(read, atReturn(Hook.READ_DONE).seesValue().withThis()),
            in(fetch).patch(read, named("READ", ReadLoop::new))
                .reads("bytesRead", "isConsumed", "partition", "partitionData", "records", "currentBatch",
                    "lastRecord", "cachedRecordException"),
            // Before 3.7, weir-consumer.jar replaces the code of KafkaConsumer, and defines the original under another name.
            in(CONSUMER + "ClassicKafkaConsumer", CONSUMER + "LegacyKafkaConsumer", "/clients/consumer/KafkaConsumer").optional()
                .alsoIn("/clients/consumer/", "StockKafkaConsumer").patch(round, atStart(Hook.ROUND).with(THIS, local(1))),
            in(CONSUMER + "AsyncKafkaConsumer").onlyIf(files -> files.has(CONSUMER + "AsyncKafkaConsumer")).optional()
                .patch(round, atStart(Hook.ROUND).with(THIS, local(1))),
            in(CONSUMER + "FetchBuffer", CONSUMER + "AbstractFetch", CONSUMER + "Fetcher").reads("completedFetches", "nextInLineFetch"),
            in(CONSUMER + "SubscriptionState").reads("assignment", "assignmentId", "assignedPartitions", "pausedPartitions",
                "numAssignedPartitions", "hasAutoAssignedPartitions", "isFetchable"),
            in("/clients/FetchSessionHandler$Builder").reads("next"));
    }

    private static List<Place> producers() {
        String pool = PRODUCER + "BufferPool";
        Call allocate = before("load", Hook.ALLOCATE).underLock().onlyFirst().with(THIS, boxedInt(1)).number(longLocal(2));
        return Arrays.asList(
            in(pool).patch("allocate\\(IJ\\).*", allocate)
                .reads("lock", "closed", "totalMemory", "poolableSize", "nonPooledAvailableMemory", "free", "waiters"),
            in(pool).onlyIf(files -> files.declares(pool, "allocateChunks")).patch("allocateChunks\\(IJ\\).*", allocate),
            in(pool).patch("deallocate\\(Ljava/nio/ByteBuffer;I\\)V", before("get waiters", Hook.DEALLOCATED).underLock().withThis()),
            in(PRODUCER + "ProducerBatch").reads("recordsBuilder", "recordCount")
                .patch("closeForRecordAppends\\(\\)V", atStart(Hook.BATCH_FULL).withThis()),
            in("/common/record/MemoryRecordsBuilder", "/common/record/internal/MemoryRecordsBuilder")
                .reads("appendStream", "CLOSED_STREAM"));
    }

    /** Whether Kafka itself limits arrays and tagged fields, as it does from 4.2.2, 4.3.2 and 4.4.0 on. */
    public static boolean limitsRequests(ClassLoader kafka) {
        return limitsRequests(new ClassFiles(kafka, ""));
    }

    private static boolean limitsRequests(ClassFiles files) {
        return files.declares(COMMON + "protocol/MessageUtil", "MAX_ARRAY_LENGTH");
    }

    /** Releases before 3.6 have no remote reads. */
    private static boolean tiers(ClassFiles files) {
        return files.find(Arrays.asList(remote("RemoteLogReader"))) != null || files.has(LOG + "RemoteStorageFetchInfo");
    }

    private static String[] record(String name) {
        return new String[] {COMMON + "record/" + name, COMMON + "record/internal/" + name};
    }

    private static String[] remote(String name) {
        return new String[] {"kafka/log/remote/" + name, "org/apache/kafka/server/log/remote/storage/" + name};
    }
}
