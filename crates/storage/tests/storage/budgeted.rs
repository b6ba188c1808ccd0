//! A log manager with small budgets, for the quota and memory tests.

use std::sync::Arc;

use weir_budget::Budget;
use weir_storage::disk::Disk;
use weir_storage::{
    AppendInfo, Claim, Log, LogConfig, LogManager, LogManagerConfig, ProducerIdQuota, SegmentQuota,
    StorageError, TopicPartition,
};

use crate::common::{Batch, NOW};

pub(crate) struct Budgeted {
    pub(crate) root: tempfile::TempDir,
    pub(crate) disk: Disk,
    pub(crate) is_replicated: bool,
    pub(crate) config: LogManagerConfig,
    pub(crate) producers: Budget,
    pub(crate) segments: Budget,
}

impl Budgeted {
    pub(crate) fn new(producers: u64, segments: u64) -> Self {
        Self {
            root: tempfile::tempdir().unwrap(),
            disk: Disk::new(),
            is_replicated: false,
            config: LogManagerConfig {
                max_producer_ids: usize::MAX,
                max_open_files: 16,
                recovery_threads: 2,
                ..LogManagerConfig::default()
            },
            producers: Budget::root("producers", producers * ProducerIdQuota::ENTRY_BYTES),
            segments: Budget::root("segments", segments * SegmentQuota::SEGMENT_BYTES),
        }
    }

    pub(crate) fn start(&self, now_ms: i64) -> Result<LogManager, StorageError> {
        let paths = [self.root.path().to_path_buf()];
        let manager =
            LogManager::lock_with_budgets(&self.disk, &paths, &self.config, &self.producers, &self.segments)?;
        if self.is_replicated {
            manager.enable_replication();
        }
        manager.check_segments_fit()?;
        let claim = |_: &TopicPartition| Claim::Open { config: Arc::default(), topic_id: None };
        assert!(manager.load(&claim, now_ms, &|_, _| {})?.failed.is_empty());
        Ok(manager)
    }
}

pub(crate) fn log(manager: &LogManager, partition: i32) -> Arc<Log> {
    log_with(manager, partition, LogConfig::default())
}

pub(crate) fn log_with(manager: &LogManager, partition: i32, config: LogConfig) -> Arc<Log> {
    let log =
        manager.get_or_create(&TopicPartition::new("t", partition), None, None, Arc::default(), NOW).unwrap();
    log.set_config(Arc::new(config));
    log
}

/// Appends one record of an idempotent producer, with the timestamp `now_ms`.
pub(crate) fn produce(
    log: &Log,
    producer_id: i64,
    sequence: i32,
    now_ms: i64,
) -> Result<AppendInfo, StorageError> {
    let mut batch = Batch::new(1, 1, now_ms);
    (batch.header.producer_id, batch.header.producer_epoch, batch.header.base_sequence) =
        (producer_id, 0, sequence);
    batch.renew_crc();
    batch.append_at(log, now_ms, 0)
}
