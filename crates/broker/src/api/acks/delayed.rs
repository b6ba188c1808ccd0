//! One produce response that waits for the high watermarks of its partitions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::{Budget, Holder, Lease};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;

use super::leader_hints;
use crate::api::error::ConnectionError;
use crate::api::response::{ErrorField, Response, ResponseHeader};
use crate::broker::Broker;
use crate::replica::Watch;
use crate::replica::append::Uncommitted;
use crate::runtime::{self, lease_while_holding};
use crate::telemetry::metrics::RequestTimes;

/// The memory leased for a delayed Produce request with a short response. It covers the request's state, the tracking of its
/// first batches, and the task that responds.
pub(in crate::api) const DELAYED_BYTES: u64 = 2560;
/// The number of batches that a delayed Produce response can track within its fixed lease, [`DELAYED_BYTES`].
pub(super) const FREE_BATCHES: usize = 8;
/// The memory for tracking one uncommitted batch: its entries in the delayed response, in the response's list of watched
/// partitions, and in its partition's list of watchers. The last two lists grow by doubling.
pub(super) const BATCH_BYTES: usize = size_of::<Batch>() + 4 * size_of::<usize>();
/// How often a delayed Produce response that holds memory of the `replies` budget checks whether other requests need that
/// memory.
const CHECK_MEMORY_EVERY: Duration = Duration::from_millis(250);
/// The shortest timeout for a batch of a partition with one replica. Kafka does not wait there, so clients may send a timeout of 0.
const SHORTEST_SYNC_WAIT: Duration = Duration::from_secs(5);

struct Batch {
    uncommitted: Uncommitted,
    error_field: ErrorField,
}

/// The state of a Produce request that may have to wait. It is kept from when the request's header is read until its
/// response is sent.
pub(in crate::api) struct DelayedProduce {
    pub(super) response: Response,
    pub(super) took: RequestTimes,
    header: ResponseHeader,
    batches: Vec<Batch>,
    timeout: Duration,
    /// When the last batch of the Produce request was appended.
    began: Instant,
    /// Counts this request in the purgatory size while it is held.
    waiting: Option<Arc<()>>,
    /// Memory from the `replies` budget for the list of uncommitted batches, if it is longer than [`FREE_BATCHES`].
    list_lease: Option<Lease>,
    /// Whether the response still holds memory of the shared `replies` budget, because it could not move to the Produce
    /// requests' own budget, `streams`.
    occupies_replies: bool,
    lease: Lease,
}

impl DelayedProduce {
    /// Creates a delayed Produce response without batches. `lease` must hold [`DELAYED_BYTES`] of the `streams` budget.
    pub(in crate::api) fn new(header: ResponseHeader, lease: Lease) -> Box<Self> {
        Box::new(Self {
            response: Response::default(),
            took: RequestTimes::default(),
            header,
            batches: Vec::new(),
            timeout: Duration::ZERO,
            began: Instant::now(),
            waiting: None,
            list_lease: None,
            occupies_replies: false,
            lease,
        })
    }

    pub(in crate::api) fn set_timeout(&mut self, timeout_ms: i32) {
        self.timeout = Duration::from_millis(timeout_ms.max(0) as u64);
    }

    /// Whether the list of uncommitted batches is full, so that [`DelayedProduce::grow`] must be called before another is
    /// added.
    pub(in crate::api) fn is_full(&self) -> bool {
        self.batches.len() >= self.batches.capacity().max(FREE_BATCHES)
    }

    /// Doubles the capacity of the list of uncommitted batches. While the Produce request is read, the list's memory is
    /// charged like that of its response.
    pub(in crate::api) async fn grow(&mut self, replies: &Budget) -> Result<(), ConnectionError> {
        let count = self.batches.len();
        let holder = Holder::new("reply", self.header.connection);
        let held_bytes = (count * BATCH_BYTES) as u64;
        let lease = lease_while_holding(replies, held_bytes, 2 * held_bytes, holder).await?;
        self.batches.reserve_exact(count);
        self.list_lease = Some(lease);
        Ok(())
    }

