//! Writes a shard's batches to its log, in order and outside its lock, so that heartbeats and reads never wait for the disk.
//!
//! A shard has one task while it has batches to write. Tokio runs that task next on the worker that queued the batch.
//! Requests wait for a paused disk until its directory times out, because librdkafka gives a commit only two retries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use weir_budget::{Holder, Lease};
use weir_coordinator::transaction::{Marker, Producer};
use weir_coordinator::{Append, AppendError, AppendId, CoordinatorRecord, Token};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchBuilder, BatchError, Codec, compressor_memory_bytes};
use weir_storage::{AppendInfo, StorageError};

use super::{Coordinator, Load, MAX_SLEEP_MS, PAUSE_MS, Runtime, Services, Slot, SlotState};
use crate::replica::errors::storage_code;
use crate::replica::{COMMIT_TIMEOUT, VerificationGuard};
use crate::runtime::now_ms;
use crate::runtime::scheduling::yield_now;

/// The size from which coordinator records need a memory lease. Smaller ones are covered by the fixed part of the memory
/// plan.
const LARGE_RECORD_BYTES: usize = 128 * 1024;

/// How long a request waits for the writes of others, before it goes on with the shard as it is.
const OTHER_WRITES_TIMEOUT: Duration = Duration::from_secs(3);

/// The kind of record batch in which a coordinator's records are written.
pub(crate) enum BatchKind {
    Plain,
    /// The records are written as part of the producer's transaction.
    Transactional(Producer, VerificationGuard),
    /// The append writes a transaction marker to the log instead of the coordinator's records.
    Marker {
        marker: Marker,
        coordinator_epoch: i32,
    },
}

/// Why a coordinator's batch was not appended: the error to report to the shard, and the Kafka error code to return to a
/// transactional request.
type Refusal = (AppendError, ErrorCode);

const UNAVAILABLE: Refusal = (AppendError::NotAvailable, ErrorCode::COORDINATOR_NOT_AVAILABLE);

/// Coordinator records that are queued to be appended to the shard's log.
pub(super) struct Queued {
    id: AppendId,
    records: Vec<CoordinatorRecord>,
    /// The request that waits for this append. Set only on the last append of a request.
    request: Option<(Token, BatchKind)>,
    lease: Option<Lease>,
    queued_ms: i64,
}

/// A shard's appends that are not in the log yet.
#[derive(Default)]
pub(super) struct Unwritten {
    queue: VecDeque<Queued>,
    /// When the append in progress was queued. Set while the shard's task exists.
    pub(super) writing_since_ms: Option<i64>,
    /// The last time, in milliseconds, at which this shard failed the requests that were queued behind an append stalled on
    /// the disk.
    swept_ms: i64,
}

impl Unwritten {
    fn is_stalled(&self, now_ms: i64) -> bool {
        self.writing_since_ms.is_some_and(|since_ms| now_ms - since_ms >= PAUSE_MS)
    }

    /// The next append for the shard's task, which ends if there is none.
    fn next(&mut self) -> Option<Queued> {
        let next = self.queue.pop_front();
        self.writing_since_ms = next.as_ref().map(|it| it.queued_ms);
        if next.is_none() {
            self.queue = VecDeque::new();
        }
        next
    }

    /// Removes and returns all queued appends except the one in progress.
    pub(super) fn take_queued(&mut self) -> VecDeque<Queued> {
        std::mem::take(&mut self.queue)
    }
}

impl<C: Coordinator> Slot<C> {
    /// Whether the shard's requests no longer wait for its stalled append.
    pub(super) fn is_disk_timed_out(&self, state: &SlotState<C>, now_ms: i64) -> bool {
        state.unwritten.is_stalled(now_ms) && self.partition.disk.dir().is_timed_out()
    }

    /// Waits until writes to the coordinator shard have made `is_done` true, for at most [`OTHER_WRITES_TIMEOUT`].
    pub(in crate::coordinators) async fn wait_for_writes(&self, is_done: impl Fn(&C::Shard) -> bool) {
        let wait = async {
            loop {
                let wrote = self.wrote.notified();
                if is_done(&self.lock().shard) {
                    return;
                }
                wrote.await;
            }
        };
        let _ = Box::pin(tokio::time::timeout(OTHER_WRITES_TIMEOUT, wait)).await;
    }
}

impl<C: Coordinator> Runtime<C> {
    /// Whether any coordinator shard has an append in progress, including shards that have been unloaded.
    pub(crate) fn is_writing(&self) -> bool {
        Arc::strong_count(&self.writers) > 1
    }

