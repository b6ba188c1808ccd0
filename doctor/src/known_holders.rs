//! A table of the fields that are known to hold much of a heap in Kafka 3.x and 4.x, with their fixes.
//!
//! The first row that matches a field wins. In the texts, `{field}` is the holder, `{eighth}` is an eighth of the heap,
//! `{fewer}` the number of entries that fit in that, `{fetch}` a fetch size that fits in the heap, and
//! `{requests}` the settings that bound requests in it.

use crate::graph::{Holder, short};

/// This many network clients without a consumer, producer or admin client indicate clients that were never closed.
const MANY_ORPHANS: u64 = 10;
/// A number of Kafka clients that is higher than a healthy process has.
const MANY_CLIENTS: u64 = 200;

/// The kind of process that a heap dump was taken from. Kafka's network classes have a different meaning in each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    Broker,
    Client,
    LeakingClient,
}

impl Process {
    /// Determines the kind of process. `count` gives the number of live instances of a Kafka class.
    pub(crate) fn of(count: impl Fn(&str) -> u64) -> Self {
        // An unclosed consumer is collected, but its metrics keep its `Selector` alive.
        let open = ["KafkaConsumer", "KafkaShareConsumer", "KafkaProducer", "KafkaAdminClient"].map(&count);
        match count("Selector") {
            _ if count("SocketServer") > 0 => Self::Broker,
            all if all >= MANY_CLIENTS || all >= 2 * open.iter().sum::<u64>() + MANY_ORPHANS => {
                Self::LeakingClient
            }
            _ => Self::Client,
        }
    }
}

#[derive(Debug)]
pub(crate) struct KnownHolder {
    /// The holder's identifier in JSON.
    pub(crate) id: &'static str,
    /// The Java fields by which this known heap holder is recognized. Each is `Class.field`, `Class.*`, or a package with
    /// its final dot; class names omit the package, which differs between releases.
    fields: &'static [&'static str],
    process: Option<Process>,
    /// If this list is not empty, the known holder matches a field only if a class name on the reference path to that field
    /// contains one of these strings.
    under: &'static [&'static str],
    /// The class whose instances are counted as this heap holder's entries, for when its collections do not show what an
    /// entry is.
    pub(crate) counts: &'static str,
    /// The explanation of why this field holds so much of the heap, as one sentence in English and one in Chinese.
    pub(crate) cause: [&'static str; 2],
    /// The fixes, best first, each with whether it needs a restart.
    pub(crate) fixes: &'static [([&'static str; 2], bool)],
}

/// Whether a class is Kafka's own.
pub(crate) fn is_kafka(class: &str) -> bool {
    class.starts_with("kafka.") || class.contains("org.apache.kafka.")
}

impl KnownHolder {
    /// Whether this known holder of memory matches the Java field `field` of `class`. `above` yields the classes on the
    /// reference path to that field.
    pub(crate) fn matches(
        &self,
        process: Process,
        class: &str,
        field: &str,
        mut above: impl Iterator<Item = String>,
    ) -> bool {
        let is_field =
            |pattern: &&str| match pattern.strip_prefix(short(class)).and_then(|rest| rest.strip_prefix('.'))
            {
                Some(name) => name == "*" || name == field,
                None => pattern.ends_with('.') && class.contains(pattern),
            };
        self.process.is_none_or(|only| only == process)
            && self.fields.iter().any(is_field)
            && (self.under.is_empty()
                || above.any(|class| self.under.iter().any(|part| class.contains(part))))
    }

