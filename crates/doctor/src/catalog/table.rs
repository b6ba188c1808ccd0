//! The known causes. Rows go from specific to general, and the first one that matches wins.
//!
//! For a dump's holder, the order is [`SPECIFIC`], the row of [`CAUSES`] that its field or code nominates, [`OPERATIONS`] and
//! [`GENERAL`]. If the conditions of none of them hold, [`UNEXPLAINED`] applies.
//!
//! A row without conditions explains only a log or a histogram. Each row with conditions has a real dump in `tests/doctor/rows.py`.
//!
//! `tests/doctor/test_fixes.py` compiles the Java code that a fix quotes in backticks.

use super::advice::Amount::{
    Auto, Each, Entries, EntriesOfOne, EntriesUpTo, Fixed, Higher, LargestRequest, Lower, Total, Transfer,
};
use super::advice::When::{Before, Has, Holder, Lacks, Release, Since};
use super::advice::{Advice, THREAD_COUNT, online, restart};
use super::condition::Condition::{
    self, All, Any, ClosedClients, Consists, Contains, During, EntriesBelow, Field, FilledByTask, Framework,
    HasKeeper, In, InBroker, InSeveralThreads, JvmTable, MostOf, Multiplies, Not, OfJdk, OfKafka,
    OnFailedStack, OneSource, OpenClients, OutgrowsOwners, PerThread, QuotaMetrics, Single, Varied, Via,
    WaitsForProducer,
};
use super::condition::{Input, SourceKind};
use super::names::{HEAP, HEAP_OPTION, MEMORY_OPTION, NATIVE};
use super::{Area, Buffer, Cause, Gauge, Population, Process, RECORD_BYTES, Sharers, Side, many};

macro_rules! kafka {
    ($path:literal) => {
        concat!("https://github.com/apache/kafka/blob/4.3.1/", $path, ".java")
    };
}

const ROW: Cause = Cause {
    id: "",
    fields: &[],
    methods: &[],
    process: None,
    conditions: &[],
    under: &[],
    counts: "",
    shared_by: None,
    side: None,
    passes_records: false,
    filler: "",
    warning: "",
    is_fixed: false,
    leads_anywhere: false,
    cause: ["", ""],
    fixes: &[],
    areas: &[Area::Heap],
    is_client: false,
    frames: "",
    traces: &[],
    populations: &[],
    buffer: None,
    source: "",
};
const IN_BROKER: Cause = Cause { process: Some(Process::Broker), ..ROW };
const RECEIVED: &[&str] = &["KafkaChannel.receive", "Selector.completedReceives", "NetworkReceive.buffer"];
const RECEIVING: &[&str] = &["NetworkReceive.readFrom"];
pub(crate) const RAISE_HEAP: Advice =
    restart("if it is all needed, raise -Xmx", "若确实都需要，则提高 -Xmx").sets(&[(HEAP, Higher)]);

const BUFFERS: Condition = Consists(&["byte[]"]);
const MANY_ENTRIES: Condition = Multiplies(&[], 10);
const MANY_CLIENT_IDS: Condition = Varied(SourceKind::ClientId, 20);
/// The holder's bytes are the state of its clients, and not some other data beside them.
const STATE_OF_CLIENTS: Condition = Any(&[In("leaked-clients"), MANY_CLIENT_IDS]);
/// A selector lists its open connections in this field, and a connection's own buffers are far smaller than this size.
const IDLE_CONNECTIONS: Condition = All(&[Via(".Selector.channels"), EntriesBelow(512 << 10)]);
const MEMBERS: &[&str] = &["MemberMetadata", "ClassicGroupMember", "ConsumerGroupMember"];
/// The user's own code decides what the holder keeps.
const OF_APPLICATION: Condition = Not(&OfKafka);
/// The releases that limit what a request may declare.
const CHECKS_SIZES: &[[u32; 3]] = &[[4, 2, 2], [4, 3, 2], [4, 4, 0]];

const SET: Advice = restart("set {0}", "设置 {0}");
const LOWER: Advice = restart("lower {0}", "降低 {0}");
const PAUSE: Advice = restart("pause the consumer while the queue is long", "在队列过长时暂停消费者")
    .when(Has("KafkaConsumer"));
const CLOSE_CLIENTS: Advice = restart(
    "reuse one client, or close every consumer, producer and admin client that the application creates",
    "复用同一个客户端，或关闭应用创建的每个消费者、生产者和管理客户端",
);
const CLOSE_CONNECTIONS: Advice = restart(
    "make the clients close or reuse their connections, or lower connections.max.idle.ms",
    "让客户端关闭或复用连接，或降低 connections.max.idle.ms",
);
const LIMIT_BROKER: Advice = restart(
    "start the broker with {0}, which makes large requests and remote reads wait for memory",
    "用 {0} 启动 Broker，让大请求和远程读取等待内存",
)
.sets(&[(HEAP_OPTION, Total)]);
const CHECK_SIZES: Advice = restart(
    "start the broker with {0}, which refuses only such a request and names its sender",
    "用 {0} 启动 Broker，它只拒绝此类请求并指出其发送方",
)
.sets(&[(HEAP_OPTION, Total)]);
const LIMIT_CLIENTS: Advice = SET.sets(&[(MEMORY_OPTION, Auto)]);
const SMALLER_POLLS: Advice = SET.sets(&[("max.poll.records", Entries)]);
const SMALLER_BATCHES: Advice = SET.sets(&[("batch.size", Fixed(16_384))]);
pub(crate) const CLEANER: [&str; 2] = [
    "The log cleaner allocates its whole dedupe buffer at startup, even if no topic is compacted.",
    "日志清理器在启动时一次性分配整个去重缓冲区，即使没有任何主题需要压缩。",
];
const STORED_RECORD: [&str; 2] = [
    "larger records are then rejected; one that is already stored keeps its partition from being compacted, until the limit and \
     the heap admit it",
    "更大的记录将被拒绝；若这样的记录已经写入，其分区将不再被压缩，直到上限和堆都能容纳它",
];
const PURGATORY: &str =
    kafka!("server-common/src/main/java/org/apache/kafka/server/purgatory/DelayedOperationPurgatory");
/// An unclosed consumer is garbage collected, but its metrics keep its `Selector` and `JmxReporter` alive.
const CLIENTS: &[&str] = &[
    "KafkaProducer",
    "KafkaConsumer",
    "KafkaAdminClient",
    "Selector",
    "JmxReporter",
    "kafka-producer-network-thread",
    "kafka-coordinator-heartbeat-thread",
    "kafka-admin-client-thread",
];
const STORES: &[&str] =
    &["RocksDBStore", "RocksDBTimestampedStore", "RocksDBStore$SingleColumnFamilyAccessor"];
const ZSTD: &[&str] =
    &["zstd.ZstdOutputStreamNoFinalizer", "zstd.ZstdInputStreamNoFinalizer", "zstd.ZstdCompressCtx"];

const fn delayed(names: &'static [&'static str]) -> Population {
    many(100_000, names, 16 << 10, ["delayed operations", "延迟操作"])
}

const UPLOAD: Cause = Cause {
    id: "tiered-storage-upload",
    areas: &[Area::Heap, Area::Direct],
    cause: [
        "The tiered-storage plugin failed in an upload, and every concurrent upload holds one buffer.",
        "分层存储插件在上传时失败；每个并发上传都持有一个缓冲区。",
    ],
    fixes: &[restart(
        "run fewer uploads at once: lower remote.log.manager.copier.thread.pool.size",
        "减少并发上传：降低 remote.log.manager.copier.thread.pool.size",
    )],
    source: "https://github.com/Aiven-Open/tiered-storage-for-apache-kafka/blob/main/docs/configs.rst",
    ..ROW
};

const PART: Buffer = Buffer {
    key: "s3.part.size",
    setting: "s3.part.size",
    default_bytes: 25 << 20,
    small_bytes: 5 << 20,
    count_setting: None,
};

const fn part(key: &'static str, setting: &'static str, small_bytes: u64) -> Option<Buffer> {
    Some(Buffer {
        key,
        setting,
        small_bytes,
        count_setting: Some("remote.log.manager.copier.thread.pool.size"),
        ..PART
    })
}

const FLINK: Cause = Cause {
    id: "flink",
    is_client: true,
    traces: &["org.apache.flink.", "taskmanager.memory.", "flink-taskmanager"],
    source: "https://github.com/apache/flink/blob/master/docs/content/docs/deployment/memory/mem_trouble.md",
    ..ROW
};