    /// Adds a batch whose outcome goes into `error_field` of the response.
    pub(in crate::api) fn push(&mut self, uncommitted: Uncommitted, error_field: ErrorField) {
        if self.timeout < SHORTEST_SYNC_WAIT && !uncommitted.partition.has_other_replicas() {
            self.timeout = SHORTEST_SYNC_WAIT;
        }
        self.batches.push(Batch { uncommitted, error_field });
    }

    /// Whether the response has to wait for replicas or for the disk.
    pub(in crate::api) fn must_wait(&self) -> bool {
        !self.batches.is_empty()
    }

    /// When the request began to wait, if its retry would store a batch again.
    pub(super) fn risks_duplicates_since(&self) -> Option<Instant> {
        self.batches.iter().any(|batch| batch.uncommitted.risks_duplicate()).then_some(self.began)
    }

    /// Starts the Produce request's replication timeout. Call it once the request has been read and appended.
    pub(in crate::api) fn begin(&mut self, broker: &Broker, response: Response, took: RequestTimes) {
        (self.response, self.took, self.began) = (response, took, Instant::now());
        self.waiting =
            self.must_wait().then(|| broker.telemetry.metrics.replication.waiting_produces.enter());
        let bytes = self.response.leased_bytes() + self.list_lease.as_ref().map_or(0, Lease::bytes);
        if bytes > 0 {
            self.occupies_replies = self.lease.try_grow(bytes).is_err();
            if !self.occupies_replies {
                self.response.release_lease();
                self.list_lease = None;
            }
        }
    }

    /// Whether the delayed response holds memory of the `replies` budget, which other kinds of requests need too.
    pub(super) fn occupies_replies(&self) -> bool {
        self.occupies_replies
    }

    /// Writes the batch results that are known so far into the Produce response. Returns true once all are known.
    pub(super) fn settle(&mut self) -> bool {
        self.write_results();
        self.batches.is_empty()
    }

    /// Writes the known batch results into the Produce response. Returns the time until the first delayed redirection of the
    /// producer to a new leader is due.
    fn write_results(&mut self) -> Option<Duration> {
        let mut soonest = None::<Duration>;
        self.batches.retain(|Batch { uncommitted, error_field }| {
            let Some(code) = uncommitted.outcome() else { return true };
            if code == ErrorCode::NOT_LEADER_OR_FOLLOWER
                && let Some(delay) = uncommitted.partition.redirection_delay()
            {
                soonest = Some(soonest.map_or(delay, |it| it.min(delay)));
                return true;
            }
            self.response.set_error(*error_field, code);
            false
        });
        soonest
    }

    /// Waits for every batch's result, or the request's timeout, and completes the response.
    pub(super) async fn complete(&mut self, broker: &Broker, listener: usize) {
        if !self.settle() {
            self.wait(broker).await;
        }
        self.waiting = None;
        self.took.remote_us = u32::try_from(self.began.elapsed().as_micros()).unwrap_or(u32::MAX);
        if self.response.first_error.is_some()
            && let Some(response) =
                leader_hints::add(broker, listener, self.header, &self.response, &mut self.lease)
        {
            self.response = response;
        }
    }

    async fn wait(&mut self, broker: &Broker) {
        let mut watch = Watch::default();
        self.batches.iter().for_each(|batch| watch.add(Arc::clone(&batch.uncommitted.partition)));
        let deadline = self.began + self.timeout;
        loop {
            let (redirection_delay, now) = (self.write_results(), Instant::now());
            if self.batches.is_empty() {
                break;
            }
            if now >= deadline {
                broker.telemetry.metrics.replication.expired_produces.inc_by(self.batches.len() as u64);
                break;
            }
            if self.occupies_replies && broker.memory.budgets.replies.is_contended() {
                let what = format_args!(
                    "a produce request on connection {} timed out early: there is no memory to wait for replicas or the disk",
                    self.header.connection
                );
                broker.telemetry.limit_reached(keys::MEMORY_BUDGET_BYTES.name, &what);
                break;
            }
            let checks = [redirection_delay, self.occupies_replies.then_some(CHECK_MEMORY_EVERY)];
            let until = checks.into_iter().flatten().map(|delay| now + delay).fold(deadline, Instant::min);
            runtime::until(until, watch.changed()).await;
        }
        for batch in self.batches.drain(..) {
            let code = batch.uncommitted.outcome().unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
            self.response.set_error(batch.error_field, code);
        }
    }
}
