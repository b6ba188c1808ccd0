//! Serves fetches below the local log start offset from remote storage.
//!
//! A fetch never waits for the remote store. It starts a remote read for its connection and partition, and gets no records
//! until that read has put verified batches in the cache; the read then wakes the partition's delayed fetches. A read
//! outlives the fetch that started it, so a store that is slower than `fetch.max.wait.ms` still makes progress.
//!
//! A fetch waits only for its own `fetch.max.wait.ms`; the read continues for the next fetch on that connection. A
//! response has whole batches of one segment for each partition, and does not wait for `fetch.min.bytes`. As in Kafka, a
//! ListOffsets response waits for the slowest of its partitions.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;
use weir_storage::transaction_index::AbortedTxn;
use weir_storage::{FileRange, Isolation, Log, StorageError};
use weir_tier::layout;
use weir_tier::segment::{AbortedSearch, Segments, SendTurns, truncate_ranges};
use weir_tier::store::{ErrorKind, StoreError};

use super::read_failures::ReadFailures;
use super::{RemoteCounters, RemoteLog};
use crate::replica::errors::storage_code;
use crate::replica::partition::PartitionRead;
use crate::replica::quota::Quota;
use crate::replica::record_source::RemoteRecords;
use crate::replica::remote_log::Alarm;
use crate::replica::{Partition, RecordSource};
use crate::telemetry::{LogLimiter, Telemetry};

/// The memory for one entry in the map of remote reads, whose nodes may be half empty.
const SLOT_BYTES: u64 = 2 * size_of::<(SlotKey, Slot)>() as u64;
/// The memory for a running read, excluding its future: its task, object keys and waits.
const READ_BYTES: u64 = 2048;
/// The bytes of memory that must stay free when a new remote read starts. The result of a running read must fit, or no read
/// could finish.
const RESULT_BYTES: u64 = 160 * 1024;
/// When a sequential reader is within this many bytes of a segment's end, the start of the next segment is prefetched.
const PREFETCH_BYTES: u64 = 32 << 20;
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// After a failed read, the remote store is not asked again for this long.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The state of a remote read is dropped if no fetch has asked for it for this long.
const KEPT: Duration = Duration::from_secs(60);
/// How long the unclaimed result of a remote read is kept when other reads need its cache space or memory.
const KEPT_WHEN_SCARCE: Duration = Duration::from_secs(2);
/// How long a running remote read is kept if no fetch asks for it. A fetch that is still waiting is woken and asks again
/// long before this time.
const KEPT_RUNNING: Duration = Duration::from_secs(10);

/// The parameters of a fetch from one partition's remote segments.
#[derive(Clone, Copy)]
pub(crate) struct RemoteFetch {
    pub(crate) connection: u64,
    pub(crate) offset: i64,
    pub(crate) max_bytes: u32,
    pub(crate) min_one_batch: bool,
    pub(crate) read_committed: bool,
}

/// The position at which a consumer continues after it took the whole result of a remote read, so that the next read needs
/// no index lookup.
#[derive(Clone, Copy)]
struct Cursor {
    offset: i64,
    segment: Uuid,
    position: u64,
    /// The size of the previous read's first batch, as an estimate of the next one's.
    batch_bytes: u64,
}

struct Ready {
    records: RemoteRecords,
    first_batch_bytes: u64,
    aborted: Vec<AbortedTxn>,
    next: Option<Cursor>,
}

enum Progress {
    Idle(Option<Cursor>),
    Running(RunningRead),
    Ready(Box<Ready>),
    /// The read failed. The error is reported until the given time, and at least once.
    Failed(ErrorCode, Instant),
}

struct RunningRead(AbortHandle);

impl Drop for RunningRead {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The key under which a remote read is tracked. Each connection has one slot for each partition that it reads from tiered
/// storage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SlotKey {
    connection: u64,
    topic_id: Uuid,
    partition: i32,
}

/// The offset at which a remote read starts, and its isolation level.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ReadStart {
    offset: i64,
    read_committed: bool,
}

