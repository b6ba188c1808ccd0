//! ShareFetch: applies the member's acknowledgements, then locks records for it and sends them as file ranges.
//!
//! Memory is handled as for Fetch: a request waits under a lease of `waiting`, and each attempt to acquire records first
//! leases the largest response that it can lead to, so no record is locked and then withheld.

mod response;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use weir_budget::{Holder, Lease};
use weir_coordinator::share::Acquisition;
use weir_metadata::properties::keys;
use weir_protocol::messages::{ErrorCode, ShareFetchRequest, ShareFetchResponse};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::share_session::{PartitionResult, SessionRequest, led_partition};
use crate::coordinators::errors::Refusal;
use crate::replica::Watch;
use crate::replica::share::{FINAL_EPOCH, PartitionChanges, PartitionId, SCAN_BYTES, ShareLeader, Slot};
use crate::runtime::lease_or_retry;
use crate::security::authorizer::Access;
use crate::share;

/// The memory for the handler's future and for the watch on its connection.
const WAITING_BYTES: usize = 2560;
/// The memory that a waiting ShareFetch request takes for each partition of its session.
const WATCH_BYTES: usize = 4 * size_of::<usize>();
/// The maximum number of entries in a ShareFetch response, counting ranges of acquired records and partition errors.
const MAX_ENTRIES: usize = 128;
/// The memory for one range of acquired records in a ShareFetch response. It covers both the struct and its encoding.
const RANGE_BYTES: usize = 72;
/// The memory for one partition's result in the response, which has records or an error. It covers both the struct and its
/// encoding.
const RESULT_BYTES: usize = 384;
/// The maximum bytes of records in one ShareFetch response. With its headers, the response must fit the frame's size field.
const MAX_RECORD_BYTES: i32 = 1 << 30;
/// The longest throttle time for a client whose ShareFetch request is not allowed to wait on the broker.
const THROTTLE_MS: i32 = 500;
const RECORD_LIMIT_MODE: i8 = 1;

struct Fetch {
    share: SessionRequest,
    acquisition: Acquisition,
    min_bytes: u32,
    max_bytes: u32,
    deadline: Instant,
    /// Whether a share partition was still loading its state. As in Kafka, the first partition that has records then
    /// completes the request.
    awaits_state: bool,
    /// Whether a share partition could not be opened for lack of memory.
    lacks_memory: AtomicBool,
}

pub(crate) async fn handle(mut request: Request) -> Responded {
    let (broker, asked) = (Arc::clone(&request.broker), request.decode(ShareFetchRequest::decode)?);
    let named = asked
        .topics
        .iter()
        .map(|it| it.partitions.len())
        .chain(asked.forgotten_topics_data.iter().map(|it| it.partitions.len()));
    let result_bytes = named.sum::<usize>() * 2 * size_of::<PartitionResult>();
    request.lease_more(result_bytes).await?;
    let client = broker.security.quotas.client(&request.connection, &request.client_id);
    let pause_ms = asked.max_wait_ms.clamp(0, THROTTLE_MS) as u32;
    let mut fetch = match Fetch::begin(&request, asked, broker.security.quotas.max_fetch_bytes(client)) {
        Ok(fetch) => fetch,
        Err(Refusal(error_code, error_message)) => {
            let response = ShareFetchResponse { error_code, error_message, ..Default::default() };
            let pause_ms = if error_code == ErrorCode::SHARE_SESSION_LIMIT_REACHED { pause_ms } else { 0 };
            return Ok(Some(
                request.respond(|w| response.encode(w, request.version)).await?.throttled(pause_ms),
            ));
        }
    };
    let count = fetch.share.session.partition_count();
    if fetch.share.has_grown
        && result_bytes > WAITING_BYTES
        && !broker.memory.budgets.waiting.stays_within(0, broker.memory.budgets.waiting.limit() / 4)
    {
        // Memory for waiting requests is short, so respond without waiting for records. The member's next ShareFetch need
        // not name its partitions again, and so can wait with less memory.
        fetch.deadline = Instant::now();
    }
    let waiting = lease_to_wait(&mut request, WAITING_BYTES + result_bytes + count * WATCH_BYTES);
    let may_wait = waiting.is_some() || request.may_wait_for_peers();
    fetch.share.confirm(&request, may_wait).await;

    let plan_bytes = response::FIXED_BYTES
        + SCAN_BYTES
        + MAX_ENTRIES * RANGE_BYTES
        + count.min(MAX_ENTRIES) * RESULT_BYTES
        + 2 * result_bytes;
    let (holder, mut watch) = (Holder::new("share fetch", request.connection.id), None);
    loop {
        let lease = lease_or_retry(&broker.memory.budgets.large_fetch, plan_bytes as u64, holder).await?;
        let is_last =
            waiting.is_none() || Instant::now() >= fetch.deadline || request.holds_up_full_sockets();
        let is_due = Box::pin(fetch.attempt(&request, is_last)).await;
        if is_due || is_last {
            let response = response::encode(&request, fetch.share, lease)?;
            let pause_ms = if is_due || waiting.is_some() { 0 } else { pause_ms };
            // The records are already locked, so the quota cannot withhold them.
            let delay_ms = broker.security.quotas.fetched(client, response.frame_bytes());
            return Ok(Some(response.throttled(delay_ms.max(pause_ms))));
        }
        drop(lease);
        match &watch {
            // Register for the partitions' changes first and then try to acquire records once more, so that no change in
            // between is missed.
            None => watch = Some(fetch.watch(&request)),
            Some(watch) => {
                let began = Instant::now();
                tokio::select! {
                    biased;
                    _ = tokio::time::timeout_at(fetch.next_attempt().into(), watch.changed()) => {}
                    () = request.crowded_out() => {}
                }
                request.connection.waited(began);
            }
        }
    }
}

