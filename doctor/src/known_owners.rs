//! The table of known owners of memory: how each shows in the evidence, which setting bounds it, and the public source.
//!
//! Rows go from specific to general, and the first one that matches wins. In the texts, `{count}` is the number of objects
//! and `{bound}` the memory that the model leaves for the owner.

use std::sync::LazyLock;

use regex::Regex;

use crate::evidence::Gauge;

/// An area of JVM memory that a known owner, such as a library, can exhaust.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Area {
    Heap,
    Direct,
    /// Native memory that is outside all of the JVM's limits.
    Native,
    Metaspace,
    Threads,
}

/// A buffer that an owner allocates once for each open file or transfer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Buffer {
    /// The suffix of the name of the setting that sizes this buffer. The evidence stores the setting's value under that
    /// suffix.
    pub(crate) key: &'static str,
    pub(crate) setting: &'static str,
    pub(crate) default_bytes: u64,
    /// The buffer size that the fix recommends, in bytes.
    pub(crate) small_bytes: u64,
    /// The broker setting that bounds the number of buffers.
    pub(crate) count_setting: Option<&'static str>,
}

/// A kind of object or thread that indicates a memory problem only if there are many of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Population {
    /// The names that identify these objects: class names without their package, or prefixes of thread names.
    pub(crate) names: &'static [&'static str],
    pub(crate) gauge: Option<Gauge>,
    /// An object count that is higher than a healthy process has.
    pub(crate) many: u64,
    /// A generous estimate of the bytes that each counted object retains. The special value [`RECORD_BYTES`] means that the
    /// size is estimated from the class histogram.
    pub(crate) each_bytes: u64,
}

/// A special value of [`Population::each_bytes`] for records, whose size has to be estimated from the class histogram's byte
/// arrays.
pub(crate) const RECORD_BYTES: u64 = 0;