const OPEN_CLIENTS: Cause = Cause {
    id: "leaked-clients",
    areas: &[Area::Threads, Area::Heap, Area::Direct, Area::Native],
    is_client: true,
    populations: &[many(200, CLIENTS, 1 << 20, ["Kafka clients", "Kafka 客户端"]).or(Gauge::Clients)],
    source: kafka!("clients/src/main/java/org/apache/kafka/clients/producer/KafkaProducer"),
    fields: &[
        "kafka.common.metrics.",
        "kafka.common.network.",
        "kafka.common.telemetry.",
        "MetricName.*",
        "kafka.clients.consumer.internals.",
        "kafka.clients.producer.internals.",
        "NetworkClient.*",
    ],
    process: Some(Process::LeakingClient),
    conditions: &[STATE_OF_CLIENTS, OpenClients],
    counts: "Selector",
    cause: [
        "Their number suggests a leak: Kafka clients leak their threads, metrics, connections and buffers unless they are closed.",
        "其数量表明很可能存在泄漏：Kafka 客户端在关闭前一直保留线程、指标、连接和缓冲区。",
    ],
    fixes: &[CLOSE_CLIENTS],
    ..ROW
};

pub(crate) static CAUSES: &[Cause] = &[
    OPEN_CLIENTS,
    Cause {
        id: "producer-state",
        conditions: &[Multiplies(&["ProducerStateEntry", "VerificationStateEntry"], 20)],
        populations: &[many(100_000, &["ProducerStateEntry"], 400, ["producer states", "生产者状态"])
            .or(Gauge::ProducerIds)],
        source: kafka!("transaction-coordinator/src/main/java/org/apache/kafka/coordinator/transaction/TransactionLogConfig"),
        fields: &["ProducerStateManager.producers", "ProducerStateManager.verificationStates"],
        cause: [
            "The broker keeps producer state for every producer id and partition until it expires.",
            "Broker 为每个生产者 ID 和分区保存生产者状态，直到过期。",
        ],
        fixes: &[
            online(
                "make the clients reuse producers, or disable enable.idempotence in short-lived ones; a lower \
                 producer.id.expiration.ms removes their state sooner",
                "让客户端复用生产者，或在短生命周期的生产者中关闭 enable.idempotence；降低 producer.id.expiration.ms 可更早清除其状态",
            )
                .costs("without idempotence, a retry can store a record twice", "关闭幂等性后，重试可能把一条记录写入两次"),
            SET.sets(&[("producer.id.expiration.ms", Fixed(3_600_000))]).without_restart()
                .costs("the broker no longer detects the duplicates of a producer that was idle for longer", "对空闲更久的生产者，Broker 不再能识别其重复记录"),
        ],
        ..ROW
    },
    Cause {
        id: "groups",
        conditions: &[Varied(SourceKind::GroupId, 100), Not(&Multiplies(MEMBERS, 10))],
        populations: &[
            many(
                100_000,
                &["OffsetAndMetadata", "CommitRecordMetadataAndOffset"],
                250,
                ["committed offsets", "已提交的位移"],
            ),
            many(20_000, &["GroupMetadata", "ClassicGroup", "ConsumerGroup"], 2 << 10, ["groups", "消费组"]),
        ],
        source: kafka!("group-coordinator/src/main/java/org/apache/kafka/coordinator/group/GroupCoordinatorConfig"),
        fields: &[
            "GroupMetadataManager.groupMetadataCache",
            "GroupMetadataManager.groups",
            "OffsetMetadataManager.offsets",
            "OffsetMetadataManager.pendingTransactionalOffsets",
            "GroupMetadata.offsets",
            "GroupMetadata.members",
        ],
        cause: [
            "The coordinator keeps all groups and their committed offsets until they expire.",
            "协调器保存所有消费组及其已提交的位移，直到过期。",
        ],
        fixes: &[
            online(
                "give each application a stable group.id, and delete the unused groups (kafka-consumer-groups.sh --delete)",
                "让每个应用使用固定的 group.id，并删除不用的消费组（kafka-consumer-groups.sh --delete）",
            )
                .costs("a deleted group loses its committed offsets", "被删除的消费组会丢失已提交的位移"),
            LOWER.sets(&[("offsets.retention.minutes", Lower)])
                .costs("a group that is idle for longer loses its committed offsets", "空闲更久的消费组会丢失已提交的位移"),
        ],
        ..ROW
    },
    Cause {
        id: "transactions",
        conditions: &[Varied(SourceKind::TransactionalId, 100)],
        populations: &[many(50_000, &["TransactionMetadata"], 500, ["transactional ids", "事务 ID"])],
        source: kafka!("transaction-coordinator/src/main/java/org/apache/kafka/coordinator/transaction/TransactionStateManagerConfig"),
        fields: &["TransactionStateManager.transactionMetadataCache"],
        counts: "TransactionMetadata",
        cause: [
            "The coordinator keeps every transactional id until it expires.",
            "协调器保存每个事务 ID，直到过期。",
        ],
        fixes: &[
            online("make the producers reuse their transactional.id", "让生产者复用其 transactional.id"),
            LOWER.sets(&[("transactional.id.expiration.ms", Lower)])
                .costs("a producer that is idle for longer fails its next transaction", "空闲更久的生产者的下一个事务会失败"),
        ],
        ..ROW
    },
    Cause {
        id: "fetch-sessions",
        conditions: &[Multiplies(&["FetchSession"], 2)],
        populations: &[many(
            200_000,
            &["CachedPartition", "FetchSession$CachedPartition"],
            150,
            ["cached partitions", "缓存的分区"],
        )],
        source: kafka!("server/src/main/java/org/apache/kafka/server/FetchSession"),
        fields: &["FetchSessionCache.*", "FetchSessionCacheShard.*", "FetchSession.partitionMap"],
        counts: "FetchSession",
        cause: [
            "Fetch sessions are limited by their number, and each keeps an entry for every partition that it reads.",
            "拉取会话只限个数，每个会话为它读取的每个分区保留一个条目。",
        ],
        fixes: &[SET.sets(&[("max.incremental.fetch.session.cache.slots", Entries)]).tested_by("fetch_sessions")
                .costs("clients without a session list all their partitions in every fetch", "没有会话的客户端每次拉取都要列出全部分区")],
        ..ROW
    },
    Cause {
        id: "replica-fetches",
        conditions: &[BUFFERS],
        methods: RECEIVING,
        fields: RECEIVED,
        under: &["Fetcher", "BlockingSender", "LeaderEndPoint"],
        cause: ["Every replica fetcher holds a whole response.", "每个副本拉取线程都持有一个完整的响应。"],
        fixes: &[restart("lower {0}, {1} or {2}", "降低 {0}、{1} 或 {2}").sets(&[
            ("replica.fetch.response.max.bytes", Lower),
            ("replica.fetch.max.bytes", Lower),
            ("num.replica.fetchers", Lower),
        ])],
        ..IN_BROKER
    },
    Cause {
        id: "requests",
        // The clients inside a broker receive responses through the same classes.
        conditions: &[BUFFERS, Not(&Via(".NetworkClient."))],
        methods: RECEIVING,
        fields: &[
            "KafkaChannel.receive",
            "Selector.completedReceives",
            "NetworkReceive.buffer",
            "RequestChannel.requestQueue",
            "RequestChannel$Request.buffer",
            "ProduceRequest.data",
        ],
        cause: [
            "Incoming requests are allocated at their declared size and stay on the heap until they are handled.",
            "传入的请求按声明的长度整块分配，处理完之前一直留在堆上。",
        ],
        fixes: &[
            restart("set {0} to limit the request bytes on the heap", "设置 {0}，限制堆上请求的总字节数")
                .sets(&[("queued.max.request.bytes", LargestRequest)]),
            restart(
                "set {0} and {1} to limit the request bytes on the heap; larger requests are then rejected",
                "设置 {0} 和 {1}，限制堆上请求的总字节数；更大的请求将被拒绝",
            )
            .sets(&[("queued.max.request.bytes", Each), ("socket.request.max.bytes", Each)]).tested_by("large_requests"),
            LIMIT_BROKER,
        ],
        ..IN_BROKER
    },
    Cause {
        id: "remote-reads",
        conditions: &[BUFFERS],
        shared_by: Some(Sharers::RESPONSES),
        fields: &["DelayedRemoteFetch.*", "RemoteLogReadResult.*"],
        methods: &["RemoteLogManager.read"],
        cause: [
            "Every remote read allocates a whole fetch, which stays on the heap until it is sent.",
            "每次远程读取都按整次拉取分配，发出之前一直留在堆上。",
        ],
        fixes: &[
            restart("set {0}, or lower {1}", "设置 {0}，或降低 {1}")
                .sets(&[("fetch.max.bytes", Transfer), ("remote.log.reader.threads", Lower)]).tested_by("remote_reads"),
            LIMIT_BROKER,
        ],
        ..ROW
    },
    Cause {
        id: "responses",
        conditions: &[BUFFERS, MostOf(".FetchRequest", ".RequestChannel$Request")],
        shared_by: Some(Sharers::RESPONSES),
        fields: &["KafkaChannel.send", "Processor.responseQueue", "Processor.inflightResponses"],
        cause: [
            "Responses stay on the heap until their clients have read them. Records are on the heap if they were read from remote storage or down-converted.",
            "响应在客户端读完之前一直留在堆上。从远程存储读取或经向下转换的记录位于堆上。",
        ],
        fixes: &[restart("set {0}, or lower {1}", "设置 {0}，或降低 {1}")
            .sets(&[("fetch.max.bytes", Transfer), ("max.connections", Lower)])],
        ..IN_BROKER
    },
    Cause {
        id: "remote-index-cache",
        conditions: &[MANY_ENTRIES],
        fields: &["RemoteIndexCache.internalCache"],
        cause: [
            "The remote index cache keeps an entry for every segment that was read.",
            "远程索引缓存为读过的每个日志段保留一个条目。",
        ],
        fixes: &[LOWER.sets(&[("remote.log.index.file.cache.total.size.bytes", Lower)]).without_restart()
                .costs("remote reads download indexes more often", "远程读取会更频繁地下载索引")],
        ..ROW
    },
    Cause {
        id: "remote-metadata",
        conditions: &[MANY_ENTRIES],
        fields: &["RemoteLogMetadataCache.*"],
        cause: [
            "The broker keeps the metadata of every remote segment.",
            "Broker 保存每个远程日志段的元数据。",
        ],
        fixes: &[
            online(
                "keep fewer remote segments: raise segment.bytes and segment.ms, or lower retention.ms",
                "减少远程日志段：提高 segment.bytes 和 segment.ms，或降低 retention.ms",
            )
                .costs("a lower retention deletes records for good", "缩短保留时间会永久删除记录"),
            RAISE_HEAP,
        ],
        ..ROW
    },
    Cause {
        id: "produce-purgatory",
        conditions: &[Multiplies(&["DelayedProduce"], 10)],
        populations: &[delayed(&["DelayedProduce"])],
        source: PURGATORY,
        fields: &["DelayedProduce.*"],
        cause: [
            "Produce requests wait in the purgatory for their followers, and completed ones stay until it is purged.",
            "Produce 请求在 purgatory 中等待副本，已完成的也要等到清理时才释放。",
        ],
        fixes: &[
            SET.sets(&[("producer.purgatory.purge.interval.requests", Fixed(100))]),
            online("check for slow followers", "检查落后的副本"),
        ],
        ..ROW
    },
    Cause {
        id: "fetch-purgatory",
        conditions: &[Multiplies(&["DelayedFetch", "DelayedShareFetch"], 10)],
        populations: &[
            delayed(&["DelayedFetch", "DelayedRemoteFetch", "DelayedShareFetch"]).or(Gauge::PurgatorySize)
        ],
        source: PURGATORY,
        fields: &["DelayedFetch.*", "DelayedShareFetch.*"],
        counts: "DelayedFetch",
        cause: [
            "Fetch requests wait in the purgatory, and completed ones stay until it is purged.",
            "Fetch 请求在 purgatory 中等待，已完成的也要等到清理时才释放。",
        ],
        fixes: &[
            SET.sets(&[("fetch.purgatory.purge.interval.requests", Fixed(100))]),
            online("lower the consumers' {0}", "降低消费者的 {0}").sets(&[("fetch.max.wait.ms", Lower)]),
        ],
        ..ROW
    },
    Cause {
        id: "cleaner",
        conditions: &[BUFFERS],
        fields: &["SkimpyOffsetMap.bytes"],
        methods: &["SkimpyOffsetMap.<init>"],
        is_fixed: true,
        cause: CLEANER,
        fixes: &[SET.sets(&[("log.cleaner.dedupe.buffer.size", Each)]).tested_by("cleaner_threads")
                .costs("a partition with many keys then needs more passes to be compacted", "键很多的分区需要更多轮才能完成压缩"), RAISE_HEAP],
        ..ROW
    },
    FETCHES,
    PRODUCER_BUFFER,
    SPLIT_BATCHES,
    Cause {
        id: "sink-batch",
        conditions: &[Multiplies(&["SinkRecord"], 2)],
        side: Some(Side::Consumer),
        passes_records: true,
        shared_by: Some(Sharers::TASKS),
        fields: &["WorkerSinkTask.messageBatch"],
        cause: [
            "A sink task converts all records of a poll before it delivers them.",
            "Sink 任务先转换一次 poll 的全部记录再交付。",
        ],
        fixes: &[SMALLER_POLLS, RAISE_HEAP],
        ..ROW
    },
    Cause {
        id: "streams-cache",
        conditions: &[Multiplies(&["LRUNode"], 10)],
        passes_records: true,
        shared_by: Some(Sharers::STREAMS),
        fields: &["ThreadCache.caches", "NamedCache.*"],
        counts: "LRUCacheEntry",
        cause: ["The record cache of Kafka Streams is on the heap.", "Kafka Streams 的记录缓存位于堆上。"],
        fixes: &[restart(
            "set {0} (cache.max.bytes.buffering before 3.4)",
            "设置 {0}（3.4 之前为 cache.max.bytes.buffering）",
        )
        .sets(&[("statestore.cache.max.bytes", Each)]).tested_by("streams_cache")
                .costs("a smaller cache forwards more intermediate results, and writes more to the changelog", "缓存越小，向下游转发的中间结果和写入 changelog 的记录就越多")],
        ..ROW
    },
    Cause {
        id: "streams-store",
        conditions: &[Multiplies(&["Bytes", "byte[]"], 10)],
        fields: &[
            "InMemoryKeyValueStore.map",
            "InMemoryWindowStore.segmentMap",
            "InMemorySessionStore.endTimeMap",
            "MemoryLRUCache.map",
        ],
        cause: [
            "An in-memory state store of Kafka Streams keeps its data on the heap. That may include expired windows, which stay while \
             an iterator is open.",
            "Kafka Streams 的内存状态存储把数据放在堆上。其中可能有已过期的窗口：只要还有迭代器未关闭，它们就会保留。",
        ],
        fixes: &[restart(
            "use a persistent store or a shorter retention; if it has more entries than its retention explains, close its iterators",
            "改用持久化存储或更短的保留时间；若条目数超出保留时间所能解释的范围，则关闭其迭代器",
        )
                .costs("a persistent store needs disk and native memory; a shorter retention drops older data", "持久化存储需要磁盘和堆外内存；缩短保留时间会丢弃较早的数据")],
        ..ROW
    },
    Cause {
        id: "streams-suppression",
        conditions: &[Multiplies(&["BufferValue", "BufferKey", "Bytes"], 10)],
        shared_by: Some(Sharers::SUPPRESSIONS),
        fields: &[
            "InMemoryTimeOrderedKeyValueBuffer.index",
            "InMemoryTimeOrderedKeyValueBuffer.sortedMap",
            "InMemoryTimeOrderedKeyValueChangeBuffer.index",
            "InMemoryTimeOrderedKeyValueChangeBuffer.sortedMap",
        ],
        cause: [
            "A suppress() of Kafka Streams buffers its records on the heap.",
            "Kafka Streams 的 suppress() 在堆上缓冲记录。",
        ],
        fixes: &[restart(
            "for the final results of a window, replace suppress() with `emitStrategy(EmitStrategy.onWindowClose())` before the \
             aggregation; if early results are acceptable, use `Suppressed.untilTimeLimit(time, BufferConfig.maxBytes({each}L))`",
            "若只要窗口的最终结果，去掉 suppress()，并在聚合之前调用 `emitStrategy(EmitStrategy.onWindowClose())`；\
             若可接受提前输出，则使用 `Suppressed.untilTimeLimit(time, BufferConfig.maxBytes({each}L))`",
        )],
        ..ROW
    },
    Cause {
        id: "streams-input",
        conditions: &[Multiplies(&["StampedRecord", "ConsumerRecord"], 2)],
        passes_records: true,
        fields: &["RecordQueue.fifoQueue"],
        cause: [
            "Kafka Streams buffers the input records of each partition.",
            "Kafka Streams 为每个分区缓冲输入记录。",
        ],
        fixes: &[restart("lower {0} and {1}", "降低 {0} 和 {1}")
            .sets(&[("buffered.records.per.partition", Lower), ("max.poll.records", Lower)])],
        ..ROW
    },
    Cause {
        id: "streams-iterators",
        conditions: &[Multiplies(&["Iterator", "IteratorWrapper"], 10)],
        areas: &[Area::Native],
        populations: &[many(
            500,
            &["rocksdb.RocksIterator"],
            1 << 20,
            ["RocksDB iterators", "RocksDB 迭代器"],
        )],
        fields: &[
            "InMemoryWindowStore.openIterators",
            "InMemorySessionStore.openIterators",
            "RocksDBStore.openIterators",
            "LogicalKeyValueSegment.openIterators",
            "MeteredKeyValueStore.openIterators",
            "MeteredWindowStore.openIterators",
            "MeteredSessionStore.openIterators",
            "OpenIterators.openIterators",
        ],
        cause: [
            "A state store keeps every iterator until the application closes it.",
            "状态存储保留每个迭代器，直到应用将其关闭。",
        ],
        fixes: &[restart(
            "close every iterator that the store returns, for example with try-with-resources",
            "关闭存储返回的每个迭代器，例如使用 try-with-resources",
        )],
        ..ROW
    },
    Cause {
        id: "source-offsets",
        conditions: &[Multiplies(&["SubmittedRecord"], 100)],
        fields: &["SubmittedRecords.records"],
        shared_by: Some(Sharers::TASKS),
        cause: [
            "A source task commits offsets in order, so one unacknowledged record keeps the offsets of all later ones.",
            "Source 任务按顺序提交位移，一条未确认的记录会使其后所有记录的位移都被保留。",
        ],
        fixes: &[
            restart(
                "upgrade Connect from 3.2.0 to 3.2.1 or later: with errors.tolerance=all, it never acknowledges a rejected record (KAFKA-14079)",
                "把 Connect 从 3.2.0 升级到 3.2.1 或更高：errors.tolerance=all 时，它从不确认被拒绝的记录（KAFKA-14079）",
            )
            .when(Release("3.2.0")),
            online(
                "find in the worker's log why a record is not acknowledged, such as an offline partition, and restart the task",
                "在 Worker 日志中查明记录未被确认的原因（如分区离线），然后重启任务",
            ),
        ],
        ..ROW
    },
    Cause {
        id: "coordinator-buffers",
        conditions: &[BUFFERS],
        fields: &[
            "CoordinatorRuntime$CoordinatorContext.bufferSupplier",
            "CoordinatorRuntime$CoordinatorBatch.buffer",
        ],
        methods: &["CoordinatorRuntime$CoordinatorContext.maybeAllocateNewBatch"],
        counts: "CoordinatorRuntime$CoordinatorContext",
        shared_by: Some(Sharers::COORDINATORS),
        cause: [
            "The coordinator keeps a buffer of up to the largest batch size for each partition of __consumer_offsets.",
            "协调器为 __consumer_offsets 的每个分区保留一个缓冲区，最大可达批次大小的上限。",
        ],
        fixes: &[
            restart(
                "set {0}; a topic with larger batches then needs its own max.message.bytes",
                "设置 {0}；批次更大的主题须单独设置 max.message.bytes",
            )
            .sets(&[("message.max.bytes", Each)]),
            restart(
                "upgrade from Kafka 4.0.0, which always allocates the whole buffer (KAFKA-19427)",
                "升级 Kafka：4.0.0 总是分配整个缓冲区（KAFKA-19427）",
            )
            .when(Release("4.0.0")),
            restart("lower {0} of the topic __consumer_offsets", "降低主题 __consumer_offsets 的 {0}")
                .sets(&[("max.message.bytes", Lower)]),
        ],
        ..ROW
    },
    Cause {
        id: "metadata-batches",
        conditions: &[BUFFERS],
        fields: &[
            "BatchMemoryPool.free",
            "BatchBuilder.initialBuffer",
            "BatchAccumulator$CompletedBatch.initialBuffer",
        ],
        is_fixed: true,
        cause: [
            "The controller takes 8 MiB for each batch of metadata until it is committed.",
            "控制器为每批元数据占用 8 MiB，直到其被提交。",
        ],
        fixes: &[restart(
            "raise -Xmx, and check that the other controllers keep up",
            "提高 -Xmx，并检查其他控制器是否跟得上",
        )
        .sets(&[(HEAP, Higher)])],
        ..ROW
    },
    Cause {
        id: "new-partitions",
        conditions: &[OnFailedStack],
        methods: &[
            "StripedReplicaPlacer.place",
            "ReplicationControlManager.createPartitions",
            "ReplicationControlManager.createTopic",
        ],
        cause: [
            "The controller builds all new partitions of a request in memory before it checks their number.",
            "控制器先在内存中构建请求的全部新分区，然后才检查其数量。",
        ],
        fixes: &[online(
            "correct the number of partitions in the request that creates or extends the topic",
            "更正创建或扩容主题的请求中的分区数",
        )],
        ..ROW
    },
    Cause {
        id: "declared-records",
        conditions: &[OnFailedStack],
        methods: &["DefaultRecord.readFrom"],
        frames: r"\.DefaultRecord\.read|DataLogInputStream\.nextBatch|SnappyInputStream\.hasNextChunk",
        cause: [
            "A small compressed batch can declare records of any size, and the broker allocates that size (CVE-2026-114349).",
            "很小的压缩批次可以声明任意大的记录，而 Broker 会照此分配内存（CVE-2026-114349）。",
        ],
        fixes: &[
            restart("upgrade to Kafka 4.2.2, 4.3.2 or 4.4.0, and set {0}", "升级到 Kafka 4.2.2、4.3.2 或 4.4.0，并设置 {0}")
                .sets(&[("max.decompressed.message.bytes", Transfer)])
                .costs(STORED_RECORD[0], STORED_RECORD[1])
                .when(Before(CHECKS_SIZES)),
            SET.sets(&[("max.decompressed.message.bytes", Transfer)])
                .costs(STORED_RECORD[0], STORED_RECORD[1])
                .when(Since(CHECKS_SIZES)),
            CHECK_SIZES,
        ],
        ..IN_BROKER
    },
    Cause {
        id: "declared-fields",
        conditions: &[Any(&[OnFailedStack, Multiplies(&["RawTaggedField"], 1_000)])],
        frames: r"\.message\.\w+RequestData[\w$]*\.read$|[uU]nknownTaggedField",
        populations: &[many(100_000, &["RawTaggedField"], 64, ["tagged fields", "带标签的字段"])],
        cause: [
            "A small request can declare millions of elements or tagged fields, and the broker allocates them (CVE-2026-111108, CVE-2026-111115).",
            "很小的请求可以声明数百万个元素或带标签的字段，而 Broker 会照此分配内存（CVE-2026-111108、CVE-2026-111115）。",
        ],
        fixes: &[
            restart("upgrade to Kafka 4.2.2, 4.3.2 or 4.4.0", "升级到 Kafka 4.2.2、4.3.2 或 4.4.0")
                .costs("a request can declare more than any heap", "请求声明的大小可以超过任何堆")
                .when(Before(CHECKS_SIZES)),
            CHECK_SIZES,
        ],
        ..IN_BROKER
    },
    Cause {
        id: "large-record",
        conditions: &[OnFailedStack],
        methods: &["DefaultRecord.readFrom"],
        cause: [
            "A compressed record is allocated at its decompressed size, which no fetch or batch setting limits.",
            "压缩的记录按解压后的大小分配，拉取和批次的配置都限制不了它。",
        ],
        fixes: &[restart(
            "make the producer send smaller records; to read this one, raise -Xmx",
            "让生产者发送更小的记录；若要读取这条记录，则提高 -Xmx",
        )
        .sets(&[(HEAP, Higher)])],
        ..ROW
    },
    Cause {
        id: "connections",
        conditions: &[IDLE_CONNECTIONS],
        fields: &[
            "Selector.channels",
            "KafkaChannel.*",
            "SslTransportLayer.*",
            "PlaintextTransportLayer.*",
            "SaslServerAuthenticator.*",
        ],
        counts: "KafkaChannel",
        leads_anywhere: true,
        cause: [
            "Every open connection keeps buffers on the heap, about 50 KiB with TLS.",
            "每个打开的连接都在堆上保留缓冲区，使用 TLS 时约 50 KiB。",
        ],
        fixes: &[
            online("set {0}; further clients then wait for a connection", "设置 {0}；更多的客户端须等待连接")
                .sets(&[("max.connections", Entries)])
                .costs("further clients then wait until a connection closes", "更多的客户端要等到有连接关闭"),
            CLOSE_CONNECTIONS,
        ],
        ..IN_BROKER
    },
    // This row only gathers the metrics into one holder. Their cause depends on whose they are.
    Cause {
        id: "metrics",
        fields: &["kafka.common.metrics.", "kafka.common.telemetry.", "MetricName.*"],
        counts: "KafkaMetric",
        leads_anywhere: true,
        ..ROW
    },
    SINK,
    POLLED,
    ONE_POLL,
    Cause {
        id: "seccomp",
        areas: &[Area::Threads],
        traces: &["pthread_create failed (EPERM)"],
        cause: [
            "EPERM is not a lack of memory: the seccomp profile of an old container runtime blocks clone3, which newer \
             images use to start threads.",
            "EPERM 并非内存不足：旧版容器运行时的 seccomp 配置拦截了 clone3，而较新的镜像用它创建线程。",
        ],
        fixes: &[restart(
            "upgrade the container runtime and libseccomp, or use a seccomp profile that allows clone3",
            "升级容器运行时和 libseccomp，或改用允许 clone3 的 seccomp 配置",
        )],
        source: "https://github.com/moby/moby/issues/42680",
        ..ROW
    },
    Cause {
        id: "group-purgatory",
        populations: &[delayed(&["DelayedHeartbeat", "DelayedJoin"])],
        cause: ["Group members wait in the purgatory.", "消费组成员在 purgatory 中等待。"],
        fixes: &[restart(
            "find the consumer group that keeps rebalancing, and set group.max.size",
            "找出反复再均衡的消费组，并设置 group.max.size",
        )],
        source: PURGATORY,
        ..ROW
    },
    Cause {
        id: "codec-streams",
        areas: &[Area::Native],
        // A `ZStreamRef` stays reachable until its memory is freed, even if its owner is garbage.
        populations: &[
            many(100, &["zip.Deflater", "zip.Deflater$DeflaterZStreamRef"], 300 << 10, ["zlib Deflaters", "zlib Deflater"]),
            many(1_000, &["zip.Inflater", "zip.Inflater$InflaterZStreamRef"], 48 << 10, ["zlib Inflaters", "zlib Inflater"]),
            many(50, ZSTD, 2 << 20, ["zstd contexts", "zstd 上下文"]),
        ],
        cause: [
            "Each keeps native memory until it is closed, and is too small on the heap to cause a garbage collection.",
            "它们在关闭前一直占用本地内存，而在堆上又小得不足以触发垃圾回收。",
        ],
        fixes: &[restart(
            "close every compression stream, and call `end()` on every Deflater and Inflater that the application creates",
            "关闭每个压缩流，并对应用创建的每个 Deflater 和 Inflater 调用 `end()`",
        )],
        ..ROW
    },
    Cause {
        id: "thread-stacks",
        areas: &[Area::Native],
        populations: &[many(500, &["lang.Thread"], 256 << 10, ["threads", "线程"])],
        cause: ["Each thread has a stack in native memory.", "每个线程的栈都位于本地内存中。"],
        fixes: &[restart(
            "run the application's tasks in one pool of a fixed size, and shut down unused executors",
            "让应用的任务共用一个固定大小的线程池，并关闭不再使用的线程池",
        )],
        ..ROW
    },
    Cause {
        id: "leaked-clients",
        areas: &[Area::Threads],
        frames: r"Kafka(?:Producer|AdminClient)\.(?:<init>|createInternal)|\.startHeartbeatThread",
        cause: [
            "The thread was for a new Kafka client, which suggests a leak of clients; otherwise a thread limit is too low.",
            "该线程属于新建的 Kafka 客户端，可能存在客户端泄漏；否则是线程数上限过低。",
        ],
        fixes: &[CLOSE_CLIENTS],
        ..ROW
    },
    Cause {
        frames: r"tieredstorage\.storage\.gcs\..*[uU]pload",
        buffer: part("upload.chunk.size", "rsm.config.storage.gcs.resumable.upload.chunk.size", 8 << 20),
        ..UPLOAD
    },
    Cause {
        frames: r"tieredstorage\.storage\.azure\..*[uU]pload",
        buffer: part("upload.block.size", "rsm.config.storage.azure.upload.block.size", 5 << 20),
        ..UPLOAD
    },
    Cause {
        frames: r"tieredstorage\..*(?:[uU]pload|MultiPart|copyLogSegment)",
        buffer: part("upload.part.size", "rsm.config.storage.s3.multipart.upload.part.size", 5 << 20),
        ..UPLOAD
    },
    Cause {
        id: "s3-sink",
        is_client: true,
        frames: r"^io\.confluent\.connect\.s3\.",
        buffer: Some(PART),
        cause: [
            "The S3 sink holds one buffer for each open output file, that is for each topic partition and partitioner value.",
            "S3 Sink 为每个打开的输出文件（每个分区与分区器取值的组合）持有一个缓冲区。",
        ],
        fixes: &[online(
            "keep fewer files open, each with its s3.part.size: use a coarser partitioner, rotate sooner, or add workers",
            "减少同时打开的文件（每个占用 s3.part.size）：改用更粗的分区器、更早轮转，或增加 Worker",
        )],
        source: "https://github.com/confluentinc/kafka-connect-storage-cloud/blob/master/kafka-connect-s3/src/main/java/io/confluent/connect/s3/storage/S3OutputStream.java",
        ..ROW
    },
    Cause {
        id: "debezium-transaction-buffer",
        conditions: &[Multiplies(&["Event", "Transaction"], 100)],
        is_client: true,
        frames: r"^io\.debezium\.connector\.oracle\.logminer\.",
        cause: [
            "Debezium's Oracle connector keeps every open transaction on the heap until it commits, so a large one can fill it.",
            "Debezium 的 Oracle 连接器把未提交的事务全部保存在堆上，大事务可能占满堆。",
        ],
        fixes: &[online(
            "set log.mining.buffer.type to a buffer that is stored on disk, or commit smaller transactions",
            "把 log.mining.buffer.type 设为存放在磁盘上的缓冲区，或改用更小的事务",
        )],
        source: "https://github.com/debezium/debezium/pull/3549",
        ..ROW
    },
    Cause {
        id: "oracle-jdbc-buffers",
        is_client: true,
        frames: r"^oracle\.(?:jdbc|sql|net)\.",
        cause: [
            "Oracle's JDBC driver buffers a whole fetch for each open cursor: the fetch size times the width of a row.",
            "Oracle 的 JDBC 驱动为每个打开的游标缓冲一整次拉取：fetch size 乘以行宽。",
        ],
        fixes: &[online(
            "read fewer rows from the cursor at a time: lower the fetch size (batch.max.rows, defaultRowPrefetch), or \
             select fewer wide columns",
            "减少每次从游标读取的行数：降低 fetch size（batch.max.rows、defaultRowPrefetch），或少选宽列",
        )],
        source: "https://docs.oracle.com/cd/A87860_01/doc/java.817/a83724/resltse5.htm",
        ..ROW
    },
    Cause {
        id: "jdbc-result",
        conditions: &[Multiplies(&["Tuple", "Row", "Packet", "byte[]"], 100)],
        is_client: true,
        frames: r"^(?:com\.mysql|org\.mariadb|org\.postgresql|com\.microsoft\.sqlserver|net\.sourceforge\.jtds)\..*(?:Result[sS]et|readAllResults|nextRow|receiveTuple|TDSCommand\.detach|TDSReader|executeQuery)|\.connect\.jdbc\.source\.",
        cause: [
            "The JDBC driver loads the whole result of a query unless it uses a cursor, whatever the connector's batch size.",
            "除非使用游标，JDBC 驱动会载入查询的全部结果，与连接器的批次大小无关。",
        ],
        fixes: &[online(
            "make the driver use a cursor: add useCursorFetch=true (MySQL) or selectMethod=cursor (SQL Server) to the \
             connection URL; PostgreSQL needs a fetch size and autocommit off",
            "让驱动使用游标：在连接 URL 中加入 useCursorFetch=true（MySQL）或 selectMethod=cursor（SQL Server）；PostgreSQL 需设置 fetch size 并关闭 autocommit",
        )],
        source: "https://github.com/confluentinc/kafka-connect-jdbc/issues/34",
        ..ROW
    },
    Cause {
        id: "debezium-schemas",
        conditions: &[Multiplies(&["TableImpl", "TableSchema", "HistoryRecord", "Document"], 100)],
        is_client: true,
        frames: r"^io\.debezium\.relational\.history\.",
        cause: [
            "Debezium's schema history keeps the schema of every table by default, captured or not.",
            "Debezium 的 schema 历史默认保存所有表的 schema，无论是否捕获。",
        ],
        fixes: &[restart(
            "raise -Xmx; for a new history, enable schema.history.internal.store.only.captured.tables.ddl",
            "提高 -Xmx；新建历史时启用 schema.history.internal.store.only.captured.tables.ddl",
        )
        .sets(&[(HEAP, Higher)])],
        source: "https://github.com/debezium/debezium/blob/main/debezium-core/src/main/java/io/debezium/relational/history/SchemaHistory.java",
        ..ROW
    },
    Cause {
        id: "debezium-queue",
        conditions: &[Multiplies(&["Event", "SourceRecord"], 2)],
        passes_records: true,
        filler: "base.ChangeEventQueue",
        shared_by: Some(Sharers::CHANGE_QUEUES),
        is_client: true,
        frames: r"^io\.debezium\.",
        cause: [
            "By default, Debezium limits its queue of change events and its batches by count, not by bytes, so large rows can fill the heap.",
            "Debezium 的变更事件队列默认只限条数、不限字节，大行可能占满堆。",
        ],
        fixes: &[online("set {0} and {1} in the connector", "在连接器中设置 {0} 和 {1}")
            .sets(&[("max.queue.size.in.bytes", Each), ("max.batch.size", EntriesUpTo(2_048))])
            .tested_by("change_queue")],
        source: "https://github.com/debezium/debezium/blob/main/debezium-core/src/main/java/io/debezium/connector/base/ChangeEventQueue.java",
        ..ROW
    },
    Cause {
        areas: &[Area::Direct],
        cause: [
            "Flink computes the direct memory limit itself, and by default reserves none of it for connectors.",
            "Flink 自行计算直接内存上限，默认不为连接器预留。",
        ],
        fixes: &[restart(
            "raise taskmanager.memory.task.off-heap.size",
            "提高 taskmanager.memory.task.off-heap.size",
        )],
        ..FLINK
    },
    Cause {
        areas: &[Area::Native],
        cause: [
            "Flink divides the container itself; native libraries need its JVM overhead, and RocksDB its managed memory.",
            "Flink 自行划分容器内存；本地库使用其 JVM overhead，RocksDB 使用其托管内存。",
        ],
        fixes: &[restart(
            "raise taskmanager.memory.jvm-overhead.max and its fraction; with RocksDB, also taskmanager.memory.managed.size",
            "提高 taskmanager.memory.jvm-overhead.max 及其比例；使用 RocksDB 时还要提高 taskmanager.memory.managed.size",
        )],
        ..FLINK
    },
    Cause {
        areas: &[Area::Metaspace],
        cause: ["Flink sets the Metaspace limit itself.", "Flink 自行设置 Metaspace 上限。"],
        fixes: &[restart(
            "raise taskmanager.memory.jvm-metaspace.size",
            "提高 taskmanager.memory.jvm-metaspace.size",
        )],
        ..FLINK
    },
    Cause {
        cause: ["Flink computes the heap size itself.", "Flink 自行计算堆大小。"],
        fixes: &[restart(
            "raise taskmanager.memory.task.heap.size",
            "提高 taskmanager.memory.task.heap.size",
        )],
        ..FLINK
    },
    Cause {
        id: "rocksdb",
        areas: &[Area::Native],
        is_client: true,
        frames: r"^org\.rocksdb\.",
        // By default, a store has a cache of 50 MiB and three write buffers of 16 MiB.
        populations: &[many(1, STORES, 98 << 20, ["RocksDB stores", "RocksDB 存储"])],
        traces: &[
            "RocksDB",
            "rocksdb",
            "ROCKSDB",
            "Opening store ",
            "-StreamThread-",
            "Kafka Streams",
            "org.apache.kafka.streams.",
            "num.stream.threads",
            "state.dir",
            "ksqldb",
            "ksqlDB",
            "ksql-server",
            "KSQL_",
        ],
        cause: [
            "With RocksDB, each state store of each partition has its own block cache and write buffers in \
             native memory, outside both limits.",
            "使用 RocksDB 时，每个分区的每个状态存储都在本地内存中有自己的块缓存和写缓冲区，不受这两个上限约束。",
        ],
        fixes: &[
            restart(
                "set rocksdb.config.setter to a class that gives all stores one LRUCache and WriteBufferManager of {each} bytes",
                "用 rocksdb.config.setter 指定一个类，让所有存储共用一个 {each} 字节的 LRUCache 和 WriteBufferManager",
            )
            .sets(&[(NATIVE, Each)])
            .when(Lacks("rocksdb.WriteBufferManager")),
            restart(
                "in the class of rocksdb.config.setter, keep the cache and the WriteBufferManager in static fields, and lower them to {each} bytes",
                "在 rocksdb.config.setter 的类中，把缓存和 WriteBufferManager 放在静态字段里，并降到 {each} 字节",
            )
            .sets(&[(NATIVE, Each)])
            .when(Has("rocksdb.WriteBufferManager")),
        ],
        source: "https://kafka.apache.org/44/streams/developer-guide/memory-mgmt/",
        ..ROW
    },
];

