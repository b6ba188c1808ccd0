//! The memory of a consumer's fetch.
//!
//! A response is planned and sent under a lease of the `fetch` or `large_fetch` budget, whose holder waits
//! only for its disk and its peer. A request that waits for records or for that lease holds a lease of the
//! `waiting` budget, for which no request waits.

use std::time::{Duration, Instant};

use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_metadata::properties::keys;

use super::response::{RESPONSE_BYTES, RESULT_BYTES, Sending};
use crate::api::request::Request;
use crate::broker::Broker;
use crate::net::Holding;
use crate::plan::WAITING_BYTES;
use crate::replica::fetch_sessions::{Cached, Context, MAX_NAME_BYTES};
use crate::replica::read::{FEW_RESULTS, MAX_INCREMENTAL_RESULTS};
use crate::replica::subscription::POSITION_BYTES;
use crate::runtime::{lease_or_retry, lease_with_timeout};

/// The part of a waiting fetch's fixed charge, [`WAITING_BYTES`], that covers its list of partitions if it
/// has no fetch session.
pub(crate) const PREPAID_BYTES: usize = 192;
/// A fetch whose planned response needs at most this much memory does not queue for memory behind larger
/// ones.
const SMALL_PLAN_BYTES: u64 = 16 * 1024;

pub(super) struct FetchMemory<'a> {
    /// What the fetch needs of `budget` while its response is planned and sent.
    plan_bytes: u64,
    budget: &'a Budget,
    holding: Holding,
    waiting_bytes: u64,
    /// It is leased for the first wait, and kept until the response.
    waiting: Option<Lease>,
    is_incremental: bool,
}

impl<'a> FetchMemory<'a> {
    /// Computes what the fetch needs, and leases nothing yet.
    pub(super) fn new(broker: &'a Broker, context: &Context) -> Self {
        let session = context.session().lock();
        let (count, name_bytes) = (session.len(), session.name_bytes());
        let is_incremental = matches!(context, Context::Incremental(_));
        let max_results = if is_incremental { count.min(MAX_INCREMENTAL_RESULTS) } else { count };
        // The session cache has leased the list of requested partitions, unless the fetch has no session.
        let list_bytes = match context {
            Context::Sessionless(_) => count * (size_of::<Cached>() + POSITION_BYTES) + name_bytes,
            Context::Full(_) | Context::Incremental(_) => 0,
        };
        // The list of results still holds its initial capacity while it grows.
        let results_bytes =
            (max_results + FEW_RESULTS) * RESULT_BYTES + name_bytes.min(max_results * MAX_NAME_BYTES);
        let plan_bytes = (RESPONSE_BYTES + results_bytes + list_bytes) as u64;
        let waiting_bytes = WAITING_BYTES + list_bytes.saturating_sub(PREPAID_BYTES) as u64;
        let (budget, holding) = match plan_bytes {
            ..=SMALL_PLAN_BYTES => (&broker.memory.budgets.fetch, Holding::Fetch),
            _ => (&broker.memory.budgets.large_fetch, Holding::LargeFetch),
        };
        Self { plan_bytes, budget, holding, waiting_bytes, waiting: None, is_incremental }
    }

    /// Leases the memory for one plan. Returns `None` if an incremental fetch can neither get it nor wait for
    /// it.
    pub(super) async fn lease_for_plan(
        &mut self,
        request: &mut Request,
    ) -> Result<Option<Lease>, BudgetError> {
        let holder = Holder::new("fetch", request.connection.id);
        match self.budget.try_lease(self.plan_bytes, holder) {
            Err(BudgetError::Exhausted { .. }) => {}
            result => return result.map(Some),
        }
        if self.may_wait(request) {
            request.park();
            let began = Instant::now();
            let lease = lease_or_retry(self.budget, self.plan_bytes, holder).await?;
            request.connection.waited(began);
            Ok(Some(lease))
        } else if self.is_incremental {
            Ok(None)
        } else {
            // This response must list all partitions, so the request waits under its own lease.
            lease_with_timeout(self.budget, self.plan_bytes, holder).await.map(Some)
        }
    }

    /// Leases the memory that the fetch holds while it waits. Returns false if that is not available.
    pub(super) fn may_wait(&mut self, request: &Request) -> bool {
        if self.waiting.is_none() {
            self.waiting = lease_to_wait(request, self.waiting_bytes);
        }
        self.waiting.is_some()
    }

    pub(super) fn sending(&self, throttle_time: Duration) -> Sending {
        Sending { throttle_ms: throttle_time.as_millis() as i32, holding: self.holding }
    }
}

fn lease_to_wait(request: &Request, bytes: u64) -> Option<Lease> {
    let waiting = &request.broker.memory.budgets.waiting;
    let holder = Holder::new("waiting fetch", request.connection.id);
    // A large fetch may wait only if a quarter of the `waiting` memory budget stays free for fetches of the
    // usual size.
    let is_large = bytes > 2 * WAITING_BYTES;
    let fits = !is_large || waiting.stays_within(bytes, waiting.limit() / 4 * 3);
    let lease = fits.then(|| waiting.try_lease(bytes, holder).ok()).flatten();
    if lease.is_none() {
        let (peer, used, limit) = (request.connection.peer, waiting.used(), waiting.limit());
        let what = format_args!(
            "cannot delay a fetch from {peer}: it needs {bytes} bytes, and {used} of {limit} are in use"
        );
        request.broker.telemetry.limit_reached(keys::MAX_WAITING_REQUESTS.name, &what);
    }
    lease
}
