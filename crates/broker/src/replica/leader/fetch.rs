//! Plans the response to a follower's fetch, and records the follower's positions.
//!
//! A fetch looks only at the partitions that its request names and those that have changed, so its cost does not depend on
//! the size of the session. About once a second a fetch looks at all of them: that keeps idle followers caught up, and
//! adds those to the ISR that have become eligible.
//!
//! Partitions whose high watermark waits for the follower come first, so that a reassignment or a restart does not delay their
//! clients. These are the ones in whose ISR it is, and those with new records whose ISR it is about to join. If they leave
//! no room for the next of the others, those come first in the next response. Only about as many bytes of the others follow
//! them, because `acks=all` waits until the follower has the whole response.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use weir_budget::{Budget, Lease};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::cluster::selects_replicas_by_rack;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::messages::ErrorCode;
use weir_replication::leader::{Position, keeps_deleted_records};
use weir_storage::Isolation;

use super::{Inbox, Urgency, active_epoch, clock_ms};
use crate::plan::Memory;
use crate::replica::Partition;
use crate::replica::fetch_sessions::{Cached, Context, FetchSessions, Wanted};
use crate::replica::read::{
    FetchParams, FetchPlan, MAX_INCREMENTAL_RESULTS, PartitionFetch, Sources, diverging,
};
use crate::replica::throttle::ReplicationThrottle;

/// The number of partitions of an incremental response for which a waiting follower fetch keeps memory.
pub(crate) const FIRST_RESULTS: usize = 4;

/// The replication state and settings that are shared by all partitions that this broker leads.
#[derive(Debug)]
pub(crate) struct Leaders {
    /// The memory budget for the requests of followers and the responses to them.
    pub(crate) budget: Budget,
    /// The followers' fetch sessions. They are separate from the clients' sessions, and limited only by memory.
    pub(crate) sessions: FetchSessions,
    /// How long a follower may lag before it leaves the ISR (`replica.lag.time.max.ms`).
    pub(crate) max_lag: Duration,
    /// Whether consumers are redirected to followers in their rack.
    pub(crate) selects_by_rack: bool,
    /// Notified when a follower's fetch has led to a proposed ISR change.
    pub(crate) proposed: Notify,
}

impl Leaders {
    pub(crate) fn new(config: &BrokerConfig, budgets: &Memory) -> Self {
        Leaders {
            budget: budgets.replication.clone(),
            sessions: FetchSessions::new(usize::MAX, usize::MAX, &budgets.followers),
            max_lag: Duration::from_millis(
                config.get(keys::REPLICA_LAG_TIME_MAX_MS).clamp(1, i32::MAX.into()) as u64,
            ),
            selects_by_rack: selects_replicas_by_rack(config),
            proposed: Notify::new(),
        }
    }
}

/// One fetch request of a follower.
pub(crate) struct FollowerFetch<'a> {
    pub(crate) leaders: &'a Leaders,
    pub(crate) sources: Sources<'a>,
    pub(crate) image: &'a ArcSwap<MetadataImage>,
    pub(crate) throttle: &'a ReplicationThrottle,
    pub(crate) replica_id: i32,
    pub(crate) broker_epoch: i64,
    /// Memory of one partition in the response.
    pub(crate) result_bytes: usize,
}