/// Rows that say more than the one which the holder's field nominates.
pub(crate) static SPECIFIC: &[Cause] = &[
    CLOSED_CLIENTS,
    FRAMEWORK_CLIENTS,
    OPEN_CLIENTS,
    ONE_POLL,
    GROUP_MEMBERS,
    CLIENT_METRICS,
    TOPIC_METRICS,
    CONNECTIONS_OF_ONE,
];

/// Rows for what ends with one operation, whichever field has it.
pub(crate) static OPERATIONS: &[Cause] = &[
    Cause {
        id: "concurrent-operations",
        conditions: &[InSeveralThreads],
        cause: [
            "Several threads were each handling a request, a record or a batch, and they need this memory until they finish.",
            "多个线程正各自处理一个请求、记录或批次，在处理完之前需要这些内存。",
        ],
        fixes: &[restart(
            "give each call of {method} less data, or run fewer of them at once; if it is all needed, raise -Xmx",
            "减少 {method} 每次调用处理的数据，或减少同时进行的调用；若确实都需要，则提高 -Xmx",
        )
        .sets(&[(HEAP, Higher)])],
        ..ROW
    },
    Cause {
        id: "one-record",
        conditions: &[During(Input::Record)],
        cause: ["One record needs this memory, and nothing is kept after it.", "这些内存是单条记录所需，处理完后不会保留。"],
        fixes: &[restart(
            "make the producer send smaller records, or handle them with less memory; to get this one through {method}, raise -Xmx",
            "让生产者发送更小的记录，或减少处理它所需的内存；若要让这条记录通过 {method}，则提高 -Xmx",
        )
        .sets(&[(HEAP, Higher)])],
        ..ROW
    },
    Cause {
        id: "one-batch",
        conditions: &[During(Input::Batch)],
        cause: [
            "One call of a connector's task needs this memory, and nothing is kept after it.",
            "这些内存是连接器任务的单次调用所需，调用结束后不会保留。",
        ],
        fixes: &[restart(
            "lower the connector's batch size, so that {method} handles less data at once; if it is all needed, raise -Xmx",
            "降低连接器的批次大小，使 {method} 每次处理更少的数据；若确实都需要，则提高 -Xmx",
        )
        .sets(&[(HEAP, Higher)])],
        ..ROW
    },
    Cause {
        id: "one-request",
        conditions: &[During(Input::Request)],
        cause: ["One request needs this memory, and nothing is kept after it.", "这些内存是单个请求所需，处理完后不会保留。"],
        fixes: &[restart(
            "make the client ask for less in one request; to get this one through {method}, raise -Xmx",
            "让客户端减少单个请求的内容；若要让这个请求通过 {method}，则提高 -Xmx",
        )
        .sets(&[(HEAP, Higher)])],
        ..ROW
    },
];