    /// Finds the known holder whose memory is allocated in `method`, which is given as `Class.method`.
    pub(crate) fn allocated_in(method: &str) -> Option<&'static Self> {
        KNOWN_HOLDERS.iter().find(|row| row.fields.contains(&method))
    }

    /// The row of the known-holders table that describes a holder. For an unlisted field, the row is chosen by its reference
    /// path and the class of its entries.
    pub(crate) fn of(holder: &Holder) -> &'static Self {
        let entries = holder.entries.as_ref().map_or("", |(class, _)| short(class));
        match holder.known {
            Some(known) => known,
            None if holder.field.ends_with("ThreadPoolExecutor.workQueue") => &EXECUTOR,
            None if holder.field == "jdk.internal.vm.Continuation.tail" => &VIRTUAL_THREADS,
            None if entries.ends_with("SinkRecord")
                || holder.path.iter().any(|step| step.ends_with(".WorkerSinkTask.task")) =>
            {
                &SINK
            }
            None if matches!(entries, "ConsumerRecord" | "ConsumerRecords") => &POLLED,
            None if holder.field.split(' ').any(is_kafka) => &IN_KAFKA,
            None => &UNKNOWN,
        }
    }
}

const ROW: KnownHolder =
    KnownHolder { id: "", fields: &[], process: None, under: &[], counts: "", cause: ["", ""], fixes: &[] };
const IN_BROKER: KnownHolder = KnownHolder { process: Some(Process::Broker), ..ROW };
const RECEIVED: &[&str] = &["KafkaChannel.receive", "Selector.completedReceives", "NetworkReceive.buffer"];
const RAISE_HEAP: ([&str; 2], bool) =
    (["if it is all needed, raise -Xmx", "若确实都需要，则提高 -Xmx"], true);