    /// Whether the shard's disk does not respond.
    pub(crate) fn is_stalled(&self, slot: &Slot<C>) -> bool {
        slot.partition.disk.dir().is_hung() || slot.lock().unwritten.is_stalled(self.now_ms())
    }

    /// Queues an append to the shard's log. If the append is refused instead, returns the shard's resulting effects.
    pub(super) fn enqueue(
        &self,
        slot: &Slot<C>,
        state: &mut SlotState<C>,
        Append { id, records }: Append,
        request: Option<(Token, BatchKind)>,
    ) -> Option<C::Effects> {
        let now_ms = self.now_ms();
        let mut queued = Queued { id, records, request, lease: None, queued_ms: now_ms };
        match self.admit_append(slot, state, &queued.records, now_ms) {
            Ok(lease) => queued.lease = lease,
            Err(refusal) => return Some(self.refuse(state, queued, refusal)),
        }
        state.unwritten.queue.push_back(queued);
        if state.unwritten.writing_since_ms.is_none()
            && let Some((this, slot)) = self.this.upgrade().zip(slot.this.upgrade())
        {
            state.unwritten.writing_since_ms = Some(now_ms);
            let _context = self.executor.enter();
            self.services
                .failure
                .watch("a coordinator's writer", this.write_queued(slot, Arc::clone(&self.writers)));
        }
        None
    }