/// Rows for a field that no row lists.
pub(crate) static GENERAL: &[Cause] =
    &[BLOCKED_SENDS, EXECUTOR, VIRTUAL_THREADS, JVM_TABLE, SOURCE_BATCH, SINK, POLLED, PER_THREAD];

/// What the report says besides the facts if no row fits.
pub(crate) static UNEXPLAINED: Cause = Cause {
    id: "unknown",
    cause: ["The cause is not one that the doctor knows.", "这不是 doctor 已知的原因。"],
    fixes: &[
        restart(
            "upgrade {kafka} to the latest patch release if {field} has entries that nothing needs; otherwise reduce the load that fills it",
            "若 {field} 中有不再需要的条目，把 {kafka} 升级到最新的补丁版本；否则减少填充它的负载",
        )
        .when(Holder(OutgrowsOwners)),
        restart(
            "reduce the load that fills {field}, or upgrade if Kafka's issues report a leak in it; if it is all needed, raise -Xmx",
            "减少填充 {field} 的负载，或在 Kafka 的问题列表中有其泄漏报告时升级；若确实都需要，则提高 -Xmx",
        )
        .sets(&[(HEAP, Higher)])
        .when(Holder(All(&[OfKafka, Not(&OutgrowsOwners)]))),
        restart(
            "find the code that adds to {field}; the stack and the largest classes may show it",
            "找出向 {field} 添加内容的代码；堆栈和最大的类可作线索",
        )
        .when(Holder(OfJdk)),
        restart(
            "bound {field}, or remove its entries when they are no longer needed",
            "限制 {field} 的大小，或及时移除不再需要的条目",
        )
        .when(Holder(Not(&Any(&[OfKafka, OfJdk, OnFailedStack])))),
        restart(
            "bound {field}, or remove its entries when they are no longer needed; if one call of {method} builds it, give \
             that call less input",
            "限制 {field} 的大小，或及时移除不再需要的条目；若它由 {method} 的单次调用生成，则减少该调用的输入",
        )
        .when(Holder(All(&[OnFailedStack, Not(&Any(&[OfKafka, OfJdk]))]))),
        RAISE_HEAP.when(Holder(Any(&[OF_APPLICATION, OutgrowsOwners]))),
    ],
    ..ROW
};

