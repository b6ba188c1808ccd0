//! Typed keys of the broker properties that code reads: `config.get(keys::NUM_PARTITIONS)`.
//!
//! A key is checked against the table by a test: name, type and, unless it is an `Option`, a default.

use std::marker::PhantomData;

use super::value::{FromValue, PropertyType};

/// The name of a broker property and the Rust type of its value.
pub struct Key<T> {
    /// The property's name.
    pub name: &'static str,
    kind: PhantomData<fn() -> T>,
}

impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Key<T> {}

impl<T: FromValue> Key<T> {
    const fn new(name: &'static str) -> Self {
        Self { name, kind: PhantomData }
    }
}

/// A property key's name, the property types that it can read, and whether the property may have no value.
pub(super) type KeyRow = (&'static str, &'static [PropertyType], bool);

macro_rules! keys {
    ($($(#[$attribute:meta])* $key:ident: $type:ty = $name:literal;)*) => {
        $(
            #[doc = concat!("`", $name, "`")]
            $(#[$attribute])*
            pub const $key: Key<$type> = Key::new($name);
        )*
        /// All keys, for the test that compares them with the table.
        #[cfg_attr(not(test), expect(dead_code, reason = "read by a test only"))]
        pub(super) const ALL: &[KeyRow] = &[
            $(($name, <$type as FromValue>::TYPES, <$type as FromValue>::NULLABLE)),*
        ];
    };
}

keys! {
    AUTHORIZER_CLASS_NAME: String = "authorizer.class.name";
    AUTO_CREATE_TOPICS_ENABLE: bool = "auto.create.topics.enable";
    BROKER_HEARTBEAT_INTERVAL_MS: i32 = "broker.heartbeat.interval.ms";
    BROKER_ID: i32 = "broker.id";
    BROKER_RACK: Option<String> = "broker.rack";
    BROKER_SESSION_TIMEOUT_MS: i32 = "broker.session.timeout.ms";
    CLUSTER_ID: Option<String> = "cluster.id";
    CONFIG_PROVIDERS: Vec<String> = "config.providers";
    CONNECTIONS_MAX_IDLE_MS: i64 = "connections.max.idle.ms";
    CONTROLLED_SHUTDOWN_ENABLE: bool = "controlled.shutdown.enable";
    CREATE_TOPICS: Vec<String> = "create.topics";
    CONTROLLER_LISTENER_NAMES: Vec<String> = "controller.listener.names";
    CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: Vec<String> = "controller.quorum.bootstrap.servers";
    CONTROLLER_QUORUM_FETCH_TIMEOUT_MS: i32 = "controller.quorum.fetch.timeout.ms";
    CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS: i32 = "controller.quorum.request.timeout.ms";
    CONTROLLER_QUORUM_RETRY_BACKOFF_MS: i32 = "controller.quorum.retry.backoff.ms";
    CONTROLLER_QUORUM_VOTERS: Vec<String> = "controller.quorum.voters";
    CONTROLLER_QUOTA_WINDOW_NUM: i32 = "controller.quota.window.num";
    CONTROLLER_QUOTA_WINDOW_SIZE_SECONDS: i32 = "controller.quota.window.size.seconds";
    CORDONED_LOG_DIRS: Vec<String> = "cordoned.log.dirs";
    DEAD_LETTER_AUTO_CREATE: bool = "errors.deadletterqueue.auto.create.topics.enable";
    DEAD_LETTER_TOPIC_PREFIX: String = "errors.deadletterqueue.topic.name.prefix";
    DEFAULT_REPLICATION_FACTOR: i32 = "default.replication.factor";
    DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS: i64 = "delegation.token.expiry.check.interval.ms";
    DELEGATION_TOKEN_EXPIRY_TIME_MS: i64 = "delegation.token.expiry.time.ms";
    DELEGATION_TOKEN_MASTER_KEY: Option<String> = "delegation.token.master.key";
    DELEGATION_TOKEN_MAX_LIFETIME_MS: i64 = "delegation.token.max.lifetime.ms";
    DELEGATION_TOKEN_SECRET_KEY: Option<String> = "delegation.token.secret.key";
    DELETE_TOPIC_ENABLE: bool = "delete.topic.enable";
    DYNAMIC_CONFIG_IGNORE: Vec<String> = "dynamic.config.ignore";
    FETCH_MAX_BYTES: i32 = "fetch.max.bytes";
    GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS: i32 = "group.consumer.assignment.interval.ms";
    GROUP_CONSUMER_ASSIGNORS: Vec<String> = "group.consumer.assignors";
    GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS: i32 = "group.consumer.heartbeat.interval.ms";
    GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS: i32 = "group.consumer.max.assignment.interval.ms";
    GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS: i32 = "group.consumer.max.heartbeat.interval.ms";
    GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS: i32 = "group.consumer.max.session.timeout.ms";
    GROUP_CONSUMER_MAX_SIZE: i32 = "group.consumer.max.size";
    GROUP_CONSUMER_MIGRATION_POLICY: String = "group.consumer.migration.policy";
    GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS: i32 = "group.consumer.min.assignment.interval.ms";
    GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS: i32 = "group.consumer.min.heartbeat.interval.ms";
    GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS: i32 = "group.consumer.min.session.timeout.ms";
    GROUP_CONSUMER_SESSION_TIMEOUT_MS: i32 = "group.consumer.session.timeout.ms";
    GROUP_COORDINATOR_REBALANCE_PROTOCOLS: Vec<String> = "group.coordinator.rebalance.protocols";
    GROUP_INITIAL_REBALANCE_DELAY_MS: i32 = "group.initial.rebalance.delay.ms";
    GROUP_MAX_SESSION_TIMEOUT_MS: i32 = "group.max.session.timeout.ms";
    GROUP_MAX_SIZE: i32 = "group.max.size";
    GROUP_MIN_SESSION_TIMEOUT_MS: i32 = "group.min.session.timeout.ms";
    GROUP_SHARE_ASSIGNORS: Vec<String> = "group.share.assignors";
    GROUP_SHARE_INITIALIZE_RETRY_INTERVAL_MS: i32 = "group.share.initialize.retry.interval.ms";
    GROUP_SHARE_MAX_SHARE_SESSIONS: i32 = "group.share.max.share.sessions";
    GROUP_SHARE_MAX_SIZE: i32 = "group.share.max.size";
    GROUP_STREAMS_ACCEPTABLE_RECOVERY_LAG: i64 = "group.streams.acceptable.recovery.lag";
    GROUP_STREAMS_ASSIGNORS: Vec<String> = "group.streams.assignors";
    GROUP_STREAMS_MAX_SIZE: i32 = "group.streams.max.size";
    GROUP_STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: Vec<String> = "group.streams.rack.aware.assignment.tags";
    HTTP_LISTENER: String = "http.listener";
    HTTP_SHOW_NAMES: String = "http.show.names";
    HTTP_STATE_LISTENER: String = "http.state.listener";
    INITIAL_BROKER_REGISTRATION_TIMEOUT_MS: i32 = "initial.broker.registration.timeout.ms";
    LISTENER_SECURITY_PROTOCOL_MAP: String = "listener.security.protocol.map";
    LOGGING_LEVEL: Option<String> = "logging.level";
    LOG_CLEANER_BACKOFF_MS: i64 = "log.cleaner.backoff.ms";
    LOG_CLEANER_DEDUPE_BUFFER_SIZE: i64 = "log.cleaner.dedupe.buffer.size";
    LOG_CLEANER_ENABLE: bool = "log.cleaner.enable";
    LOG_CLEANER_IO_BUFFER_LOAD_FACTOR: f64 = "log.cleaner.io.buffer.load.factor";
    LOG_CLEANER_IO_MAX_BYTES_PER_SECOND: f64 = "log.cleaner.io.max.bytes.per.second";
    LOG_CLEANER_THREADS: i32 = "log.cleaner.threads";
    LOG_CLEANUP_POLICY: Vec<String> = "log.cleanup.policy";
    LOG_DIR: Vec<String> = "log.dir";
    LOG_DIRS_AUTO_FORMAT: bool = "log.dirs.auto.format";
    LOG_DIRS_FORMAT_RELEASE: String = "log.dirs.format.release";
    LOG_DIRS: Option<Vec<String>> = "log.dirs";
    LOG_DIR_FAILURE_TIMEOUT_MS: i64 = "log.dir.failure.timeout.ms";
    LOG_FLUSH_OFFSET_CHECKPOINT_INTERVAL_MS: i32 = "log.flush.offset.checkpoint.interval.ms";
    LOG_INITIAL_TASK_DELAY_MS: i64 = "log.initial.task.delay.ms";
    LOG_RETENTION_CHECK_INTERVAL_MS: i64 = "log.retention.check.interval.ms";
    LOG_RETENTION_HOURS: i32 = "log.retention.hours";
    LOG_RETENTION_MINUTES: Option<i32> = "log.retention.minutes";
    LOG_RETENTION_MS: Option<i64> = "log.retention.ms";
    MAX_CONNECTIONS: i32 = "max.connections";
    MAX_CONNECTIONS_PER_IP: i32 = "max.connections.per.ip";
    MAX_CONNECTIONS_PER_IP_OVERRIDES: String = "max.connections.per.ip.overrides";
    MAX_CONNECTION_CREATION_RATE: i32 = "max.connection.creation.rate";
    MAX_DECOMPRESSED_BATCH_BYTES: i64 = "max.decompressed.batch.bytes";
    MAX_FETCH_SESSION_PARTITIONS: i32 = "max.fetch.session.partitions";
    MAX_GROUPS: i32 = "max.groups";
    MAX_GROUP_MEMBERS: i32 = "max.group.members";
    MAX_GROUP_OFFSETS: i32 = "max.group.offsets";
    MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS: i32 = "max.incremental.fetch.session.cache.slots";
    MAX_METADATA_BYTES: i64 = "max.metadata.bytes";
    MAX_METRIC_PARTITIONS: i32 = "max.metric.partitions";
    MAX_PARTITIONS: i32 = "max.partitions";
    MAX_PRODUCER_IDS: i32 = "max.producer.ids";
    MAX_REQUEST_PARTITION_SIZE_LIMIT: i32 = "max.request.partition.size.limit";
    MAX_SEGMENTS: i32 = "max.segments";
    MAX_SPOOL_BYTES: i64 = "max.spool.bytes";
    MAX_WAITING_REQUESTS: i32 = "max.waiting.requests";
    MEMORY_BUDGET_BYTES: i64 = "memory.budget.bytes";
    MESSAGE_MAX_BYTES: i32 = "message.max.bytes";
    METADATA_LOG_DIR: Option<String> = "metadata.log.dir";
    METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS: i64 = "metadata.log.max.record.bytes.between.snapshots";
    METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS: i64 = "metadata.log.max.snapshot.interval.ms";
    METADATA_LOG_SEGMENT_BYTES: i32 = "metadata.log.segment.bytes";
    METADATA_LOG_SEGMENT_MS: i64 = "metadata.log.segment.ms";
    MIN_INSYNC_REPLICAS: i32 = "min.insync.replicas";
    NODE_ID: i32 = "node.id";
    NUM_PARTITIONS: i32 = "num.partitions";
    NUM_REPLICA_FETCHERS: i32 = "num.replica.fetchers";
    OFFSETS_RETENTION_CHECK_INTERVAL_MS: i64 = "offsets.retention.check.interval.ms";
    OFFSETS_RETENTION_MINUTES: i32 = "offsets.retention.minutes";
    OFFSETS_TOPIC_COMPRESSION_CODEC: i32 = "offsets.topic.compression.codec";
    OFFSETS_TOPIC_NUM_PARTITIONS: i32 = "offsets.topic.num.partitions";
    OFFSETS_TOPIC_REPLICATION_FACTOR: i16 = "offsets.topic.replication.factor";
    OFFSETS_TOPIC_SEGMENT_BYTES: i32 = "offsets.topic.segment.bytes";
    OFFSET_METADATA_MAX_BYTES: i32 = "offset.metadata.max.bytes";
    PROCESS_ROLES: Vec<String> = "process.roles";
    PRODUCER_ID_EXPIRATION_MS: i32 = "producer.id.expiration.ms";
    QUOTA_WINDOW_NUM: i32 = "quota.window.num";
    QUOTA_WINDOW_SIZE_SECONDS: i32 = "quota.window.size.seconds";
    RECEIVE_STALL_TIMEOUT_MS: i64 = "receive.stall.timeout.ms";
    REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS: i64 = "remote.list.offsets.request.timeout.ms";
    REMOTE_LOG_CACHE_BYTES: i64 = "remote.log.cache.bytes";
    REMOTE_LOG_CACHE_DIR: Option<String> = "remote.log.cache.dir";
    REMOTE_LOG_MANAGER_COPY_MAX_BYTES_PER_SECOND: i64 = "remote.log.manager.copy.max.bytes.per.second";
    REMOTE_LOG_MANAGER_FETCH_MAX_BYTES_PER_SECOND: i64 = "remote.log.manager.fetch.max.bytes.per.second";
    REMOTE_LOG_MANAGER_TASK_INTERVAL_MS: i64 = "remote.log.manager.task.interval.ms";
    REMOTE_LOG_METADATA_MANAGER_CLASS_NAME: String = "remote.log.metadata.manager.class.name";
    REMOTE_LOG_METADATA_MANAGER_IMPL_PREFIX: String = "remote.log.metadata.manager.impl.prefix";
    REMOTE_LOG_STORAGE_MANAGER_CLASS_NAME: Option<String> = "remote.log.storage.manager.class.name";
    REMOTE_LOG_METADATA_CUSTOM_METADATA_MAX_BYTES: i32 = "remote.log.metadata.custom.metadata.max.bytes";
    REMOTE_LOG_STORAGE_PLUGIN_HEAP_BYTES: i64 = "remote.log.storage.plugin.heap.bytes";
    REMOTE_LOG_STORAGE_PLUGIN_TIMEOUT_MS: i64 = "remote.log.storage.plugin.timeout.ms";
    REMOTE_LOG_STORAGE_MANAGER_CLASS_PATH: Option<String> = "remote.log.storage.manager.class.path";
    REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX: String = "remote.log.storage.manager.impl.prefix";
    REMOTE_LOG_STORAGE_SYSTEM_ENABLE: bool = "remote.log.storage.system.enable";
    REMOTE_LOG_STORAGE_URL: Option<String> = "remote.log.storage.url";
    REPLICATION_QUOTA_WINDOW_NUM: i32 = "replication.quota.window.num";
    REPLICATION_QUOTA_WINDOW_SIZE_SECONDS: i32 = "replication.quota.window.size.seconds";
    REPLICA_BACKPRESSURE_ENABLE: bool = "replica.backpressure.enable";
    REPLICA_FETCH_BACKOFF_MS: i32 = "replica.fetch.backoff.ms";
    REPLICA_FETCH_MAX_BYTES: i32 = "replica.fetch.max.bytes";
    REPLICA_FETCH_MIN_BYTES: i32 = "replica.fetch.min.bytes";
    REPLICA_FETCH_RESPONSE_MAX_BYTES: i32 = "replica.fetch.response.max.bytes";
    REPLICA_FETCH_WAIT_MAX_MS: i32 = "replica.fetch.wait.max.ms";
    REPLICA_HIGH_WATERMARK_CHECKPOINT_INTERVAL_MS: i64 = "replica.high.watermark.checkpoint.interval.ms";
    REPLICA_LAG_TIME_MAX_MS: i64 = "replica.lag.time.max.ms";
    REPLICA_SELECTOR_CLASS: Option<String> = "replica.selector.class";
    REPLICA_SOCKET_RECEIVE_BUFFER_BYTES: i32 = "replica.socket.receive.buffer.bytes";
    REPLICA_SOCKET_TIMEOUT_MS: i32 = "replica.socket.timeout.ms";
    REQUEST_TIMEOUT_MS: i32 = "request.timeout.ms";
    SASL_MECHANISM_CONTROLLER_PROTOCOL: String = "sasl.mechanism.controller.protocol";
    SASL_MECHANISM_INTER_BROKER_PROTOCOL: String = "sasl.mechanism.inter.broker.protocol";
    INITIAL_CONTROLLERS: Option<String> = "initial.controllers";
    KAFKA_CONTROLLER_ENABLE: bool = "kafka.controller.enable";
    KAFKA_CONTROLLER_HEAP_BYTES: i64 = "kafka.controller.heap.bytes";
    KAFKA_LIBS: Option<String> = "kafka.libs";
    KAFKA_PROVIDER_HEAP_BYTES: i64 = "kafka.provider.heap.bytes";
    KAFKA_PROVIDER_TIMEOUT_MS: i64 = "kafka.provider.timeout.ms";
    LOG_DIR_HANG_TIMEOUT_MS: i64 = "log.dir.hang.timeout.ms";
    SCRUB_BYTES_PER_SECOND: i64 = "scrub.bytes.per.second";
    SHARE_SNAPSHOT_INTERVAL_MS: i32 = "share.coordinator.cold.partition.snapshot.interval.ms";
    SHARE_STATE_COMPRESSION_CODEC: i32 = "share.coordinator.state.topic.compression.codec";
    SHARE_STATE_MIN_ISR: i16 = "share.coordinator.state.topic.min.isr";
    SHARE_STATE_NUM_PARTITIONS: i32 = "share.coordinator.state.topic.num.partitions";
    SHARE_STATE_PRUNE_INTERVAL_MS: i32 = "share.coordinator.state.topic.prune.interval.ms";
    SHARE_STATE_REPLICATION_FACTOR: i16 = "share.coordinator.state.topic.replication.factor";
    SHARE_STATE_SEGMENT_BYTES: i32 = "share.coordinator.state.topic.segment.bytes";
    SHARE_UPDATES_PER_SNAPSHOT: i32 = "share.coordinator.snapshot.update.records.per.snapshot";
    SKIP_CORRUPT_COORDINATOR_BATCHES: bool = "skip.corrupt.coordinator.batches";
    SOCKET_BUFFERS_MAX_BYTES: i64 = "socket.buffers.max.bytes";
    SOCKET_CONNECTION_SETUP_TIMEOUT_MS: i64 = "socket.connection.setup.timeout.ms";
    SOCKET_LISTEN_BACKLOG_SIZE: i32 = "socket.listen.backlog.size";
    SOCKET_RECEIVE_BUFFER_BYTES: i32 = "socket.receive.buffer.bytes";
    SOCKET_REQUEST_MAX_BYTES: i32 = "socket.request.max.bytes";
    SOCKET_SEND_BUFFER_BYTES: i32 = "socket.send.buffer.bytes";
    TRANSACTIONAL_ID_EXPIRATION_MS: i32 = "transactional.id.expiration.ms";
    TRANSACTION_ABORT_INTERVAL_MS: i32 = "transaction.abort.timed.out.transaction.cleanup.interval.ms";
    TRANSACTION_EXPIRATION_INTERVAL_MS: i32 = "transaction.remove.expired.transaction.cleanup.interval.ms";
    TRANSACTION_MAX_TIMEOUT_MS: i32 = "transaction.max.timeout.ms";
    TRANSACTION_STATE_LOG_MIN_ISR: i32 = "transaction.state.log.min.isr";
    TRANSACTION_STATE_LOG_NUM_PARTITIONS: i32 = "transaction.state.log.num.partitions";
    TRANSACTION_STATE_LOG_REPLICATION_FACTOR: i16 = "transaction.state.log.replication.factor";
    TRANSACTION_STATE_LOG_SEGMENT_BYTES: i32 = "transaction.state.log.segment.bytes";
    ZOOKEEPER_CONNECT: Option<String> = "zookeeper.connect";
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::{Scope, lookup};

    #[test]
    fn every_key_fits_its_row() {
        for (name, types, nullable) in ALL {
            let row = lookup(Scope::Broker, name).unwrap_or_else(|| panic!("{name} is not in the table"));
            assert!(types.contains(&row.kind), "{name} is {:?}", row.kind);
            assert!(*nullable || row.default.is_some(), "{name} has no default");
        }
    }
}
