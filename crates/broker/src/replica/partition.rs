//! One partition: the only access to its log. It owns the leadership, the high watermark and the source of records.

use std::io::IoSlice;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{RwLock as AsyncRwLock, RwLockReadGuard, RwLockWriteGuard};
use weir_budget::{Budget, Holder};
use weir_metadata::properties::tiering::METADATA_TOPIC;
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, TimestampedOffset};
use weir_storage::leader_epoch::LeaderEpochs;
use weir_storage::transaction_index::AbortedTxn;
use weir_storage::{
    ActiveProducer, AppendInfo, AppendOptions, AppendOrigin, BatchRange, HighWatermark, Isolation,
    LastStableOffset, Log, LogConfig, LogEndOffset, LogStartOffset, MovedLogStart, Spool, StorageError,
    Tiering, TopicPartition,
};

use super::Watch;
use super::check::Check;
use super::disk::DiskQueues;
use super::leader::Replication;
use super::leadership::{Leadership, LeadershipCell};
use super::read::ABORTED_BYTES;
use super::record_source::{LocalRecords, RecordSource};
use super::remote_log::RemoteLog;
use super::replay::{self, ReplayError, StoredBatch};
use super::syncs::SyncState;
use super::transactions::Guards;
use super::watchers::Watchers;
use crate::telemetry::metrics::Traffic;

/// The aborted transactions that a read lists without a lease.
const FEW_ABORTED: usize = 16;

/// How long the broker's own appends wait for the high watermark.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The records, aborted transactions and log offsets that [`Partition::read`] returns.
pub(crate) struct PartitionRead {
    pub(crate) records: Option<RecordSource>,
    /// The bytes of the read's size limit that went unused because the next batch did not fit whole and was left out.
    pub(crate) withheld_bytes: u32,
    pub(crate) aborted: Vec<AbortedTxn>,
    pub(crate) high_watermark: HighWatermark,
    pub(crate) last_stable_offset: LastStableOffset,
    pub(crate) log_start_offset: LogStartOffset,
}

/// A partition that has a log on this broker.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(super) this: Weak<Self>,
    /// The traffic counters of the partition's topic.
    pub(crate) traffic: Arc<Traffic>,
    pub(super) watchers: Watchers,
    pub(super) guards: Guards,
    /// The partition's replication state. `None` on a standalone server, where only a sync can hold the high watermark back.
    pub(super) replication: Option<Box<Replication>>,
    log: Arc<Log>,
    /// The partition's remote log, set once its topic is tiered.
    remote: OnceLock<Arc<RemoteLog>>,
    pub(super) leadership: LeadershipCell,
    /// The disk queues of the partition's log directory, which admit every call that may wait for the disk.
    pub(crate) disk: Arc<DiskQueues>,
    /// A lock that is write-locked while a spooled batch is copied into the log, so that other appends wait for it without
    /// blocking a network thread.
    copying: AsyncRwLock<()>,
    pub(super) sync: SyncState,
    /// Whether this follower has moved its log start, and must not fetch until that is durable.
    pub(super) is_log_start_due: AtomicBool,
}

impl Partition {
    /// Creates a partition for a standalone server, which has no replication.
    pub(crate) fn new(
        log: Arc<Log>,
        disk: Arc<DiskQueues>,
        traffic: Arc<Traffic>,
        leadership: Leadership,
    ) -> Arc<Self> {
        let partition = Self::with(log, disk, traffic, leadership, None);
        partition.begin_leader_epoch(leadership.epoch);
        partition
    }

    /// A replica on a cluster member. It has no role until [`Partition::apply_state`].
    pub(crate) fn replica(log: Arc<Log>, disk: Arc<DiskQueues>, traffic: Arc<Traffic>) -> Arc<Self> {
        Self::with(log, disk, traffic, Leadership { is_leader: false, epoch: -1 }, Some(Box::default()))
    }