const CLOSED_CLIENTS: Cause = Cause {
    id: "closed-clients",
    conditions: &[STATE_OF_CLIENTS, ClosedClients],
    cause: ["Clients stay on the heap although they were closed.", "客户端虽已关闭，却仍留在堆上。"],
    fixes: &[
        restart("reuse one client instead of creating new ones", "复用同一个客户端，而不是不断新建"),
        restart(
            "make {keeper} release closed clients; if it is a library's, upgrade or remove that library",
            "让 {keeper} 释放已关闭的客户端；若它属于第三方库，则升级或移除该库",
        )
        .when(Holder(HasKeeper)),
    ],
    ..ROW
};

const FRAMEWORK_CLIENTS: Cause = Cause {
    id: "leaked-clients",
    conditions: &[STATE_OF_CLIENTS, OpenClients, Framework],
    cause: [
        "The number of open clients suggests a leak, unless the process needs them all.",
        "打开的客户端数量表明很可能存在泄漏，除非进程确实都需要。",
    ],
    fixes: &[
        restart(
            "upgrade {framework}, which keeps the clients; if the application keeps creating its factories, containers or \
             instances, reuse or stop those",
            "升级持有这些客户端的 {framework}；若应用在不断创建它的工厂、容器或实例，则复用或停止它们",
        )
        .when(Holder(HasKeeper)),
        restart(
            "upgrade {framework} if it creates the clients; if the application creates them or their factories, reuse or close those",
            "若客户端由 {framework} 创建，则将其升级；若客户端或其工厂由应用创建，则复用或关闭它们",
        )
        .when(Holder(Not(&HasKeeper))),
        RAISE_HEAP,
    ],
    ..ROW
};