struct Slot {
    /// The id by which the cache of remote segments recognizes this reader.
    reader: u64,
    wanted: ReadStart,
    progress: Progress,
    partition: Weak<Partition>,
    used: Instant,
    _lease: Lease,
}

/// Why a read from tiered storage returned no records.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Memory(#[from] BudgetError),
}

/// The remote reads of all connections.
pub(crate) struct RemoteReads {
    pub(super) wrong_store: Arc<Alarm>,
    pub(crate) segments: Segments,
    pub(crate) counters: RemoteCounters,
    pub(super) quota: Quota,
    pub(super) task_log: LogLimiter,
    read_log: LogLimiter,
    pub(super) failures: ReadFailures,
    /// Notified when a partition's table of remote segments has to catch up with the remote log metadata topic.
    pub(super) behind: Notify,
    turns: SendTurns,
    slots: Mutex<BTreeMap<SlotKey, Slot>>,
    readers: AtomicU64,
    memory: Budget,
    pub(super) telemetry: Arc<Telemetry>,
    runtime: Handle,
}

impl RemoteReads {
    pub(super) fn new(segments: Segments, memory: &Budget, telemetry: Arc<Telemetry>) -> Self {
        Self {
            segments,
            counters: RemoteCounters::default(),
            quota: Quota::default(),
            wrong_store: Arc::default(),
            task_log: LogLimiter::new(),
            read_log: LogLimiter::new(),
            failures: ReadFailures::default(),
            behind: Notify::new(),
            turns: SendTurns::default(),
            slots: Mutex::default(),
            readers: AtomicU64::new(0),
            memory: memory.clone(),
            telemetry,
            runtime: Handle::current(),
        }
    }

    /// The number of reads that have no result yet.
    pub(crate) fn running(&self) -> usize {
        self.slots.lock().values().filter(|slot| matches!(slot.progress, Progress::Running(_))).count()
    }

    /// Stops all reads from tiered storage.
    pub(crate) fn stop(&self) {
        self.slots.lock().clear();
    }

    /// Leases memory for a read. If none is free, the read is postponed until the next fetch.
    fn lease(&self, bytes: u64, holder: Holder) -> Option<Lease> {
        let postponed = |error: &BudgetError| {
            let what = format_args!("a remote read is postponed: {error}");
            self.telemetry.limit_reached(keys::MEMORY_BUDGET_BYTES.name, &what);
        };
        let mut lease = self.memory.try_lease(bytes + RESULT_BYTES, holder).inspect_err(postponed).ok()?;
        lease.shrink_to(bytes);
        Some(lease)
    }

    pub(super) fn new_reader(&self) -> u64 {
        self.readers.fetch_add(1, Ordering::Relaxed)
    }