    fn with(
        log: Arc<Log>,
        disk: Arc<DiskQueues>,
        traffic: Arc<Traffic>,
        leadership: Leadership,
        replication: Option<Box<Replication>>,
    ) -> Arc<Self> {
        log.set_manual_high_watermark(true);
        log.set_config(protected_config(log.topic_partition().topic(), log.config(), replication.is_some()));
        Arc::new_cyclic(|this| Partition {
            this: this.clone(),
            traffic,
            watchers: Watchers::default(),
            guards: Guards::default(),
            replication,
            log,
            remote: OnceLock::new(),
            leadership: LeadershipCell::new(leadership),
            disk,
            copying: AsyncRwLock::new(()),
            sync: SyncState::default(),
            is_log_start_due: AtomicBool::new(false),
        })
    }

    #[cfg(test)]
    pub(crate) fn test_replica(log: Arc<Log>) -> Arc<Self> {
        let disk = DiskQueues::for_test(log.log_dir());
        Self::replica(log, disk, Arc::default())
    }

    pub(crate) fn index(&self) -> i32 {
        self.name().partition()
    }

    pub(crate) fn leader_epoch(&self) -> i32 {
        self.leadership.get().epoch
    }

    pub(super) fn begin_leader_epoch(&self, epoch: i32) {
        if let Err(error) = self.log.begin_leader_epoch(epoch) {
            tracing::error!("cannot record the leader epoch of {}: {error}", self.name());
        }
    }

    /// Changes a standalone partition's role, once the appends in progress have finished.
    pub(super) fn set_leadership(&self, leadership: Leadership) {
        let _no_append = self.leadership.fence(self.disk.dir());
        self.leadership.set(leadership);
        self.wake();
    }

    /// This broker's role, if the client knows the current leader epoch (-1: any).
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH (KIP-320).
    pub(crate) fn role(&self, client_epoch: i32) -> Result<Leadership, ErrorCode> {
        let role = self.leadership.get();
        if client_epoch > role.epoch {
            Err(ErrorCode::UNKNOWN_LEADER_EPOCH)
        } else if client_epoch != -1 && client_epoch < role.epoch {
            Err(ErrorCode::FENCED_LEADER_EPOCH)
        } else {
            Ok(role)
        }
    }