const GROUP_MEMBERS: Cause = Cause {
    id: "group-members",
    conditions: &[In("groups"), Multiplies(MEMBERS, 100)],
    cause: [
        "The coordinator keeps every member of a group until its session or the rebalance ends.",
        "协调器保留消费组的每个成员，直到其会话或再均衡结束。",
    ],
    fixes: &[
        SET.sets(&[("group.max.size", EntriesOfOne)])
            .costs("a group then rejects further members", "此后消费组会拒绝更多的成员")
            .when(Holder(Not(&NEW_PROTOCOL))),
        SET.sets(&[("group.consumer.max.size", EntriesOfOne)])
            .costs("a group then rejects further members", "此后消费组会拒绝更多的成员")
            .when(Holder(NEW_PROTOCOL)),
        online(
            "find the clients that keep joining as new members, and upgrade or stop them",
            "找出不断以新成员身份加入的客户端，并将其升级或停止",
        ),
    ],
    ..ROW
};
const NEW_PROTOCOL: Condition = Multiplies(&["ConsumerGroupMember"], 1);

const BLOCKED_SENDS: Cause = Cause {
    id: "blocked-sends",
    conditions: &[WaitsForProducer],
    cause: [
        "The producer blocks while the brokers do not take its records, so later sends queue up outside buffer.memory.",
        "Broker 不接收记录时生产者会阻塞，之后的发送便在 buffer.memory 之外排队。",
    ],
    fixes: &[
        restart(
            "limit the application's outstanding sends, such as with a `new Semaphore({entries})` that each callback releases",
            "限制应用中未完成的发送数，例如使用 `new Semaphore({entries})`，并在每个回调中释放",
        ),
        online("check that the brokers are reachable and keep up", "检查 Broker 是否可达、是否跟得上"),
        PAUSE,
    ],
    ..ROW
};