    /// Drops the remote reads that no fetch asks for any more, and wakes the fetches that may have to ask again.
    pub(super) async fn run(&self) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            self.failures.publish(&self.telemetry.problems, Instant::now());
            let lacks_memory = !self.memory.has_available(RESULT_BYTES + 16 * READ_BYTES);
            let is_scarce = lacks_memory || self.segments.cache().is_contended();
            let may_fetch = !self.quota.is_exceeded();
            self.slots.lock().retain(|_, slot| {
                let (kept, wakes) = match slot.progress {
                    Progress::Running(_) => (KEPT_RUNNING, slot.used.elapsed() > KEPT_RUNNING / 4),
                    Progress::Ready(_) if is_scarce => (KEPT_WHEN_SCARCE, may_fetch),
                    Progress::Ready(_) => (KEPT, may_fetch && slot.used.elapsed() < KEPT_RUNNING),
                    _ => (if lacks_memory { KEPT_WHEN_SCARCE } else { KEPT }, false),
                };
                let Some(partition) = slot.partition.upgrade() else { return false };
                let stays = slot.used.elapsed() < kept;
                if wakes || !stays {
                    partition.wake();
                }
                stays
            });
        }
    }

    /// Counts and logs a failed read that started at `began`. Returns the partition's error, or `None` if it is worth trying again.
    pub(super) fn failed(
        &self,
        remote: &RemoteLog,
        log: &Log,
        error: &ReadError,
        began: Instant,
    ) -> Option<ErrorCode> {
        let error = match error {
            ReadError::Store(error) => error,
            ReadError::Memory(_) => return None,
            // The log's local start offset moved during the remote read, so the read is worth repeating.
            ReadError::Storage(StorageError::OffsetOutOfRange { .. }) => return None,
            ReadError::Storage(error) => {
                self.telemetry.storage_failed("read", log.topic_partition(), error);
                return Some(storage_code(error));
            }
        };
        // A former leader may have deleted the segment after this broker last read the remote log metadata.
        if error.kind() == ErrorKind::NotFound
            && remote.is_replicated
            && remote.state.lock().replay.recheck(Instant::now())
        {
            self.behind.notify_one();
            return None;
        }
        self.counters.fetch_errors.inc();
        self.failures.failed(error, began, Instant::now());
        self.failures.publish(&self.telemetry.problems, Instant::now());
        match self.read_log.allow() {
            Some(suppressed) if error.is_transient() => {
                tracing::warn!(partition = %remote.id, suppressed, "cannot read from remote storage, will retry: {error}");
            }
            Some(suppressed) => {
                tracing::error!(partition = %remote.id, suppressed, "cannot read from remote storage: {error}")
            }
            None => {}
        }
        match error.kind() {
            _ if error.is_transient() => None,
            ErrorKind::Corrupt => Some(ErrorCode::CORRUPT_MESSAGE),
            _ => Some(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }

    /// Returns the records from remote storage that are ready for this fetch. The result has no records while they are still
    /// being read.
    pub(crate) fn fetch(
        self: &Arc<Self>,
        remote: &Arc<RemoteLog>,
        partition: &Arc<Partition>,
        fetch: RemoteFetch,
    ) -> Result<PartitionRead, ErrorCode> {
        let mut read = PartitionRead {
            records: None,
            withheld_bytes: 0,
            aborted: Vec::new(),
            high_watermark: partition.high_watermark(),
            last_stable_offset: partition.last_stable_offset(),
            log_start_offset: partition.log_start_offset(),
        };
        if let Some(ready) = self.take_or_start(remote, partition, fetch)? {
            let Ready { records, aborted, .. } = *ready;
            let records = RecordSource::Remote(Box::new(records), Arc::clone(&partition.disk));
            self.quota.take(records.size_bytes());
            self.counters.fetch_bytes.inc_by(records.size_bytes());
            (read.records, read.aborted) = (Some(records), aborted);
        }
        Ok(read)
    }

    fn take_or_start(
        self: &Arc<Self>,
        remote: &Arc<RemoteLog>,
        partition: &Arc<Partition>,
        fetch: RemoteFetch,
    ) -> Result<Option<Box<Ready>>, ErrorCode> {
        let key = SlotKey {
            connection: fetch.connection,
            topic_id: remote.id.topic_id,
            partition: remote.id.partition,
        };
        let holder = Holder::new("remote read", fetch.connection);
        let wanted = ReadStart { offset: fetch.offset, read_committed: fetch.read_committed };
        let mut slots = self.slots.lock();
        let slot = match slots.entry(key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let Some(_lease) = self.lease(SLOT_BYTES, holder) else { return Ok(None) };
                let (reader, partition) = (self.new_reader(), Arc::downgrade(partition));
                entry.insert(Slot {
                    reader,
                    wanted,
                    progress: Progress::Idle(None),
                    partition,
                    used: Instant::now(),
                    _lease,
                })
            }
        };
        slot.used = Instant::now();
        let is_same = std::mem::replace(&mut slot.wanted, wanted) == wanted;
        let cursor = match std::mem::replace(&mut slot.progress, Progress::Idle(None)) {
            Progress::Idle(cursor) => cursor.filter(|cursor| cursor.offset == fetch.offset),
            // Discard the earlier remote read, because the consumer has moved to another position.
            _ if !is_same => None,
            Progress::Failed(code, until) => {
                if slot.used < until {
                    slot.progress = Progress::Failed(code, until);
                }
                return Err(code);
            }
            Progress::Ready(mut ready)
                if (fetch.min_one_batch || ready.first_batch_bytes <= fetch.max_bytes.into())
                    && !self.quota.is_exceeded() =>
            {
                truncate_ranges(
                    &mut ready.records.ranges,
                    ready.first_batch_bytes.max(fetch.max_bytes.into()),
                );
                slot.progress = Progress::Idle(ready.next);
                return Ok(Some(ready));
            }
            waiting => {
                slot.progress = waiting;
                return Ok(None);
            }
        };
        let (reads, remote) = (Arc::clone(self), Arc::clone(remote));
        let (partition, reader) = (Arc::clone(partition), slot.reader);
        let work =
            Box::pin(
                async move { reads.read_into_slot(&remote, &partition, key, reader, fetch, cursor).await },
            );
        let Some(lease) = self.lease(size_of_val(&*work) as u64 + READ_BYTES, holder) else {
            return Ok(None);
        };
        let task = self.runtime.spawn(async move {
            let _lease = lease;
            work.await;
        });
        slot.progress = Progress::Running(RunningRead(task.abort_handle()));
        Ok(None)
    }

    async fn read_into_slot(
        &self,
        remote: &RemoteLog,
        partition: &Partition,
        key: SlotKey,
        reader: u64,
        fetch: RemoteFetch,
        cursor: Option<Cursor>,
    ) {
        let (log, began) = (partition.log(), Instant::now());
        self.counters.fetch_requests.inc();
        // In a cluster, retention on another broker may have deleted the remote segment that this broker is looking for.
        let is_authoritative = || {
            let epoch = partition.leader_epoch();
            !remote.is_replicated || (partition.check_leader(epoch).is_ok() && remote.is_current(epoch))
        };
        let not_available = || Progress::Failed(ErrorCode::REPLICA_NOT_AVAILABLE, Instant::now());
        let progress = loop {
            if !remote.becomes_current(|| partition.leader_epoch()).await {
                break not_available();
            }
            let attempted = Instant::now();
            let error = match self.read(remote, partition, reader, fetch, cursor).await {
                Ok(Some(ready)) => break Progress::Ready(Box::new(ready)),
                // The read found nothing, because the fetch offset is in a gap in the log that no record follows yet.
                Ok(None) => None,
                Err(error) => Some(error),
            };
            // Retention has deleted the offset meanwhile, which the next fetch detects.
            if fetch.offset < log.log_start_offset().get() || log.is_out_of_service() {
                break Progress::Idle(None);
            }
            if matches!(&error, Some(ReadError::Store(error)) if error.kind() == ErrorKind::NotFound)
                && !is_authoritative()
            {
                break not_available();
            }
            if let Some(code) = error.and_then(|error| self.failed(remote, log, &error, attempted)) {
                break Progress::Failed(code, Instant::now() + RETRY_AFTER);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        };
        self.counters.fetch_times.note(began.elapsed());
        if let Some(slot) = self.slots.lock().get_mut(&key)
            && matches!(&slot.progress, Progress::Running(running) if running.0.id() == tokio::task::id())
        {
            (slot.progress, slot.used) = (progress, Instant::now());
        }
        partition.wake();
    }

    async fn read(
        &self,
        remote: &RemoteLog,
        partition: &Partition,
        reader: u64,
        fetch: RemoteFetch,
        cursor: Option<Cursor>,
    ) -> Result<Option<Ready>, ReadError> {
        let mut lease = self.memory.empty_lease(Holder::new("remote records", fetch.connection));
        let (log, mut offset) = (partition.log(), fetch.offset);
        // Continue through later segments, because a log that was ever compacted may have no batch between the offset and
        // the end of its segment.
        while offset < log.local_start_offset() {
            let Some(found) = remote.find(log, offset) else {
                let reason = format!("no remote segment holds offset {offset}");
                return Err(self
                    .segments
                    .cache()
                    .store()
                    .error(ErrorKind::NotFound, &layout::partition_prefix(&remote.id), reason)
                    .into());
            };
            let segment = self.segments.open(&remote.id, found);
            let first = match cursor.filter(|cursor| cursor.segment == found.segment.id) {
                Some(cursor) => {
                    let next = segment
                        .next_batch(reader, cursor.position, cursor.batch_bytes, fetch.max_bytes.into())
                        .await?;
                    segment.first_from(next, |header| header.last_offset() >= offset).await?
                }
                None => segment.locate(offset).await?,
            };
            let Some(first) = first else {
                offset = found.end;
                continue;
            };
            let mut batches =
                segment.read(reader, &first, fetch.max_bytes.into(), fetch.read_committed).await?;
            let left_bytes = u64::from(found.segment.size_bytes).saturating_sub(batches.next_position);
            if cursor.is_some()
                && left_bytes <= PREFETCH_BYTES
                && found.end < log.local_start_offset()
                && let Some(next) = remote.find(log, found.end)
            {
                self.segments.open(&remote.id, next).prefetch(reader, fetch.max_bytes.into());
            }
            let ranges_bytes = batches.ranges.capacity() * size_of::<FileRange>();
            lease.try_cover((size_of::<Ready>() + ranges_bytes) as u64 + batches.aborted.memory_bytes())?;
            self.find_aborted(remote, partition, &mut batches.aborted).await?;
            self.failures.succeeded(|| layout::segment_prefix(&remote.id, &found.segment));
            let next = Cursor {
                offset: batches.next_offset,
                segment: found.segment.id,
                position: batches.next_position,
                batch_bytes: first.size_bytes,
            };
            return Ok(Some(Ready {
                records: RemoteRecords { ranges: batches.ranges, turns: self.turns.clone(), lease },
                first_batch_bytes: first.size_bytes,
                aborted: batches.aborted.into_found(),
                next: Some(next),
            }));
        }
        // No remote segment has a batch from this offset on, so one local batch is read to take the consumer past the gap.
        let isolation = if fetch.read_committed { Isolation::Committed } else { Isolation::HighWatermark };
        let local = partition.look_up(|| log.read(offset, 0, true, isolation)).await?;
        let Some(range) = local.range else { return Ok(None) };
        let first_batch_bytes = range.length.into();
        let mut records = RemoteRecords { ranges: vec![range], turns: self.turns.clone(), lease };
        records.lease.try_cover((2 * size_of::<Ready>() + size_of_val(&*local.aborted)) as u64)?;
        Ok(Some(Ready { records, first_batch_bytes, aborted: local.aborted, next: None }))
    }

    /// Collects the aborted transactions for a remote read from the transaction indexes, first remote and then local, until
    /// the search is complete.
    async fn find_aborted(
        &self,
        remote: &RemoteLog,
        partition: &Partition,
        search: &mut AbortedSearch,
    ) -> Result<(), ReadError> {
        let (log, offsets) = (partition.log(), search.offsets());
        let mut from = offsets.start;
        while !search.is_complete() {
            let (local_start, chain) = (log.local_start_offset(), log.leader_epochs());
            let next = remote
                .state
                .lock()
                .table
                .readable_from(from, chain.entries(), |it| !it.txn_index_empty)
                .next();
            if let Some(found) = next.filter(|found| from.max(found.segment.start_offset) < local_start) {
                if !self.segments.open(&remote.id, found).find_aborted(search, from).await? {
                    remote.state.lock().table.note_no_transaction_index(&found.segment);
                }
                from = found.end;
                continue;
            }
            let local = partition.look_up(|| log.aborted_transactions(offsets.start, offsets.end)).await?;
            // Use the local aborted transactions only if the local start offset has not moved. If it has, retention may have
            // deleted an index before it was read.
            if log.local_start_offset() == local_start {
                local.iter().for_each(|entry| search.offer(entry));
                break;
            }
        }
        // The search skipped the segments that are being deleted, so fail if the offsets are now below the log start.
        if offsets.end <= log.log_start_offset().get() {
            let (offset, topic_partition) = (offsets.start, log.topic_partition().clone());
            let (start, end) = (log.log_start_offset().get(), log.log_end_offset().get());
            return Err(StorageError::OffsetOutOfRange { topic_partition, offset, start, end }.into());
        }
        Ok(())
    }
}