    /// The epoch under which this broker leads the partition.
    ///
    /// # Errors
    /// Those of [`Partition::role`], and NOT_LEADER_OR_FOLLOWER.
    pub(crate) fn leading_epoch(&self, client_epoch: i32) -> Result<i32, ErrorCode> {
        let role = self.role(client_epoch)?;
        if role.is_leader { Ok(role.epoch) } else { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    /// Checks that this broker leads the partition; see [`Partition::leading_epoch`].
    pub(crate) fn check_leader(&self, client_epoch: i32) -> Result<(), ErrorCode> {
        self.leading_epoch(client_epoch).map(drop)
    }

    /// Runs `write` if this broker is a follower in leader epoch `epoch`, and holds that role meanwhile. Wakes the consumers that the
    /// write affects.
    pub(crate) fn with_follower_role<R>(&self, epoch: i32, write: impl FnOnce(&Arc<Log>) -> R) -> Option<R> {
        let (role, held) = self.leadership.hold();
        if role != (Leadership { is_leader: false, epoch }) {
            return None;
        }
        let visible = || (self.high_watermark().get(), self.log_start_offset().get());
        let before = visible();
        let result = write(&self.log);
        drop(held);
        if visible() != before {
            self.watchers.wake();
        }
        Some(result)
    }

    /// Appends one validated batch, if this broker leads under `epoch` (-1: any).
    pub(crate) fn append(
        &self,
        header: &BatchHeader,
        body: &[IoSlice<'_>],
        (origin, epoch): (AppendOrigin, i32),
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        self.append_as_leader(origin, epoch, now_ms, |options| {
            self.log.append_as_leader(header, body, options)
        })
    }

    pub(super) fn spool(&self) -> Result<Spool, StorageError> {
        self.log.spool()
    }

    pub(super) fn is_copying(&self) -> bool {
        self.log.is_copying_spool()
    }

    /// Waits until no spooled batch is being copied into the log. The next such copy waits until the returned guard is
    /// dropped.
    pub(crate) async fn wait_for_copy(&self) -> Result<RwLockReadGuard<'_, ()>, StorageError> {
        if let Ok(guard) = self.copying.try_read() {
            return Ok(guard);
        }
        self.disk.unless_timed_out(self.copying.read()).await
    }

    pub(super) async fn begin_copy(&self) -> RwLockWriteGuard<'_, ()> {
        self.copying.write().await
    }

    /// Appends one validated batch from a spool. Blocks for the whole copy.
    pub(super) fn append_spooled(
        &self,
        _copying: RwLockWriteGuard<'_, ()>,
        header: &BatchHeader,
        body: &Spool,
        origin: AppendOrigin,
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        self.append_as_leader(origin, -1, now_ms, |options| {
            self.log.append_spooled_as_leader(header, body, options)
        })
    }

    /// Runs `write` while this broker leads the partition, then wakes the fetches that can see the batch.
    fn append_as_leader(
        &self,
        origin: AppendOrigin,
        epoch: i32,
        now_ms: i64,
        write: impl FnOnce(&AppendOptions) -> Result<AppendInfo, StorageError>,
    ) -> Result<AppendInfo, StorageError> {
        let deposed = |_| StorageError::Closed { topic_partition: self.name().clone() };
        let (leadership, held) = self.leadership.hold();
        self.check_leader(epoch).map_err(deposed)?;
        let appended = write(&AppendOptions { leader_epoch: leadership.epoch, origin, now_ms })?;
        // Check the leadership again, because the log directory may have been declared failed while the write hung.
        self.check_leader(leadership.epoch).map_err(deposed)?;
        if self.disk.dir().is_timed_out() {
            // The write has returned before the directory's probe, and its batch needs a sync.
            self.disk.dir().set_timed_out(false);
        }
        let is_visible = self.replicate(appended.last_offset + 1);
        drop(held);
        if is_visible {
            self.watchers.wake();
        }
        Ok(appended)
    }

    /// Whether the high watermark has passed an offset that this broker appended as the leader of `epoch`.
    pub(crate) fn is_committed(&self, offset: i64, epoch: i32) -> bool {
        self.high_watermark().get() > offset && self.check_leader(epoch).is_ok()
    }

    /// Whether a power failure of this machine could take records below the high watermark from this log.
    pub(crate) fn has_unsynced_commits(&self) -> bool {
        self.log.recovery_point().get() < self.high_watermark().get()
    }

    /// Whether this broker leads the partition, and its ISR is below the current `min.insync.replicas`.
    pub(crate) fn is_below_min_isr(&self) -> bool {
        let status = self.replication_status();
        status.is_leader && status.isr_size < status.min_isr
    }

    /// Waits for [`Partition::is_committed`], at most [`COMMIT_TIMEOUT`].
    pub(crate) async fn committed(self: &Arc<Self>, offset: i64, epoch: i32) -> Result<(), ErrorCode> {
        if self.is_committed(offset, epoch) {
            return Ok(());
        }
        let wait = async {
            let mut watch = Watch::default();
            watch.add(Arc::clone(self));
            while !self.is_committed(offset, epoch) {
                self.check_leader(epoch).map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
                if self.has_failed_to_sync(offset) {
                    return Err(ErrorCode::KAFKA_STORAGE_ERROR);
                }
                watch.changed().await;
            }
            Ok(())
        };
        Box::pin(tokio::time::timeout(COMMIT_TIMEOUT, wait))
            .await
            .unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    }

    /// Wakes the delayed fetches of consumers and followers.
    pub(crate) fn wake(&self) {
        self.wake_followers();
        self.watchers.wake();
    }

    /// Locates up to `max_bytes` of records from `offset`. With `min_one_batch`, the first batch may exceed the limit.
    /// `max_aborted` is that of [`Log::read_checked`]. `memory` covers what the lookup needs until it returns.
    pub(crate) fn read(
        &self,
        offset: i64,
        max_bytes: u32,
        min_one_batch: bool,
        isolation: Isolation,
        max_aborted: usize,
        memory: &Budget,
    ) -> Result<PartitionRead, StorageError> {
        let check = Check { disk: &self.disk, memory };
        let for_consumer =
            |most| self.log.read_checked(offset, (max_bytes, min_one_batch), (isolation, most), &check);
        let mut read = match isolation {
            Isolation::LogEnd => self.log.read_for_follower(offset, max_bytes, min_one_batch)?,
            _ => for_consumer(max_aborted.min(FEW_ABORTED))?,
        };
        // Most reads have few aborted transactions. A longer list is made only under its lease.
        if read.aborted.len() >= FEW_ABORTED
            && let most = max_aborted.min(memory.available() as usize / ABORTED_BYTES / 2)
            && most > read.aborted.len()
            && let Ok(_lease) =
                memory.try_lease((most * ABORTED_BYTES) as u64, Holder::new("aborted transactions", 0))
        {
            read = for_consumer(most)?;
        }
        Ok(PartitionRead {
            records: read.range.filter(|range| range.length > 0).map(|range| {
                RecordSource::Local(LocalRecords::new(range, &self.disk, isolation, || {
                    self.log.is_recent(offset)
                }))
            }),
            withheld_bytes: read.withheld_bytes,
            aborted: read.aborted,
            high_watermark: read.high_watermark,
            last_stable_offset: read.last_stable_offset,
            log_start_offset: read.log_start_offset,
        })
    }

    /// Runs a lookup in the log: on this worker if the page cache has all that it reads, and otherwise through the directory's disk
    /// queue.
    pub(super) async fn look_up<T>(
        &self,
        lookup: impl Fn() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        match self.log.if_cached(&lookup) {
            Some(found) => found,
            None => self.disk.reads.run(lookup).await,
        }
    }

    /// Calls `each` for every batch from the one that holds `from`. `reserve` is called with each batch's memory before it is allocated.
    pub(crate) fn replay<E: From<ReplayError>>(
        &self,
        from: i64,
        reserve: impl FnMut(u64) -> Result<(), E>,
        each: impl FnMut(&StoredBatch) -> Result<(), E>,
    ) -> Result<(), E> {
        replay::for_each_batch(&self.log, from, reserve, each)
    }

    /// Finds the first record at or after `timestamp` (`None`: the largest timestamp), with its leader epoch.
    pub(crate) fn offset_for_timestamp<E: From<StorageError>>(
        &self,
        timestamp: Option<i64>,
        search_batch: impl FnMut(&BatchRange) -> Result<Option<TimestampedOffset>, E>,
    ) -> Result<Option<(TimestampedOffset, i32)>, E> {
        match timestamp {
            Some(timestamp) => self.log.offset_for_timestamp(timestamp, search_batch),
            None => self.log.offset_of_max_timestamp(search_batch),
        }
    }

    /// Raises the log start offset in memory; [`Partition::persist_log_start`] makes it durable.
    pub(crate) fn move_log_start(&self, offset: i64) -> Result<MovedLogStart, StorageError> {
        self.disk.dir().check_not_timed_out()?;
        let moved = self.log.move_log_start(offset);
        // Wake the delayed fetches, because one below the new log start offset is now out of range.
        self.wake();
        moved
    }

    pub(crate) fn flush(&self, now_ms: i64) -> Result<(), StorageError> {
        self.flush_to(self.log_end_offset().get(), now_ms)
    }

    /// Syncs the records below `offset`, and wakes the requests that have waited for that. Blocks for the sync.
    pub(super) fn flush_to(&self, offset: i64, now_ms: i64) -> Result<(), StorageError> {
        self.log.flush_to(offset, now_ms).map(|_| self.follow_disk())
    }

    pub(crate) fn persist_log_start(&self, moved: MovedLogStart) -> Result<LogStartOffset, StorageError> {
        self.log.persist_log_start(moved)
    }

    pub(crate) fn set_config(&self, config: Arc<LogConfig>) {
        self.log.set_config(protected_config(self.name().topic(), config, self.is_replicated()));
        self.follow_disk();
    }

    /// Attaches the partition's remote log, or notes that the configuration of that log has changed.
    pub(super) fn set_remote_log(&self, remote: Arc<RemoteLog>) {
        self.remote.get_or_init(|| remote);
        // Wake the partition's waiting requests, because the log start offset may have moved.
        self.wake();
    }

    pub(super) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub(super) fn remote_log(&self) -> Option<&Arc<RemoteLog>> {
        self.remote.get()
    }

    /// Whether the partition's log start and the end of its remote segments can be trusted. A new leader reads their metadata first.
    pub(crate) fn is_remote_current(&self) -> bool {
        let is_current = |remote: &Arc<RemoteLog>| remote.is_current(self.leader_epoch());
        self.remote.get().is_none_or(|remote| is_current(remote) || self.log.tiering() == Tiering::Off)
    }

    /// The partition's remote log, if `offset` is only in remote storage.
    pub(crate) fn remote_holding(&self, offset: i64) -> Option<&Arc<RemoteLog>> {
        self.remote
            .get()
            .filter(|_| offset < self.local_start_offset() && offset >= self.log_start_offset().get())
    }

    pub(crate) fn local_start_offset(&self) -> i64 {
        self.log.local_start_offset()
    }

    /// The first offset that is not in remote storage yet; `None` if the topic is not tiered.
    pub(crate) fn copied_end(&self) -> Option<i64> {
        self.remote
            .get()
            .filter(|_| self.log.tiering() != Tiering::Off)
            .map(|remote| remote.copied_end(&self.log))
    }

    /// The last offset that was copied to remote storage. It stays when the log start passes it.
    pub(crate) fn latest_tiered_offset(&self) -> Option<i64> {
        let (end, start) = (self.copied_end()?, self.log_start_offset().get());
        if end > start {
            return Some(end - 1);
        }
        self.remote.get()?.state.lock().table.highest_copied_offset().filter(|offset| *offset < start)
    }

    pub(crate) fn epoch_for_offset(&self, offset: i64) -> Option<i32> {
        self.log.epoch_for_offset(offset)
    }

    pub(crate) fn name(&self) -> &TopicPartition {
        self.log.topic_partition()
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        self.log.is_out_of_service()
    }

    /// The base offsets of the local segments, in ascending order.
    pub(crate) fn segment_base_offsets(&self) -> impl Iterator<Item = i64> {
        self.log.segments().into_iter().map(|(base_offset, _)| base_offset)
    }

    pub(crate) fn log_start_offset(&self) -> LogStartOffset {
        self.log.log_start_offset()
    }

    pub(crate) fn last_stable_offset(&self) -> LastStableOffset {
        self.log.last_stable_offset()
    }

    pub(crate) fn high_watermark(&self) -> HighWatermark {
        self.log.high_watermark()
    }

    pub(crate) fn log_end_offset(&self) -> LogEndOffset {
        self.log.log_end_offset()
    }

    pub(crate) fn leader_epochs(&self) -> LeaderEpochs {
        self.log.leader_epochs()
    }

    pub(crate) fn end_offset_for_epoch(&self, epoch: i32) -> Option<(i32, i64)> {
        self.log.end_offset_for_epoch(epoch)
    }

    pub(crate) fn active_producer(&self, producer_id: i64) -> Option<ActiveProducer> {
        self.log.active_producer(producer_id)
    }

    pub(crate) fn producer_count(&self) -> usize {
        self.log.producer_count()
    }

    pub(crate) fn active_producers(&self, most: usize) -> Vec<ActiveProducer> {
        self.log.active_producers(most)
    }

    pub(crate) fn recovered_end(&self) -> Option<i64> {
        self.log.recovered_end()
    }

    pub(crate) fn has_lost_abort_marker(&self, first_offset: i64) -> bool {
        self.log.has_lost_abort_marker(first_offset)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.log.size_bytes()
    }

    pub(crate) fn active_base_offset(&self) -> i64 {
        self.log.active_base_offset()
    }

    pub(crate) fn segment_count(&self) -> usize {
        self.log.segment_count()
    }
}

/// The settings of a topic's logs. The metadata of remote segments is never compacted or limited in size. Only a cluster
/// applies its `retention.ms`, because no broker there knows which records the others still need.
fn protected_config(topic: &str, config: Arc<LogConfig>, is_replicated: bool) -> Arc<LogConfig> {
    if topic != METADATA_TOPIC {
        return config;
    }
    Arc::new(LogConfig {
        delete: config.delete && is_replicated,
        compact: false,
        retention_bytes: -1,
        ..LogConfig::clone(&config)
    })
}