const EXECUTOR: Cause = Cause {
    id: "executor-queue",
    conditions: &[
        Field("ThreadPoolExecutor.workQueue"),
        OF_APPLICATION,
        Not(&Contains("ScheduledFutureTask")),
    ],
    cause: [
        "Tasks are submitted to an executor faster than it runs them.",
        "向线程池提交任务的速度快于其执行速度。",
    ],
    fixes: &[
        restart(
            "bound the queue of {field}, with `new ArrayBlockingQueue<>({entries})` and `new CallerRunsPolicy()`",
            "用 `new ArrayBlockingQueue<>({entries})` 和 `new CallerRunsPolicy()` 限制 {field} 的队列长度",
        ),
        LIMIT_CLIENTS,
        PAUSE,
    ],
    ..ROW
};

const VIRTUAL_THREADS: Cause = Cause {
    id: "virtual-threads",
    conditions: &[Field("jdk.internal.vm.Continuation.tail"), Multiplies(&["Continuation"], 2)],
    cause: [
        "Virtual threads keep their stacks in the heap while they wait.",
        "虚拟线程在等待期间把栈保存在堆中。",
    ],
    fixes: &[
        restart(
            "limit the number of virtual threads that exist at once, for example with a Semaphore",
            "限制同时存在的虚拟线程数量，例如使用 Semaphore",
        ),
        RAISE_HEAP,
    ],
    ..ROW
};

const SINK: Cause = Cause {
    id: "sink-buffer",
    conditions: &[Multiplies(&["SinkRecord"], 1), OF_APPLICATION],
    passes_records: true,
    is_client: true,
    populations: &[many(
        5_000,
        &["SinkRecord", "InternalSinkRecord"],
        RECORD_BYTES,
        ["SinkRecords", "SinkRecord"],
    )],
    source: kafka!("connect/runtime/src/main/java/org/apache/kafka/connect/runtime/WorkerSinkTask"),
    shared_by: Some(Sharers::TASKS),
    cause: [
        "A Connect sink task keeps the records that it has received, for example until it flushes.",
        "Connect 的 Sink 任务保留着已收到的记录，例如直到刷写为止。",
    ],
    fixes: &[
        restart(
            "set {0} in the worker, so that the task flushes {field} sooner",
            "在 Worker 中设置 {0}，让任务更早刷写 {field}",
        )
        .sets(&[("offset.flush.interval.ms", Fixed(1_000))])
        .costs(
            "every connector of the worker then commits more often, and may write smaller files",
            "该 Worker 的所有连接器都会更频繁地提交，写出的文件可能更小",
        ),
        restart(
            "make the task remove the records from {field} when it flushes",
            "让任务在刷写时移除 {field} 中的记录",
        ),
        LIMIT_CLIENTS,
        online(
            "lower the connector's batch, flush or part size, or run fewer tasks on each worker",
            "降低连接器的批次、刷写或分片大小，或减少每个 Worker 上的任务数",
        ),
    ],
    ..ROW
};

const CONNECTIONS_OF_ONE: Cause = Cause {
    id: "connections",
    conditions: &[In("connections"), IDLE_CONNECTIONS, OneSource],
    cause: [
        "One address has most of the open connections, and each keeps buffers on the heap, about 50 KiB with TLS.",
        "多数打开的连接来自同一个地址，每个连接都在堆上保留缓冲区，使用 TLS 时约 50 KiB。",
    ],
    fixes: &[
        online(
            "set {0}; further connections from an address are then refused",
            "设置 {0}；同一地址更多的连接将被拒绝",
        )
        .sets(&[("max.connections.per.ip", Entries)])
        .tested_by("tls_connections"),
        CLOSE_CONNECTIONS,
    ],
    ..ROW
};