    fn admit_append(
        &self,
        slot: &Slot<C>,
        state: &SlotState<C>,
        records: &[CoordinatorRecord],
        now_ms: i64,
    ) -> Result<Option<Lease>, Refusal> {
        // Refuse new appends once replication or the disk has timed out. Pending appends hold memory, and nothing else limits
        // their number once their requests time out.
        if state.has_waited(now_ms, COMMIT_TIMEOUT) {
            return Err((AppendError::NotAvailable, ErrorCode::NOT_ENOUGH_REPLICAS));
        } else if slot.is_disk_timed_out(state, now_ms) {
            return Err(UNAVAILABLE);
        }
        let partition = &slot.partition;
        if partition.check_leader(slot.epoch).is_err() {
            return Err((AppendError::NotLeader, ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }
        if let Err(code) = partition.check_min_isr(partition.replication_status().min_isr as i32) {
            return Err((AppendError::NotAvailable, code));
        }
        // Lease memory only for large records, such as one that holds a whole group or transaction; requests lease the
        // memory for other records. A large record is in memory three times: as the record, in the batch builder and in the
        // batch.
        let sizes = records.iter().map(|record| record.value.as_ref().map_or(0, Vec::len));
        let mut bytes = 3 * sizes.filter(|size| *size > LARGE_RECORD_BYTES).sum::<usize>() as u64;
        let work = &self.services.work;
        // After a stalled append, records can outlive their requests and pile up. They leave half of the budget to others.
        if state.unwritten.is_stalled(now_ms) {
            let encoded_bytes: usize = records.iter().map(CoordinatorRecord::size_bytes).sum();
            bytes += (size_of::<Queued>() + size_of_val(records) + encoded_bytes) as u64;
            if !work.stays_within(bytes, work.limit() / 2) {
                let what = format_args!("no memory to wait for the disk of {}", partition.name());
                self.services.telemetry.limit_reached(keys::MEMORY_BUDGET_BYTES.name, &what);
                return Err(UNAVAILABLE);
            }
        }
        let lease = || work.try_lease(bytes, Holder::new("coordinator record", 0));
        (bytes > 0).then(lease).transpose().map_err(|_| UNAVAILABLE)
    }

    fn refuse(&self, state: &mut SlotState<C>, queued: Queued, (error, code): Refusal) -> C::Effects {
        let is_fenced = matches!(code, ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::INVALID_TXN_STATE);
        // A transaction marker or a fenced transactional write must get the log's own error code, which the coordinator
        // shard does not know.
        let token = match queued.request {
            Some((token, BatchKind::Marker { .. })) => Some(token),
            Some((token, BatchKind::Transactional(..))) if is_fenced => Some(token),
            _ => None,
        };
        if let Some((sender, _)) = token.and_then(|token| state.waiting.remove(&token)) {
            // The send may fail, because a client that has disconnected needs no response.
            let _ = sender.send(Err(code));
        }
        C::append_done(&mut state.shard, self.now_ms(), queued.id, Err(error))
    }

    /// Once the disk has timed out, refuses the queued appends and fails the requests that wait for them.
    pub(super) fn time_out_appends(&self, slot: &Slot<C>, state: &mut SlotState<C>, now_ms: i64) {
        // Limit how often stalled appends are failed: failing them wakes the timer task, which calls this function again at
        // once.
        if !slot.is_disk_timed_out(state, now_ms) || now_ms - state.unwritten.swept_ms < MAX_SLEEP_MS {
            return;
        }
        state.unwritten.swept_ms = now_ms;
        for queued in state.unwritten.take_queued() {
            let effects = self.refuse(state, queued, UNAVAILABLE);
            self.apply_effects(slot, state, effects, None);
        }
        self.cancel_requests(slot, state, now_ms, Duration::from_millis(PAUSE_MS as u64));
        if let Some(effects) = C::fail_held_responses(&mut state.shard) {
            self.apply_effects(slot, state, effects, None);
        }
    }

    async fn write_queued(self: Arc<Self>, slot: Arc<Slot<C>>, _counted: Arc<()>) {
        let mut next = slot.lock().unwritten.next();
        while let Some(mut queued) = next {
            let appended = slot.partition.disk.write(|| slot.append(&mut queued, &self.services)).await;
            next = self.finish(&slot, queued, appended);
            slot.wrote.notify_waiters();
            if next.is_some() {
                // Yield, so that the request that the finished append has woken does not wait for the next write.
                yield_now().await;
            }
        }
    }

    /// Reports the result of an append to its coordinator shard, and returns the next queued append.
    fn finish(
        &self,
        slot: &Slot<C>,
        queued: Queued,
        appended: Result<AppendInfo, StorageError>,
    ) -> Option<Queued> {
        if let Err(error) = &appended {
            self.services.telemetry.storage_failed("append", slot.partition.name(), error);
        }
        let state = &mut *slot.lock();
        let now_ms = self.now_ms();
        // The disk has responded, so reset the stall timer. Otherwise the appends that completing this append causes could
        // be refused as stalled.
        state.unwritten.writing_since_ms = Some(now_ms);
        match appended {
            _ if state.load == Load::GivenUp => {}
            Ok(appended) => self.appended(slot, state, queued.id, &appended, now_ms),
            Err(error) => {
                let kind = match error {
                    StorageError::BatchTooLarge { .. } | StorageError::InvalidBatch { .. } => {
                        AppendError::TooLarge
                    }
                    StorageError::Closed { .. } | StorageError::UnknownLog { .. } => AppendError::NotLeader,
                    _ => AppendError::NotAvailable,
                };
                let effects = self.refuse(state, queued, (kind, storage_code(&error)));
                self.apply_effects(slot, state, effects, None);
            }
        }
        state.unwritten.next()
    }
}

impl<C: Coordinator> Slot<C> {
    /// Writes one batch to the log. After an error, nothing of the batch is in the log, unless its directory has failed.
    fn append(&self, queued: &mut Queued, services: &Services) -> Result<AppendInfo, StorageError> {
        let (_lease, records) = (queued.lease.take(), std::mem::take(&mut queued.records));
        let (partition, now_ms) = (&self.partition, now_ms());
        match queued.request.as_ref().map_or(&BatchKind::Plain, |(_, kind)| kind) {
            BatchKind::Plain => {
                partition.append_built(build(services, None, records, now_ms), None, self.epoch, now_ms)
            }
            BatchKind::Transactional(producer, guard) => {
                let batch = build(services, Some(producer), records, now_ms);
                partition.append_built(batch, Some(guard), self.epoch, now_ms)
            }
            BatchKind::Marker { marker, coordinator_epoch } => {
                partition.append_marker(*marker, *coordinator_epoch, self.epoch, now_ms)
            }
        }
    }
}

/// Builds a batch, which is transactional if it has a `producer`. Without memory for the compressor, the batch stays
/// uncompressed, so that a commit neither waits nor fails.
fn build(
    services: &Services,
    producer: Option<&Producer>,
    records: Vec<CoordinatorRecord>,
    now_ms: i64,
) -> Result<Vec<u8>, BatchError> {
    let for_compressor = Some(services.codec).filter(|codec| *codec != Codec::None).and_then(|codec| {
        // The output grows by doubling.
        let output_bytes = 2 * records.iter().map(CoordinatorRecord::size_bytes).sum::<usize>();
        let bytes = compressor_memory_bytes(codec.into()) + output_bytes;
        services.work.try_lease(bytes as u64, Holder::new("coordinator compression", 0)).ok()
    });
    let mut batch = BatchBuilder::new(if for_compressor.is_some() { services.codec } else { Codec::None });
    if let Some(producer) = producer {
        batch = batch.producer(producer.id, producer.epoch, 0).transactional();
    }
    // Each record is freed as soon as it is in the batch.
    for record in records {
        batch.append(now_ms, Some(&record.key), record.value.as_deref(), &[])?;
    }
    let mut bytes = batch.build()?;
    bytes.shrink_to_fit();
    Ok(bytes)
}