#[derive(Debug)]
pub(crate) struct KnownOwner {
    pub(crate) name: &'static str,
    pub(crate) areas: &'static [Area],
    /// Whether the owner is a client, which is never part of a broker.
    pub(crate) is_client: bool,
    /// A regular expression for the stack frames and thread names of a failure.
    pub(crate) frames: &'static str,
    /// Words that, anywhere in the evidence, show that this owner of memory is present in the process.
    pub(crate) traces: &'static [&'static str],
    pub(crate) population: Option<Population>,
    pub(crate) buffer: Option<Buffer>,
    /// The explanation of why this owner holds so much memory, in English and in Chinese.
    pub(crate) cause: [&'static str; 2],
    pub(crate) fix: [&'static str; 2],
    pub(crate) second_fix: Option<[&'static str; 2]>,
    pub(crate) needs_restart: bool,
    pub(crate) source: &'static str,
}

macro_rules! kafka {
    ($path:literal) => {
        concat!("https://github.com/apache/kafka/blob/4.3.1/", $path, ".java")
    };
}

const ROW: KnownOwner = KnownOwner {
    name: "",
    areas: &[Area::Heap],
    is_client: false,
    frames: "",
    traces: &[],
    population: None,
    buffer: None,
    cause: ["", ""],
    fix: ["", ""],
    second_fix: None,
    needs_restart: true,
    source: "",
};

const PURGATORY: KnownOwner = KnownOwner {
    name: "purgatory",
    cause: [
        "The purgatory holds {count} delayed operations; each keeps its request on the heap.",
        "purgatory 中有 {count} 个延迟操作；每个都在堆上保留着它的请求。",
    ],
    source: kafka!("server-common/src/main/java/org/apache/kafka/server/purgatory/DelayedOperationPurgatory"),
    ..ROW
};
const DELAYED: Population = Population { names: &[], gauge: None, many: 100_000, each_bytes: 16 << 10 };

/// Consumer records count as too many from 5,000, which is ten times what one poll returns by default.
const RECORDS: Population =
    Population { names: &["ConsumerRecord"], gauge: None, many: 5_000, each_bytes: RECORD_BYTES };

const GROUPS: KnownOwner = KnownOwner {
    name: "groups",
    fix: [
        "give each application a stable group.id, and delete the unused groups (kafka-consumer-groups.sh --delete)",
        "让每个应用使用固定的 group.id，并删除不用的消费组（kafka-consumer-groups.sh --delete）",
    ],
    second_fix: Some([
        "lower offsets.retention.minutes and restart the brokers",
        "降低 offsets.retention.minutes 并重启 Broker",
    ]),
    needs_restart: false,
    source: kafka!(
        "group-coordinator/src/main/java/org/apache/kafka/coordinator/group/GroupCoordinatorConfig"
    ),
    ..ROW
};

const LEAK: KnownOwner = KnownOwner {
    name: "leaked clients",
    areas: &[Area::Threads],
    is_client: true,
    fix: [
        "reuse one producer or admin client, and close every client that the application creates",
        "复用同一个生产者或管理客户端，并关闭应用创建的每个客户端",
    ],
    source: kafka!("clients/src/main/java/org/apache/kafka/clients/producer/KafkaProducer"),
    ..ROW
};

const UPLOAD: KnownOwner = KnownOwner {
    name: "tiered-storage upload",
    areas: &[Area::Heap, Area::Direct],
    cause: [
        "The tiered-storage plugin failed in an upload, and every concurrent upload holds one buffer.",
        "分层存储插件在上传时失败；每个并发上传都持有一个缓冲区。",
    ],
    fix: [
        "run fewer uploads at once: lower remote.log.manager.copier.thread.pool.size",
        "减少并发上传：降低 remote.log.manager.copier.thread.pool.size",
    ],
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

const FLINK: KnownOwner = KnownOwner {
    name: "Flink",
    is_client: true,
    traces: &["org.apache.flink.", "taskmanager.memory.", "flink-taskmanager"],
    source: "https://github.com/apache/flink/blob/master/docs/content/docs/deployment/memory/mem_trouble.md",
    ..ROW
};

const STREAMS_MEMORY: &str = "https://kafka.apache.org/44/streams/developer-guide/memory-mgmt/";

pub(crate) static KNOWN_OWNERS: [KnownOwner; 27] = [
    KnownOwner {
        name: "seccomp",
        areas: &[Area::Threads],
        traces: &["pthread_create failed (EPERM)"],
        cause: [
            "EPERM is not a lack of memory: the seccomp profile of an old container runtime blocks clone3, which newer \
             images use to start threads.",
            "EPERM 并非内存不足：旧版容器运行时的 seccomp 配置拦截了 clone3，而较新的镜像用它创建线程。",
        ],
        fix: [
            "upgrade the container runtime and libseccomp, or use a seccomp profile that allows clone3",
            "升级容器运行时和 libseccomp，或改用允许 clone3 的 seccomp 配置",
        ],
        source: "https://github.com/moby/moby/issues/42680",
        ..ROW
    },
    KnownOwner {
        name: "producer state",
        population: Some(Population {
            names: &["ProducerStateEntry"],
            gauge: Some(Gauge::ProducerIds),
            many: 100_000,
            each_bytes: 400,
        }),
        cause: [
            "The broker holds {count} producer state entries: clients keep creating new producers.",
            "Broker 保存着 {count} 条生产者状态：客户端在不断创建新的生产者。",
        ],
        fix: ["set producer.id.expiration.ms=3600000", "设置 producer.id.expiration.ms=3600000"],
        second_fix: Some(["make the clients reuse producers", "让客户端复用生产者"]),
        needs_restart: false,
        source: kafka!(
            "transaction-coordinator/src/main/java/org/apache/kafka/coordinator/transaction/TransactionLogConfig"
        ),
        ..ROW
    },
    KnownOwner {
        name: "committed offsets",
        population: Some(Population {
            names: &["OffsetAndMetadata", "CommitRecordMetadataAndOffset"],
            gauge: None,
            many: 100_000,
            each_bytes: 250,
        }),
        cause: [
            "The coordinator holds {count} committed offsets: consumers keep using new group ids.",
            "协调器保存着 {count} 个已提交的位移：消费者在不断使用新的消费组 ID。",
        ],
        ..GROUPS
    },
    KnownOwner {
        population: Some(Population {
            names: &["GroupMetadata", "ClassicGroup", "ConsumerGroup"],
            gauge: None,
            many: 20_000,
            each_bytes: 2 << 10,
        }),
        cause: [
            "The coordinator holds {count} groups with their offsets: consumers keep using new group ids.",
            "协调器保存着 {count} 个消费组及其位移：消费者在不断使用新的消费组 ID。",
        ],
        ..GROUPS
    },
    KnownOwner {
        name: "transactional ids",
        population: Some(Population {
            names: &["TransactionMetadata"],
            gauge: None,
            many: 50_000,
            each_bytes: 500,
        }),
        cause: ["The coordinator holds {count} transactional ids.", "协调器保存着 {count} 个事务 ID。"],
        fix: [
            "make the producers reuse their transactional.id, or lower transactional.id.expiration.ms",
            "让生产者复用其 transactional.id，或降低 transactional.id.expiration.ms",
        ],
        source: kafka!(
            "transaction-coordinator/src/main/java/org/apache/kafka/coordinator/transaction/TransactionStateManagerConfig"
        ),
        ..ROW
    },
    KnownOwner {
        name: "fetch sessions",
        population: Some(Population {
            names: &["CachedPartition", "FetchSession$CachedPartition"],
            gauge: None,
            many: 200_000,
            each_bytes: 150,
        }),
        cause: [
            "The broker's fetch sessions hold {count} partitions.",
            "Broker 的拉取会话中保存着 {count} 个分区。",
        ],
        fix: [
            "lower max.incremental.fetch.session.cache.slots",
            "降低 max.incremental.fetch.session.cache.slots",
        ],
        source: kafka!("server/src/main/java/org/apache/kafka/server/FetchSession"),
        ..ROW
    },
    KnownOwner {
        name: "sink records",
        is_client: true,
        population: Some(Population { names: &["SinkRecord", "InternalSinkRecord"], ..RECORDS }),
        cause: [
            "The heap holds {count} SinkRecord objects: a Connect sink task keeps its records until it flushes.",
            "堆中有 {count} 个 SinkRecord：Connect 的 Sink 任务在刷写之前一直保留记录。",
        ],
        fix: [
            "lower offset.flush.interval.ms in the worker, or the connector's flush size",
            "降低 Worker 的 offset.flush.interval.ms，或连接器的刷写大小",
        ],
        source: kafka!("connect/runtime/src/main/java/org/apache/kafka/connect/runtime/WorkerSinkTask"),
        ..ROW
    },
    KnownOwner {
        name: "polled records",
        is_client: true,
        population: Some(RECORDS),
        cause: [
            "The heap holds {count} ConsumerRecord objects. They have already been polled, so no fetch setting helps.",
            "堆中有 {count} 个 ConsumerRecord。它们已被 poll 取出，拉取相关的配置无济于事。",
        ],
        fix: [
            "bound the queue or collection that keeps the records, or pause the consumer while it is full",
            "限制保存这些记录的队列或集合的大小，或在其已满时暂停消费者",
        ],
        source: kafka!("clients/src/main/java/org/apache/kafka/clients/consumer/KafkaConsumer"),
        ..ROW
    },
    KnownOwner {
        population: Some(Population { names: &["DelayedProduce"], ..DELAYED }),
        fix: [
            "set producer.purgatory.purge.interval.requests=100",
            "设置 producer.purgatory.purge.interval.requests=100",
        ],
        second_fix: Some(["check for slow followers", "检查落后的副本"]),
        ..PURGATORY
    },
    KnownOwner {
        population: Some(Population { names: &["DelayedHeartbeat", "DelayedJoin"], ..DELAYED }),
        fix: [
            "find the consumer group that keeps rebalancing, and set group.max.size",
            "找出反复再均衡的消费组，并设置 group.max.size",
        ],
        ..PURGATORY
    },
    KnownOwner {
        population: Some(Population {
            names: &["DelayedFetch", "DelayedRemoteFetch", "DelayedShareFetch"],
            gauge: Some(Gauge::PurgatorySize),
            ..DELAYED
        }),
        fix: [
            "set fetch.purgatory.purge.interval.requests=100",
            "设置 fetch.purgatory.purge.interval.requests=100",
        ],
        second_fix: Some(["lower the consumers' fetch.max.wait.ms", "降低消费者的 fetch.max.wait.ms"]),
        ..PURGATORY
    },
    KnownOwner {
        areas: &[Area::Threads, Area::Heap, Area::Direct, Area::Native],
        population: Some(Population {
            names: &[
                "KafkaProducer",
                "KafkaConsumer",
                "KafkaAdminClient",
                // An unclosed consumer is garbage collected, but its metrics keep instances of these classes alive.
                "Selector",
                "JmxReporter",
                "kafka-producer-network-thread",
                "kafka-coordinator-heartbeat-thread",
                "kafka-admin-client-thread",
            ],
            gauge: Some(Gauge::Clients),
            many: 200,
            each_bytes: 1 << 20,
        }),
        cause: [
            "The process has created at least {count} Kafka clients, which suggests a leak: each keeps a thread and its \
             buffers until it is closed.",
            "进程至少创建了 {count} 个 Kafka 客户端，很可能存在泄漏：每个客户端在关闭前都占用一个线程及其缓冲区。",
        ],
        ..LEAK
    },
    KnownOwner {
        frames: r"Kafka(?:Producer|AdminClient)\.(?:<init>|createInternal)|\.startHeartbeatThread",
        cause: [
            "The thread was for a new Kafka client, which suggests a leak of clients; otherwise a thread limit is too low.",
            "该线程属于新建的 Kafka 客户端，可能存在客户端泄漏；否则是线程数上限过低。",
        ],
        ..LEAK
    },
    KnownOwner {
        frames: r"tieredstorage\.storage\.gcs\..*[uU]pload",
        buffer: part("upload.chunk.size", "rsm.config.storage.gcs.resumable.upload.chunk.size", 8 << 20),
        ..UPLOAD
    },
    KnownOwner {
        frames: r"tieredstorage\.storage\.azure\..*[uU]pload",
        buffer: part("upload.block.size", "rsm.config.storage.azure.upload.block.size", 5 << 20),
        ..UPLOAD
    },
    KnownOwner {
        frames: r"tieredstorage\..*(?:[uU]pload|MultiPart|copyLogSegment)",
        buffer: part("upload.part.size", "rsm.config.storage.s3.multipart.upload.part.size", 5 << 20),
        ..UPLOAD
    },
    KnownOwner {
        name: "S3 sink",
        is_client: true,
        frames: r"^io\.confluent\.connect\.s3\.",
        traces: &["io.confluent.connect.s3.", "s3.part.size"],
        buffer: Some(PART),
        cause: [
            "The S3 sink holds one buffer for each open output file, that is for each topic partition and partitioner value.",
            "S3 Sink 为每个打开的输出文件（每个分区与分区器取值的组合）持有一个缓冲区。",
        ],
        fix: [
            "keep fewer files open, each with its s3.part.size: use a coarser partitioner, rotate sooner, or add workers",
            "减少同时打开的文件（每个占用 s3.part.size）：改用更粗的分区器、更早轮转，或增加 Worker",
        ],
        needs_restart: false,
        source: "https://github.com/confluentinc/kafka-connect-storage-cloud/blob/master/kafka-connect-s3/src/main/java/io/confluent/connect/s3/storage/S3OutputStream.java",
        ..ROW
    },
    KnownOwner {
        name: "Debezium transaction buffer",
        is_client: true,
        frames: r"^io\.debezium\.connector\.oracle\.logminer\.",
        cause: [
            "Debezium's Oracle connector keeps every open transaction on the heap until it commits, so a large one can fill it.",
            "Debezium 的 Oracle 连接器把未提交的事务全部保存在堆上，大事务可能占满堆。",
        ],
        fix: [
            "set log.mining.buffer.type to a buffer that is stored on disk, or commit smaller transactions",
            "把 log.mining.buffer.type 设为存放在磁盘上的缓冲区，或改用更小的事务",
        ],
        needs_restart: false,
        source: "https://github.com/debezium/debezium/pull/3549",
        ..ROW
    },
    KnownOwner {
        name: "Oracle JDBC buffers",
        is_client: true,
        frames: r"^oracle\.(?:jdbc|sql|net)\.",
        cause: [
            "Oracle's JDBC driver buffers a whole fetch for each open cursor: the fetch size times the width of a row.",
            "Oracle 的 JDBC 驱动为每个打开的游标缓冲一整次拉取：fetch size 乘以行宽。",
        ],
        fix: [
            "read fewer rows from the cursor at a time: lower the fetch size (batch.max.rows, defaultRowPrefetch), or \
             select fewer wide columns",
            "减少每次从游标读取的行数：降低 fetch size（batch.max.rows、defaultRowPrefetch），或少选宽列",
        ],
        needs_restart: false,
        source: "https://docs.oracle.com/cd/A87860_01/doc/java.817/a83724/resltse5.htm",
        ..ROW
    },
    KnownOwner {
        name: "JDBC result",
        is_client: true,
        frames: r"^(?:com\.mysql|org\.mariadb|org\.postgresql|com\.microsoft\.sqlserver|net\.sourceforge\.jtds)\..*(?:Result[sS]et|readAllResults|nextRow|receiveTuple|TDSCommand\.detach|TDSReader|executeQuery)|\.connect\.jdbc\.source\.",
        traces: &["JdbcSourceConnector"],
        cause: [
            "The JDBC driver loads the whole result of a query unless it uses a cursor, whatever the connector's batch size.",
            "除非使用游标，JDBC 驱动会载入查询的全部结果，与连接器的批次大小无关。",
        ],
        fix: [
            "make the driver use a cursor: add useCursorFetch=true (MySQL) or selectMethod=cursor (SQL Server) to the \
             connection URL; PostgreSQL needs a fetch size and autocommit off",
            "让驱动使用游标：在连接 URL 中加入 useCursorFetch=true（MySQL）或 selectMethod=cursor（SQL Server）；PostgreSQL 需设置 fetch size 并关闭 autocommit",
        ],
        needs_restart: false,
        source: "https://github.com/confluentinc/kafka-connect-jdbc/issues/34",
        ..ROW
    },
    KnownOwner {
        name: "Debezium schemas",
        is_client: true,
        frames: r"^io\.debezium\.relational\.history\.",
        cause: [
            "Debezium failed in its schema history. By default it keeps the schema of every table, captured or not.",
            "Debezium 在处理 schema 历史时失败。它默认保存所有表的 schema，无论是否捕获。",
        ],
        fix: [
            "raise -Xmx; for a new history, enable schema.history.internal.store.only.captured.tables.ddl",
            "提高 -Xmx；新建历史时启用 schema.history.internal.store.only.captured.tables.ddl",
        ],
        source: "https://github.com/debezium/debezium/blob/main/debezium-core/src/main/java/io/debezium/relational/history/SchemaHistory.java",
        ..ROW
    },
    KnownOwner {
        name: "Debezium queue",
        is_client: true,
        frames: r"^io\.debezium\.",
        traces: &["io.debezium.connector."],
        cause: [
            "Debezium limits its queue of change events by count, not by bytes, so large rows can fill the heap.",
            "Debezium 的变更事件队列默认只限条数、不限字节，大行可能占满堆。",
        ],
        fix: [
            "set max.queue.size.in.bytes={bound} in the connector, and lower max.batch.size",
            "在连接器中设置 max.queue.size.in.bytes={bound}，并降低 max.batch.size",
        ],
        needs_restart: false,
        source: "https://github.com/debezium/debezium/blob/main/debezium-core/src/main/java/io/debezium/connector/base/ChangeEventQueue.java",
        ..ROW
    },
    KnownOwner {
        areas: &[Area::Direct],
        cause: [
            "Flink computes the direct memory limit itself, and by default reserves none of it for connectors.",
            "Flink 自行计算直接内存上限，默认不为连接器预留。",
        ],
        fix: ["raise taskmanager.memory.task.off-heap.size", "提高 taskmanager.memory.task.off-heap.size"],
        ..FLINK
    },
    KnownOwner {
        areas: &[Area::Native],
        cause: [
            "Flink divides the container itself; native libraries need its JVM overhead, and RocksDB its managed memory.",
            "Flink 自行划分容器内存；本地库使用其 JVM overhead，RocksDB 使用其托管内存。",
        ],
        fix: [
            "raise taskmanager.memory.jvm-overhead.max and its fraction; with RocksDB, also taskmanager.memory.managed.size",
            "提高 taskmanager.memory.jvm-overhead.max 及其比例；使用 RocksDB 时还要提高 taskmanager.memory.managed.size",
        ],
        ..FLINK
    },
    KnownOwner {
        areas: &[Area::Metaspace],
        cause: ["Flink sets the Metaspace limit itself.", "Flink 自行设置 Metaspace 上限。"],
        fix: ["raise taskmanager.memory.jvm-metaspace.size", "提高 taskmanager.memory.jvm-metaspace.size"],
        ..FLINK
    },
    KnownOwner {
        cause: ["Flink computes the heap size itself.", "Flink 自行计算堆大小。"],
        fix: ["raise taskmanager.memory.task.heap.size", "提高 taskmanager.memory.task.heap.size"],
        ..FLINK
    },
    KnownOwner {
        name: "RocksDB",
        areas: &[Area::Native],
        is_client: true,
        frames: r"^org\.rocksdb\.",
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
        fix: [
            "set rocksdb.config.setter to a class that gives all stores one LRUCache and WriteBufferManager of {bound} bytes",
            "用 rocksdb.config.setter 指定一个类，让所有存储共用一个 {bound} 字节的 LRUCache 和 WriteBufferManager",
        ],
        source: STREAMS_MEMORY,
        ..ROW
    },
];

/// Returns the known owners of memory that can be recognized in a stack trace, each with the regular expression that matches
/// its frames.
pub(crate) fn by_frames() -> &'static [(&'static KnownOwner, Regex)] {
    static FRAMES: LazyLock<Vec<(&KnownOwner, Regex)>> = LazyLock::new(|| {
        let owners = KNOWN_OWNERS.iter().filter(|owner| !owner.frames.is_empty());
        owners.map(|owner| (owner, crate::pattern::compile(owner.frames))).collect()
    });
    &FRAMES
}

/// A regular expression for the words that show the presence of any known owner in the evidence.
pub(crate) fn traces() -> &'static Regex {
    static TRACES: LazyLock<Regex> = LazyLock::new(|| {
        let words = KNOWN_OWNERS.iter().flat_map(|owner| owner.traces).map(|word| regex::escape(word));
        crate::pattern::compile(&words.collect::<Vec<_>>().join("|"))
    });
    &TRACES
}

/// Whether the number of instances of `class` is used as evidence for one of the known owners of memory.
pub(crate) fn is_counted(class: &str) -> bool {
    let name = class.rsplit('.').next().unwrap_or(class);
    KNOWN_OWNERS.iter().filter_map(|owner| owner.population).any(|many| many.names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_can_match_and_has_a_source_and_both_languages() {
        for owner in &KNOWN_OWNERS {
            assert!(owner.source.starts_with("https://") && !owner.name.is_empty(), "{owner:?}");
            assert!(!owner.frames.is_empty() || !owner.traces.is_empty() || owner.population.is_some());
            for [en, zh] in [owner.cause, owner.fix] {
                assert!(!en.is_empty() && !zh.is_ascii(), "{owner:?}");
            }
        }
        assert!(!by_frames().is_empty() && traces().is_match("org.rocksdb.RocksDB.put"));
    }
}
