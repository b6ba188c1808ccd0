//! The interface through which startup asks the cluster metadata what to do with each partition directory on disk, and the
//! summary of the logs that startup loaded.

use std::path::PathBuf;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::config::LogConfig;
use crate::error::StorageError;
use crate::topic_partition::TopicPartition;

/// What the metadata says about a partition directory that was found at startup.
#[derive(Debug, Clone)]
pub enum Claim {
    /// The partition exists: open its log.
    Open {
        /// The topic's log configuration.
        config: Arc<LogConfig>,
        /// The topic's id.
        topic_id: Option<Uuid>,
    },
    /// No topic in the metadata owns the partition's directory: it is renamed to `-stray` and kept, unless its topic was
    /// deleted.
    Stray,
    /// The partition's topic was deleted: its directory is renamed to `-delete` and removed.
    Delete,
    /// Startup leaves the partition's directory alone, because another component opens its log. The metadata log is an
    /// example.
    Ignore,
}

/// Tells startup which partitions exist, according to the cluster metadata.
pub trait LogTopics: Sync {
    /// Decides what startup does with the directory of the partition `name`.
    fn claim(&self, name: &TopicPartition) -> Claim;

    /// Whether the topic with this id is known to be deleted. A directory that a crash left of such a topic is treated as
    /// [`Claim::Delete`] instead of being set aside.
    fn was_deleted(&self, _topic_id: Uuid) -> bool {
        false
    }

    /// The `directory.id` of the log directory that holds the partition, if known. A partition directory of the same name in
    /// another log directory is a copy, and is set aside.
    fn home(&self, _name: &TopicPartition) -> Option<Uuid> {
        None
    }

    /// True when the partition's log may begin in remote storage, below its first local segment.
    fn is_tiered(&self, _name: &TopicPartition) -> bool {
        false
    }

    /// On a cluster member: whether a log without a readable `partition.metadata` is assumed to belong to this partition.
    /// Otherwise it is set aside, since it may belong to a deleted topic of the same name.
    fn adopts_without_id(&self, _name: &TopicPartition) -> bool {
        true
    }

    /// True when a claimed log stays closed for now, with its files and checkpoints as they are.
    /// [`LogManager::get_or_create`](crate::LogManager::get_or_create) opens it.
    fn is_deferred(&self, _name: &TopicPartition) -> bool {
        false
    }
}

impl<F: Fn(&TopicPartition) -> Claim + Sync> LogTopics for F {
    fn claim(&self, name: &TopicPartition) -> Claim {
        self(name)
    }
}

/// What startup found in the log directories.
#[derive(Debug, Default)]
pub struct StartSummary {
    /// The number of logs that startup opened.
    pub opened: usize,
    /// The partition directories that belong to no known topic, or to another topic id.
    pub strays: Vec<PathBuf>,
    /// The number of deleted partitions' directories that are still to be removed.
    pub deleting: usize,
    /// Logs that could not be opened, and why. [`LogManager::get_or_create`](crate::LogManager::get_or_create) tries them again.
    pub failed: Vec<(TopicPartition, StorageError)>,
    /// Partitions whose directory is missing from an online log directory, each with its last high watermark.
    pub gone: Vec<(TopicPartition, i64)>,
    /// Partitions whose log ends below its recovery point, so that synced records are missing.
    pub shortened: Vec<TopicPartition>,
}