pub(crate) static KNOWN_HOLDERS: [KnownHolder; 21] = [
    KnownHolder {
        id: "leaked-clients",
        fields: &[
            "kafka.common.metrics.",
            "kafka.common.network.",
            "kafka.clients.consumer.internals.",
            "kafka.clients.producer.internals.",
            "NetworkClient.*",
        ],
        process: Some(Process::LeakingClient),
        counts: "Selector",
        cause: [
            "Kafka clients leak: they are created and never closed, and each keeps its metrics, connections and buffers.",
            "Kafka 客户端泄漏：创建后从未关闭，每个都保留着自己的指标、连接和缓冲区。",
        ],
        fixes: &[(
            [
                "close every consumer, producer and admin client that the application creates, or reuse one",
                "关闭应用创建的每个消费者、生产者和管理客户端，或复用同一个",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "producer-state",
        fields: &["ProducerStateManager.producers", "ProducerStateManager.verificationStates"],
        cause: [
            "The broker keeps producer state for every producer id and partition until it expires.",
            "Broker 为每个生产者 ID 和分区保存生产者状态，直到过期。",
        ],
        fixes: &[
            (
                [
                    "make the clients reuse producers, or disable enable.idempotence in short-lived ones",
                    "让客户端复用生产者，或在短生命周期的生产者中关闭 enable.idempotence",
                ],
                false,
            ),
            (["set producer.id.expiration.ms=3600000", "设置 producer.id.expiration.ms=3600000"], false),
        ],
        ..ROW
    },
    KnownHolder {
        id: "groups",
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
            (
                [
                    "give each application a stable group.id, and delete the unused groups (kafka-consumer-groups.sh --delete)",
                    "让每个应用使用固定的 group.id，并删除不用的消费组（kafka-consumer-groups.sh --delete）",
                ],
                false,
            ),
            (["lower offsets.retention.minutes", "降低 offsets.retention.minutes"], true),
        ],
        ..ROW
    },
    KnownHolder {
        id: "transactions",
        fields: &["TransactionStateManager.transactionMetadataCache"],
        counts: "TransactionMetadata",
        cause: [
            "The coordinator keeps every transactional id until it expires.",
            "协调器保存每个事务 ID，直到过期。",
        ],
        fixes: &[
            (["make the producers reuse their transactional.id", "让生产者复用其 transactional.id"], false),
            (["lower transactional.id.expiration.ms", "降低 transactional.id.expiration.ms"], true),
        ],
        ..ROW
    },
    KnownHolder {
        id: "fetch-sessions",
        fields: &["FetchSessionCache.*", "FetchSessionCacheShard.*", "FetchSession.partitionMap"],
        counts: "FetchSession",
        cause: [
            "Fetch sessions are limited by their number, and each keeps an entry for every partition that it reads.",
            "拉取会话只限个数，每个会话为它读取的每个分区保留一个条目。",
        ],
        fixes: &[(
            [
                "set max.incremental.fetch.session.cache.slots={fewer}",
                "设置 max.incremental.fetch.session.cache.slots={fewer}",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "replica-fetches",
        fields: RECEIVED,
        under: &["Fetcher", "BlockingSender", "LeaderEndPoint"],
        cause: ["Every replica fetcher holds a whole response.", "每个副本拉取线程都持有一个完整的响应。"],
        fixes: &[(
            [
                "lower replica.fetch.response.max.bytes, replica.fetch.max.bytes or num.replica.fetchers",
                "降低 replica.fetch.response.max.bytes、replica.fetch.max.bytes 或 num.replica.fetchers",
            ],
            true,
        )],
        ..IN_BROKER
    },
    KnownHolder {
        id: "requests",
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
        fixes: &[(
            [
                "set {requests} to limit the request bytes on the heap",
                "设置 {requests}，限制堆上请求的总字节数",
            ],
            true,
        )],
        ..IN_BROKER
    },
    KnownHolder {
        id: "remote-reads",
        fields: &["DelayedRemoteFetch.*", "RemoteLogReadResult.*", "RemoteLogManager.read"],
        cause: [
            "Every remote read allocates a whole fetch, which stays on the heap until it is sent.",
            "每次远程读取都按整次拉取分配，发出之前一直留在堆上。",
        ],
        fixes: &[(
            [
                "set fetch.max.bytes={fetch}, or lower remote.log.reader.threads",
                "设置 fetch.max.bytes={fetch}，或降低 remote.log.reader.threads",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "responses",
        fields: &["KafkaChannel.send", "Processor.responseQueue", "Processor.inflightResponses"],
        cause: [
            "Responses wait for slow clients. Records are on the heap if they were read from remote storage or down-converted.",
            "响应在等待较慢的客户端。从远程存储读取或经向下转换的记录位于堆上。",
        ],
        fixes: &[(
            [
                "set fetch.max.bytes={fetch}, or lower max.connections",
                "设置 fetch.max.bytes={fetch}，或降低 max.connections",
            ],
            true,
        )],
        ..IN_BROKER
    },
    KnownHolder {
        id: "remote-index-cache",
        fields: &["RemoteIndexCache.internalCache", "RemoteIndexCache.expiredIndexes"],
        cause: [
            "The remote index cache keeps an entry for every segment that was read.",
            "远程索引缓存为读过的每个日志段保留一个条目。",
        ],
        fixes: &[(
            [
                "lower remote.log.index.file.cache.total.size.bytes",
                "降低 remote.log.index.file.cache.total.size.bytes",
            ],
            false,
        )],
        ..ROW
    },
    KnownHolder {
        id: "remote-metadata",
        fields: &["RemoteLogMetadataCache.*"],
        cause: [
            "The broker keeps the metadata of every remote segment.",
            "Broker 保存每个远程日志段的元数据。",
        ],
        fixes: &[
            (
                [
                    "keep fewer remote segments: raise segment.bytes and segment.ms, or lower retention.ms",
                    "减少远程日志段：提高 segment.bytes 和 segment.ms，或降低 retention.ms",
                ],
                false,
            ),
            RAISE_HEAP,
        ],
        ..ROW
    },
    KnownHolder {
        id: "produce-purgatory",
        fields: &["DelayedProduce.*"],
        cause: [
            "Produce requests wait in the purgatory for their followers.",
            "Produce 请求在 purgatory 中等待副本。",
        ],
        fixes: &[
            (
                [
                    "set producer.purgatory.purge.interval.requests=100",
                    "设置 producer.purgatory.purge.interval.requests=100",
                ],
                true,
            ),
            (["check for slow followers", "检查落后的副本"], false),
        ],
        ..ROW
    },
    KnownHolder {
        id: "fetch-purgatory",
        fields: &["DelayedFetch.*", "DelayedShareFetch.*"],
        counts: "DelayedFetch",
        cause: [
            "Fetch requests wait in the purgatory, and completed ones stay until it is purged.",
            "Fetch 请求在 purgatory 中等待，已完成的也要等到清理时才释放。",
        ],
        fixes: &[
            (
                [
                    "set fetch.purgatory.purge.interval.requests=100",
                    "设置 fetch.purgatory.purge.interval.requests=100",
                ],
                true,
            ),
            (["lower the consumers' fetch.max.wait.ms", "降低消费者的 fetch.max.wait.ms"], false),
        ],
        ..ROW
    },
    KnownHolder {
        id: "cleaner",
        fields: &["SkimpyOffsetMap.bytes", "SkimpyOffsetMap.<init>"],
        cause: [
            "The log cleaner allocates its whole dedupe buffer at startup, even if no topic is compacted.",
            "日志清理器在启动时一次性分配整个去重缓冲区，即使没有任何主题需要压缩。",
        ],
        fixes: &[
            (
                [
                    "set log.cleaner.dedupe.buffer.size={eighth}",
                    "设置 log.cleaner.dedupe.buffer.size={eighth}",
                ],
                true,
            ),
            RAISE_HEAP,
        ],
        ..ROW
    },
    KnownHolder {
        id: "consumer-fetches",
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
        fixes: &[(
            ["set fetch.max.bytes={fetch} in the consumer", "在消费者中设置 fetch.max.bytes={fetch}"],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "producer-buffer",
        fields: &["RecordAccumulator.*", "BufferPool.free", "Sender.inFlightBatches", "ProducerBatch.*"],
        counts: "ProducerBatch",
        cause: [
            "A producer's accumulator keeps unsent batches up to buffer.memory, and a callback for each record beyond that.",
            "生产者的累加器保留未发送的批次，最多 buffer.memory，每条记录的回调还要另算。",
        ],
        fixes: &[(
            [
                "set buffer.memory={fetch} in the producer, and share one producer per JVM",
                "在生产者中设置 buffer.memory={fetch}，每个 JVM 共用一个生产者",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "sink-batch",
        fields: &["WorkerSinkTask.messageBatch"],
        cause: [
            "A sink task converts all records of a poll before it delivers them.",
            "Sink 任务先转换一次 poll 的全部记录再交付。",
        ],
        fixes: &[(
            [
                "lower consumer.override.max.poll.records in the connector",
                "在连接器中降低 consumer.override.max.poll.records",
            ],
            false,
        )],
        ..ROW
    },
    KnownHolder {
        id: "streams-cache",
        fields: &["ThreadCache.caches", "NamedCache.*"],
        counts: "LRUCacheEntry",
        cause: ["The record cache of Kafka Streams is on the heap.", "Kafka Streams 的记录缓存位于堆上。"],
        fixes: &[(
            [
                "set statestore.cache.max.bytes={eighth} (cache.max.bytes.buffering before 3.4)",
                "设置 statestore.cache.max.bytes={eighth}（3.4 之前为 cache.max.bytes.buffering）",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "streams-store",
        fields: &[
            "InMemoryKeyValueStore.map",
            "InMemoryWindowStore.segmentMap",
            "InMemorySessionStore.endTimeMap",
            "MemoryLRUCache.map",
        ],
        cause: [
            "An in-memory state store of Kafka Streams keeps all of its data on the heap.",
            "Kafka Streams 的内存状态存储把全部数据放在堆上。",
        ],
        fixes: &[(
            [
                "use a persistent store instead of the in-memory one, or shorten its retention",
                "改用持久化存储，或缩短其保留时间",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "streams-suppression",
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
        fixes: &[(
            [
                "bound the buffer with BufferConfig.maxBytes({eighth}), or shorten the window",
                "用 BufferConfig.maxBytes({eighth}) 限制缓冲区，或缩短窗口",
            ],
            true,
        )],
        ..ROW
    },
    KnownHolder {
        id: "streams-input",
        fields: &["RecordQueue.fifoQueue"],
        cause: [
            "Kafka Streams buffers the input records of each partition.",
            "Kafka Streams 为每个分区缓冲输入记录。",
        ],
        fixes: &[(
            [
                "lower buffered.records.per.partition and max.poll.records",
                "降低 buffered.records.per.partition 和 max.poll.records",
            ],
            true,
        )],
        ..ROW
    },
];

static EXECUTOR: KnownHolder = KnownHolder {
    id: "executor-queue",
    cause: [
        "Tasks are submitted to an executor faster than it runs them.",
        "向线程池提交任务的速度快于其执行速度。",
    ],
    fixes: &[(
        [
            "bound the queue of {field} (an ArrayBlockingQueue with CallerRunsPolicy), or pause the consumer while it is long",
            "限制 {field} 的队列长度（ArrayBlockingQueue 加 CallerRunsPolicy），或在队列过长时暂停消费者",
        ],
        true,
    )],
    ..ROW
};

static VIRTUAL_THREADS: KnownHolder = KnownHolder {
    id: "virtual-threads",
    cause: [
        "Virtual threads keep their stacks in the heap while they wait.",
        "虚拟线程在等待期间把栈保存在堆中。",
    ],
    fixes: &[
        (
            [
                "limit the number of virtual threads that exist at once, for example with a Semaphore",
                "限制同时存在的虚拟线程数量，例如使用 Semaphore",
            ],
            true,
        ),
        RAISE_HEAP,
    ],
    ..ROW
};

static SINK: KnownHolder = KnownHolder {
    id: "sink-buffer",
    cause: [
        "A Connect sink task keeps its records until it flushes.",
        "Connect 的 Sink 任务在刷写之前一直保留记录。",
    ],
    fixes: &[
        (
            [
                "set offset.flush.interval.ms=1000 in the worker, so that the task flushes {field} sooner",
                "在 Worker 中设置 offset.flush.interval.ms=1000，让任务更早刷写 {field}",
            ],
            true,
        ),
        (
            [
                "lower the connector's batch, flush or part size, or run fewer tasks on each worker",
                "降低连接器的批次、刷写或分片大小，或减少每个 Worker 上的任务数",
            ],
            false,
        ),
    ],
    ..ROW
};

static POLLED: KnownHolder = KnownHolder {
    id: "polled-records",
    cause: [
        "The application keeps records that it has already polled, so no fetch setting helps.",
        "应用保留着已经 poll 到的记录，拉取相关的配置无济于事。",
    ],
    fixes: &[(
        [
            "bound {field}, or pause the consumer while it is full",
            "限制 {field} 的大小，或在其已满时暂停消费者",
        ],
        true,
    )],
    ..ROW
};

static IN_KAFKA: KnownHolder = KnownHolder {
    id: "unknown",
    cause: [
        "The doctor knows no setting that limits this part of Kafka.",
        "没有已知的配置可以限制 Kafka 的这一部分。",
    ],
    fixes: &[(
        [
            "reduce the load that fills {field}; if it is all needed, raise -Xmx",
            "减少填充 {field} 的负载；若确实都需要，则提高 -Xmx",
        ],
        true,
    )],
    ..ROW
};

static UNKNOWN: KnownHolder = KnownHolder {
    id: "unknown",
    cause: [
        "The holder is not part of Kafka, so no Kafka setting limits it.",
        "持有者不属于 Kafka，Kafka 的配置限制不了它。",
    ],
    fixes: &[
        (
            [
                "bound {field}, or remove its entries when they are no longer needed",
                "限制 {field} 的大小，或及时移除不再需要的条目",
            ],
            true,
        ),
        RAISE_HEAP,
    ],
    ..ROW
};