const CLIENT_METRICS: Cause = Cause {
    id: "metrics",
    conditions: &[InBroker, QuotaMetrics, MANY_CLIENT_IDS],
    cause: [
        "Every client id has its own metrics. A broker with quotas keeps them for an hour after the last request.",
        "每个客户端 ID 都有自己的指标。设有配额的 Broker 在最后一次请求之后仍保留一小时。",
    ],
    fixes: &[online(
        "reuse clients, and give each application a stable client.id",
        "复用客户端，并让每个应用使用固定的 client.id",
    )],
    ..ROW
};

const TOPIC_METRICS: Cause = Cause {
    id: "metrics",
    conditions: &[In("metrics"), Not(&InBroker), Varied(SourceKind::Topic, 20)],
    cause: [
        "A client has metrics for each topic that it uses, and may keep them until it is closed.",
        "客户端为用到的每个主题保存指标，且可能一直保留到关闭。",
    ],
    fixes: &[
        restart(
            "use fewer topics, or regularly close and replace the producer or consumer",
            "减少主题数量，或定期关闭并替换生产者或消费者",
        ),
        RAISE_HEAP,
    ],
    ..ROW
};

const JVM_TABLE: Cause = Cause {
    id: "jvm-table",
    conditions: &[JvmTable],
    is_fixed: true,
    cause: [
        "The JDK keeps this table for the application's classes and jars.",
        "这是 JDK 为应用的类和 jar 保存的表。",
    ],
    fixes: &[restart(
        "raise -Xmx; if the table keeps growing, look for a class loader leak",
        "提高 -Xmx；若该表持续增长，则查找类加载器泄漏",
    )
    .sets(&[(HEAP, Higher)])],
    ..ROW
};

const POLLED: Cause = Cause {
    id: "polled-records",
    conditions: &[Multiplies(&["ConsumerRecord", "ConsumerRecords"], 1), OF_APPLICATION],
    passes_records: true,
    is_client: true,
    populations: &[many(5_000, &["ConsumerRecord"], RECORD_BYTES, ["ConsumerRecords", "ConsumerRecord"])],
    source: kafka!("clients/src/main/java/org/apache/kafka/clients/consumer/KafkaConsumer"),
    cause: [
        "The application or one of its libraries keeps records that a poll has already returned.",
        "应用或其使用的库保留着 poll 已经返回的记录。",
    ],
    fixes: &[
        restart(
            "bound {field}{capacity}, or pause the consumer while it is full",
            "限制 {field} 的大小{capacity}，或在其已满时暂停消费者",
        ),
        restart(
            "{field} keeps whole polls, so if a library has fixed its length, lower {0}",
            "{field} 保存的是整次 poll 的结果，若其长度由库固定，则降低 {0}",
        )
        .sets(&[("max.poll.records", Lower)])
        .when(Holder(Contains(".ConsumerRecords"))),
        LIMIT_CLIENTS,
    ],
    ..ROW
};

const ONE_POLL: Cause = Cause {
    id: "poll-result",
    conditions: &[
        Multiplies(&["ConsumerRecord"], 2),
        Any(&[Single("ConsumerRecords"), Field(".kafka.clients.consumer.internals.")]),
    ],
    filler: "consumer.KafkaConsumer",
    side: Some(Side::Consumer),
    passes_records: true,
    shared_by: Some(Sharers::CONSUMERS),
    cause: [
        "A consumer decompresses and deserializes all records of a poll at once, and no fetch setting limits their size.",
        "消费者一次性解压并反序列化一次 poll 的全部记录，拉取相关的配置限制不了它们的大小。",
    ],
    fixes: &[SMALLER_POLLS.tested_by("large_poll"), RAISE_HEAP],
    ..ROW
};

const PER_THREAD: Cause = Cause {
    id: "unknown",
    conditions: &[PerThread],
    cause: ["Each thread of a pool keeps its own.", "线程池中的每个线程各保留一份。"],
    fixes: &[
        restart("set {0}; the broker then does less work in parallel", "设置 {0}；Broker 的并行度会随之降低")
            .sets(&[(THREAD_COUNT, Entries)]),
        RAISE_HEAP,
    ],
    ..ROW
};

pub(crate) const FETCHES: Cause = Cause {
        id: "consumer-fetches",
        // Producers and admin clients receive their responses through the same classes.
        conditions: &[BUFFERS, Not(&Via(".Sender.")), Not(&Via(".KafkaAdminClient."))],
        side: Some(Side::Consumer),
        passes_records: true,
        methods: RECEIVING,
        shared_by: Some(Sharers::CONSUMERS),
        fields: &[
            "KafkaChannel.receive",
            "Selector.completedReceives",
            "NetworkReceive.buffer",
            "ClientResponse.responseBody",
            "FetchBuffer.*",
            "CompletedFetch.*",
            "Fetcher.completedFetches",
            "Fetcher.nextInLineFetch",
            "Fetcher$CompletedFetch.*",
            "ShareFetchBuffer.*",
        ],
        process: Some(Process::Client),
        cause: [
            "A consumer buffers a whole fetch from every broker.",
            "消费者为每个 Broker 缓冲一整次拉取的数据。",
        ],
        fixes: &[
            SET.sets(&[("fetch.max.bytes", Transfer)]).tested_by("consumer_fetches"),
            restart(
                "make the producers send smaller batches, because a batch is fetched whole; until then, raise -Xmx or run fewer consumers in this JVM",
                "让生产者发送更小的批次，因为批次总是整批拉取；在此之前，提高 -Xmx 或减少该 JVM 中的消费者",
            )
            .sets(&[(HEAP, Higher)]),
            LIMIT_CLIENTS,
        ],
        ..ROW
    };

pub(crate) const PRODUCER_BUFFER: Cause = Cause {
    id: "producer-buffer",
    conditions: &[Any(&[BUFFERS, Multiplies(&["ProducerBatch", "Thunk"], 1)])],
    side: Some(Side::Producer),
    passes_records: true,
    shared_by: Some(Sharers::PRODUCERS),
    fields: &["RecordAccumulator.*", "BufferPool.free", "Sender.inFlightBatches", "ProducerBatch.*"],
    counts: "ProducerBatch",
    cause: [
        "A producer's accumulator keeps unsent batches up to buffer.memory, and compression buffers and callbacks beyond that.",
        "生产者的累加器保留未发送的批次，最多 buffer.memory，压缩缓冲区和回调还要另算。",
    ],
    fixes: &[
        SET.sets(&[("buffer.memory", Transfer)]).tested_by("producer_buffer").costs(
            "every record must fit in buffer.memory, and each producer has a buffer of its own",
            "每条记录都必须放得进 buffer.memory，且每个生产者各有一个缓冲区",
        ),
        SMALLER_BATCHES.costs(
            "each partition takes a whole batch; smaller batches compress less well",
            "每个分区都占用一整个批次；批次越小，压缩效果越差",
        ),
        LIMIT_CLIENTS,
    ],
    ..ROW
};

/// Batches that come from a split are allocated outside the producer's pool.
pub(crate) const SPLIT_BATCHES: Cause = Cause {
    id: "producer-buffer",
    is_client: true,
    side: Some(Side::Producer),
    warning: "splitting and retrying",
    cause: [
        "The producer splits a batch above the topic's max.message.bytes again and again, and buffer.memory does not count the results.",
        "生产者反复拆分超过主题 max.message.bytes 的批次，而拆分的结果不计入 buffer.memory。",
    ],
    fixes: &[
        SMALLER_BATCHES,
        online(
            "raise the topic's max.message.bytes above batch.size",
            "把主题的 max.message.bytes 提高到 batch.size 以上",
        ),
    ],
    ..ROW
};

const SOURCE_BATCH: Cause = Cause {
    id: "source-batch",
    conditions: &[FilledByTask, Multiplies(&["SourceRecord"], 2)],
    passes_records: true,
    shared_by: Some(Sharers::TASKS),
    cause: [
        "A source task returned these records from one poll, and Connect keeps all of them until the last is sent.",
        "这些记录来自 Source 任务的同一次 poll，Connect 会一直保留它们，直到最后一条发出。",
    ],
    fixes: &[online(
        "lower the connector's batch size, so that {filler} returns at most {entries} records from a poll",
        "降低连接器的批次大小，使 {filler} 每次 poll 至多返回 {entries} 条记录",
    )],
    ..ROW
};