impl FollowerFetch<'_> {
    /// Plans the response to a follower's fetch as of now, and also returns the inbox that signals partition changes.
    /// `lease` has the memory for [`FIRST_RESULTS`] partitions of an incremental session, and for all partitions of any
    /// other. `arrived` is set if the request has just arrived; the follower's fetch offsets are then recorded.
    pub(crate) fn plan(
        &self,
        context: &Context,
        params: &FetchParams,
        lease: Lease,
        arrived: Option<Instant>,
    ) -> (FetchPlan, Arc<Inbox>) {
        let is_incremental = matches!(context, Context::Incremental(_));
        let mut session = context.session().lock();
        let sweep_every = (self.leaders.max_lag / 8).min(Duration::from_secs(1));
        let (partitions, worklist) = session.worklist();
        let is_sweep = arrived.is_some_and(|now| worklist.begins_sweep(now, sweep_every));
        worklist.collect(partitions, is_sweep || !is_incremental);
        let mut plan = FetchPlan::new(if is_incremental { FIRST_RESULTS } else { partitions.len() }, lease);
        plan.is_urgent = partitions.is_empty();
        let (inbox, now_ms) = (Arc::clone(&worklist.inbox), arrived.map(|_| clock_ms()));
        // How many more partitions that are only catching up may add records. There is no limit until the
        // response has records that a high watermark waits for. It is then one, plus one for each MiB so far.
        let mut catch_ups_left = u64::MAX;
        // Returns whether the partition stays in the queue.
        let mut serve = |plan: &mut FetchPlan, cached: &mut Cached, slot: u32| {
            let found = self.check(cached, now_ms, (&inbox, slot));
            if !self.has_capacity(plan) {
                plan.is_urgent = true;
                return true;
            }
            let (result, has_more) = match found {
                Ok(partition) => {
                    let has_more = cached.wanted.fetch_offset < partition.log_end_offset().get();
                    let is_postponed = has_more && catch_ups_left == 0 && !partition.awaits(self.replica_id);
                    // Waiting for `min_bytes` would not add a postponed partition's records.
                    plan.is_urgent |= is_postponed;
                    let result =
                        self.read(plan, &cached.wanted, &partition, params, has_more && !is_postponed);
                    if result.has_records() {
                        // A deferred read may yet find no records that fit.
                        let is_awaited = match result.records {
                            Some(_) => partition.note_served(self.replica_id),
                            None => partition.awaits(self.replica_id),
                        };
                        cached.is_catching_up = is_incremental && !is_awaited;
                        catch_ups_left = if is_awaited {
                            1 + (plan.record_bytes >> 20)
                        } else {
                            catch_ups_left.saturating_sub(is_incremental.into())
                        };
                    }
                    (result, has_more)
                }
                Err(result) => (*result, false),
            };
            // The log start is repeated until the follower reports it, because a follower ignores that of a diverging response.
            let is_included = !is_incremental
                || result.differs_from_sent(cached)
                || keeps_deleted_records(cached.wanted.log_start_offset, result.log_start_offset);
            cached.is_due = (is_included || has_more) && !result.has_records();
            if result.has_records() {
                // Move the partition to the end of the queue, because only the first partition may exceed the limits with a
                // large batch.
                inbox.post(slot, Urgency::None);
            }
            if is_included {
                plan.push(result);
            }
            cached.is_due
        };
        // One pass serves the partitions that are catching up, and one the others. No partition is served in
        // both, because `is_catching_up` changes only when it gets records and leaves the queue.
        let catches_up_first = std::mem::take(&mut worklist.owes_catch_up);
        for is_catching_up in [catches_up_first, !catches_up_first] {
            let mut could_owe = is_catching_up && plan.results.iter().any(PartitionFetch::has_records);
            worklist.due.retain(|slot| {
                let cached = &mut partitions[*slot as usize];
                if cached.is_catching_up != is_catching_up {
                    return true;
                }
                let stays = serve(&mut plan, cached, *slot);
                // If the first partition that is catching up did not fit, it comes first in the next response,
                // where its batch may exceed the limits.
                worklist.owes_catch_up |= std::mem::take(&mut could_owe) && stays;
                stays
            });
        }
        (plan, inbox)
    }

    /// Whether the planned Fetch response has memory for one more partition.
    fn has_capacity(&self, plan: &mut FetchPlan) -> bool {
        let count = plan.results.len();
        if count < plan.results.capacity() {
            return true;
        }
        let more = (3 * count).min(MAX_INCREMENTAL_RESULTS.saturating_sub(count));
        // Lease memory for the old list of partition results too, because both copies exist while it is reallocated.
        let bytes = more * self.result_bytes + count * size_of::<PartitionFetch>();
        let grows = more > 0 && plan.lease.try_grow(bytes as u64).is_ok();
        if grows {
            plan.results.reserve_exact(more);
        }
        grows
    }

    /// Returns the partition if the follower can continue from its fetch offset, and otherwise the partition's entry for the
    /// Fetch response. If `now_ms` is set, also records the follower's position.
    fn check(
        &self,
        cached: &mut Cached,
        now_ms: Option<i64>,
        subscriber: (&Arc<Inbox>, u32),
    ) -> Result<Arc<Partition>, Box<PartitionFetch>> {
        let wanted = &cached.wanted;
        let refuse = |code| Box::new(PartitionFetch::error(wanted, code));
        let partition = self.sources.find(wanted).map_err(refuse)?;
        let epoch = partition.leading_epoch(wanted.current_leader_epoch.max(-1)).map_err(refuse)?;
        let at = partition.moment(now_ms.unwrap_or(0), self.leaders.max_lag.as_millis() as i64);
        let offset = wanted.fetch_offset;
        // A follower whose last batch is of this leader's epoch cannot have diverged. Skipping the check spares the usual
        // fetch the log's writer lock.
        let is_checked = cached.is_checked || (wanted.last_fetched_epoch == epoch && offset <= at.log_end);
        if !is_checked {
            if let Some(end) = diverging(wanted, &partition).map_err(refuse)? {
                return Err(Box::new(PartitionFetch::diverged(wanted, &partition, end)));
            }
            if offset > partition.log_end_offset().get() {
                return Err(refuse(ErrorCode::OFFSET_OUT_OF_RANGE));
            }
        }
        if offset < partition.local_start_offset() {
            return Err(match partition.remote_holding(offset) {
                Some(_) => Box::new(PartitionFetch::moved_to_tiered_storage(wanted, &partition)),
                None => refuse(ErrorCode::OFFSET_OUT_OF_RANGE),
            });
        }
        if now_ms.is_some() {
            let position = Position {
                replica_id: self.replica_id,
                broker_epoch: self.broker_epoch,
                fetch_offset: offset,
                log_start_offset: wanted.log_start_offset,
            };
            let active_epoch = || active_epoch(&self.image.load(), self.replica_id);
            if partition.follower_fetched(epoch, position, at, subscriber, active_epoch).map_err(refuse)? {
                self.leaders.proposed.notify_one();
            }
        }
        cached.is_checked = wanted.current_leader_epoch == epoch;
        Ok(partition)
    }

    fn read(
        &self,
        plan: &mut FetchPlan,
        wanted: &Wanted,
        partition: &Arc<Partition>,
        params: &FetchParams,
        has_more: bool,
    ) -> PartitionFetch {
        let is_throttled = has_more && self.throttle.is_throttled(partition.name().topic(), wanted.partition);
        let is_withheld =
            is_throttled && !partition.has_in_sync(self.replica_id) && self.throttle.is_exceeded();
        let mut result = if has_more && !is_withheld {
            plan.read(self.sources, wanted, partition, params, Isolation::LogEnd)
        } else {
            PartitionFetch::of(wanted, partition)
        };
        result.is_throttled = is_throttled;
        // The log start may have moved since the fetch offset was checked. Kafka's follower stops fetching a partition whose
        // log start is above the high watermark that it derives from the response.
        result.log_start_offset = result.log_start_offset.min(wanted.fetch_offset).min(result.high_watermark);
        result
    }

    /// Counts a response that is about to be sent to a follower, in the metrics and toward the replication throttle.
    pub(crate) fn count(&self, plan: &FetchPlan) {
        let metrics = &self.sources.telemetry.metrics;
        for result in &plan.results {
            metrics.fetched(result.traffic.as_deref(), 0, result.error_code != ErrorCode::NONE);
        }
        metrics.replication.bytes_out.inc_by(plan.record_bytes);
        let throttled = plan.results.iter().filter(|result| result.is_throttled);
        self.throttle.record(throttled.map(PartitionFetch::record_bytes).sum());
    }
}