/// Leases the memory that a ShareFetch needs in order to wait. Share fetches leave a quarter of the budget for waiting
/// requests to other APIs.
fn lease_to_wait(request: &mut Request, bytes: usize) -> Option<Lease> {
    let waiting = &request.broker.memory.budgets.waiting;
    let lease = waiting.try_lease(bytes as u64, Holder::new("waiting share fetch", request.connection.id));
    let lease = lease.ok().filter(|_| waiting.stays_within(0, waiting.limit() / 4 * 3));
    match lease {
        Some(_) => request.park(),
        None => request
            .broker
            .telemetry
            .limit_reached(keys::MAX_WAITING_REQUESTS.name, &"cannot delay a share fetch"),
    }
    lease
}

impl Fetch {
    fn begin(request: &Request, asked: ShareFetchRequest, quota_bytes: u64) -> Result<Self, Refusal> {
        let broker = &request.broker;
        if asked.is_renew_ack
            && [asked.max_bytes, asked.min_bytes, asked.max_records, asked.max_wait_ms] != [0; 4]
        {
            request.authorized();
            return Err(Refusal(
                ErrorCode::INVALID_REQUEST,
                Some("A request that renews locks cannot fetch.".to_owned()),
            ));
        }
        let named = || {
            asked.topics.iter().flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .map(|it| ((topic.topic_id, it.partition_index), &it.acknowledgement_batches))
            })
        };
        let opening = if named().all(|(_, batches)| batches.is_empty()) {
            Ok(())
        } else {
            Err(ErrorCode::INVALID_REQUEST)
        };
        let mut changes = PartitionChanges::default();
        if asked.share_session_epoch != FINAL_EPOCH {
            changes.added.extend(named().map(|(id, _)| id));
            for topic in &asked.forgotten_topics_data {
                changes.forgotten.extend(topic.partitions.iter().map(|index| (topic.topic_id, *index)));
            }
        }
        let mut share = SessionRequest::begin(
            request,
            [&asked.group_id, &asked.member_id],
            asked.share_session_epoch,
            opening,
            changes,
        )?;
        for (id, batches) in named() {
            let batches =
                batches.iter().map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            share.acknowledge(request, id, batches, asked.is_renew_ack);
        }
        share.results.sort_unstable_by_key(|result| result.id);

        let mut acquisition = Acquisition::default();
        (acquisition.owner, acquisition.max_ranges) = (share.session.owner, MAX_ENTRIES);
        acquisition.max_records = asked.max_records.into();
        acquisition.batch_size = asked.batch_size;
        acquisition.is_strict = asked.share_acquire_mode == RECORD_LIMIT_MODE;
        let max_bytes = quota_bytes
            .max(1)
            .min(asked.max_bytes.min(broker.network.fetch_max_bytes).clamp(0, MAX_RECORD_BYTES) as u64)
            as u32;
        let deadline = Instant::now() + Duration::from_millis(asked.max_wait_ms.max(0) as u64);
        Ok(Fetch {
            share,
            acquisition,
            min_bytes: max_bytes.min(asked.min_bytes.max(0) as u32),
            max_bytes,
            deadline,
            awaits_state: false,
            lacks_memory: false.into(),
        })
    }

    /// When a waiting ShareFetch tries again at the latest. If it lacks memory it polls, because nothing signals that memory
    /// has become free.
    fn next_attempt(&self) -> Instant {
        if self.lacks_memory.load(Ordering::Relaxed) {
            self.deadline.min(Instant::now() + share::SESSION_CHECK_EVERY)
        } else {
            self.deadline
        }
    }

    fn watch(&self, request: &Request) -> Watch {
        let (session, mut watch) = (&self.share.session, Watch::default());
        for ((topic_id, index), _) in
            (0..session.partition_count()).filter_map(|index| session.partition(index))
        {
            if let Some(partition) =
                request.broker.replicas.topics.by_id(topic_id).and_then(|it| it.partition(index))
            {
                watch.add(partition);
            }
        }
        watch
    }

    /// Returns one of the session's share partitions, and opens it if necessary. Returns `None` if there is no memory for
    /// it, or if it was evicted and has no records to deliver.
    fn leader(
        &self,
        request: &Request,
        access: &Access,
        id: PartitionId,
        slot: Slot,
    ) -> Result<Option<Arc<ShareLeader>>, ErrorCode> {
        let (known, evicted_at) = match slot {
            Slot::Open(leader) if leader.is_led() => (Some(leader), None),
            Slot::Evicted(offset) => (None, Some(offset)),
            _ => (None, None),
        };
        if known.is_some() && access.is_unrestricted() {
            return Ok(known);
        }
        let led = led_partition(&request.broker, access, id)?;
        if known.is_some() || evicted_at.is_some_and(|offset| offset >= led.0.high_watermark().get()) {
            return Ok(known);
        }
        let opened = share::open(&request.broker, &self.share.session, id, led);
        self.share.session.set_slot(id, opened.clone().map_or(Slot::Closed, Slot::Open));
        self.lacks_memory.fetch_or(opened.is_none(), Ordering::Relaxed);
        Ok(opened)
    }

    /// Whether the partitions have the request's minimum bytes to read, or a partition has an error to report.
    async fn has_min_bytes(&self, request: &Request, access: &Access) -> bool {
        let (session, mut bytes) = (&self.share.session, 0);
        for index in 0..session.partition_count() {
            let readable = match session
                .partition(index)
                .map_or(Ok(None), |(id, slot)| self.leader(request, access, id, slot))
            {
                Ok(Some(leader)) => {
                    leader
                        .readable_bytes(request.broker.sources(), self.min_bytes, &self.share.settings)
                        .await
                }
                other => other.map(|_| 0),
            };
            bytes += readable.unwrap_or(self.min_bytes.into());
        }
        bytes >= self.min_bytes.into()
    }

    /// Acquires the available records, starting at a different partition in each request. Returns whether the response is due.
    async fn attempt(&mut self, request: &Request, is_last: bool) -> bool {
        let (broker, access, count) =
            (&request.broker, request.access(), self.share.session.partition_count());
        if count == 0 || self.acquisition.max_records <= 0 {
            return true;
        } else if self.max_bytes == 0
            || (self.min_bytes > 1 && !is_last && !self.has_min_bytes(request, &access).await)
        {
            // As in Kafka, a ShareFetch request for zero bytes gets no records, whereas a Fetch request would still get its
            // first batch.
            return false;
        }
        let (sources, mut is_first) = (broker.sources(), true);
        for index in (self.share.session.next_index()..).take(count) {
            let Some((id, slot)) = self.share.session.partition(index) else { break };
            let left = &self.acquisition;
            let is_full = left.max_records <= 0
                || (!is_first && (self.awaits_state || self.max_bytes == 0 || sources.lacks_descriptors()));
            if is_full || left.max_ranges == 0 {
                if !self.share.has_grown {
                    break;
                }
                // Open the share partition although no records are taken from it now, because
                // `share.auto.offset.reset=latest` refers to the first fetch. An error is ignored: it recurs when the
                // partition is read.
                let _ = self.leader(request, &access, id, slot);
                continue;
            }
            let is_new = !matches!(slot, Slot::Open(_));
            let leader = self.leader(request, &access, id, slot);
            self.awaits_state |= is_new && matches!(&leader, Ok(Some(it)) if it.inspect(|_| ()) == Ok(None));
            let acquire = async {
                let Some(leader) = leader? else { return Ok(None) };
                let delivery =
                    leader.acquire(sources, (self.max_bytes, is_first), left, &self.share.settings).await;
                let delivery = delivery.or_else(|code| leader.evicted_at().map(|_| None).ok_or(code))?;
                Ok(delivery.inspect(|it| {
                    broker.telemetry.metrics.fetched(
                        Some(&leader.partition().traffic),
                        it.records.size_bytes(),
                        false,
                    )
                }))
            };
            let outcome = acquire.await;
            if self.acquisition.max_ranges == MAX_ENTRIES && !matches!(outcome, Ok(None)) {
                self.share.session.served_first(id);
            }
            match outcome {
                Ok(None) => {}
                Ok(Some(delivery)) => {
                    is_first = false;
                    self.max_bytes =
                        u64::from(self.max_bytes).saturating_sub(delivery.records.size_bytes()) as u32;
                    self.acquisition.max_ranges -= delivery.acquired.len();
                    self.acquisition.max_records -=
                        delivery.acquired.iter().map(|it| it.last_offset - it.first_offset + 1).sum::<i64>();
                    self.result(id).delivery = Some(Box::new(delivery));
                }
                Err(code) => {
                    self.share.session.set_slot(id, Slot::Closed);
                    self.acquisition.max_ranges -= 1;
                    self.result(id).fetch_code = code;
                }
            }
        }
        self.acquisition.max_ranges < MAX_ENTRIES
    }

    fn result(&mut self, id: PartitionId) -> &mut PartitionResult {
        let results = &mut self.share.results;
        let index = results.binary_search_by_key(&id, |it| it.id).unwrap_or_else(|index| {
            results.insert(index, PartitionResult::new(id));
            index
        });
        &mut results[index]
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_share_fetch_that_waits_fits_in_its_charge() {
        fn size_of_future<A, F>(_: impl Fn(A) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size_of_future(super::handle) + 64 + crate::api::table::LOOK_BYTES;
        assert!(bytes <= super::WAITING_BYTES, "{bytes}");
    }
}
