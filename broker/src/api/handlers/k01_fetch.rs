//! Fetch: the response is a list of headers and file ranges. Records are sent with `sendfile`; they enter this process only
//! with TLS, and where a range is small.
//!
//! Method: file ranges are collected from the partitions of the session (or of the request) up to the byte limit. If they are
//! less than the client's minimum, the request watches its partitions and tries again when one of them grows. Invariants:
//! headers are built under a lease of the `fetch` budget, whose holder waits only for its peer. A request that waits for data or
//! for that budget holds a lease of the `waiting` budget, which is never waited for. If `max.waiting.requests` requests are
//! already waiting, the response has what is available, with a throttle time.
//!
//! A follower that has left the ISR returns OFFSET_NOT_AVAILABLE from its high watermark on, so that the consumer neither waits
//! there nor resets its position.

mod follower;
mod response;

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::{BudgetError, Holder, Lease};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k01_fetch::{FetchRequest, FetchResponse};
use weir_protocol::messages::metadata_records::RegisterBrokerRecord;

use self::response::{RESPONSE_BYTES, RESULT_BYTES, Sending};
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::net::Holding;
use crate::plan::WAITING_BYTES;
use crate::replica::fetch_sessions::{Cached, Context, SessionError, SessionRequest, TopicKey, Wanted};
use crate::replica::read::{FEW_RESULTS, FetchParams, FetchPlan, MAX_INCREMENTAL_RESULTS};
use crate::replica::subscription::{Changes, POSITION_BYTES};
use crate::runtime::{lease_or_retry, lease_with_timeout, until};

/// The maximum bytes of records in one response, whatever the client and the broker allow. With its headers, the response must
/// fit the frame's size field.
const MOST_RECORD_BYTES: i32 = i32::MAX - (512 << 20);

/// From this version on a consumer may read from followers (KIP-392).
const FIRST_WITH_RACK: i16 = 11;
/// The `replica_id` that a tool for comparing replicas sends in its Fetch requests.
const DEBUGGER: i32 = -2;
/// Longest name of a topic.
const MAX_NAME_BYTES: usize = 249;
/// The part of a waiting fetch's fixed charge, [`WAITING_BYTES`], that covers its list of partitions if it has no fetch
/// session.
pub(crate) const PREPAID_BYTES: usize = 192;
/// A fetch whose planned response needs at most this much memory does not queue for memory behind larger ones.
const SMALL_PLAN_BYTES: u64 = 16 * 1024;
/// The throttle time in a Fetch response if the broker did not allow the request to wait for records.
const THROTTLE: Duration = Duration::from_millis(500);

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    // Mark the request as authorized, because the client's permissions are checked each time that the Fetch response is
    // planned. That check also covers responses that name no topic.
    request.authorized();
    let broker = Arc::clone(&request.broker);
    let fetch = request.decode(FetchRequest::decode)?;
    let is_follower = fetch.replica_id >= 0 || fetch.replica_state.replica_id >= 0;
    if is_follower
        && let Some(member) = broker.role.member()
        && request.access().allows(Operation::ClusterAction, Resource::Cluster)
    {
        return Box::pin(follower::serve(&mut request, &member.leaders, fetch)).await.map(Some);
    }
    let client = broker.security.quotas.client(&request.connection, &request.client_id);
    let params = FetchParams::new(&request, &fetch, broker.security.quotas.max_fetch_bytes(client));
    let neighbour = neighbour(&broker, &fetch.rack_id);
    request.lease_more(session_request_bytes(&fetch, size_of::<Cached>())).await?;
    let session = session_request(&request, fetch);
    let context = match broker.replicas.fetch_sessions.begin(session, Instant::now(), || broker.random_i32())
    {
        Ok((context, limit)) => {
            note_limit(&request, limit);
            context
        }
        Err(error) => {
            note_limit(&request, (error == SessionError::Full).then_some("max.fetch.session.partitions"));
            return refuse(&request, error).map(Some);
        }
    };
    let needs = Needs::of(&context);
    let share = match needs.holding() {
        Holding::LargeFetch => &broker.memory.budgets.large_fetch,
        _ => &broker.memory.budgets.fetch,
    };
    let holder = Holder::new("fetch", request.connection.id);
    let mut waiting: Option<Lease> = None;
    loop {
        let lease = match share.try_lease(needs.plan_bytes, holder) {
            Ok(lease) => lease,
            Err(BudgetError::Exhausted { .. }) => {
                if waiting.is_none() {
                    waiting = may_wait(&request, needs);
                }
                match (&waiting, &context) {
                    (Some(_), _) => {
                        request.park();
                        let began = Instant::now();
                        let lease = lease_or_retry(share, needs.plan_bytes, holder).await?;
                        request.connection.waited(began);
                        lease
                    }
                    (None, Context::Incremental(_)) => {
                        return empty_response(&request, &context, &params).await;
                    }
                    // The Fetch response must list all partitions, so wait for its memory. Meanwhile the request's own
                    // memory lease covers the list of requested partitions.
                    _ => lease_with_timeout(share, needs.plan_bytes, holder).await?,
                }
            }
            Err(error) => return Err(error.into()),
        };
        let (mut plan, changes) =
            make_plan(&request, &context, &params, neighbour.as_deref(), lease, is_follower);
        if plan.has_deferred {
            request.park();
            Box::pin(plan.read_deferred(broker.sources(), &params, false)).await;
        }
        let is_due = plan.is_due(&params) || Instant::now() >= params.deadline;
        if !is_due {
            request.park();
        }
        if !is_due && waiting.is_none() {
            waiting = may_wait(&request, needs);
        }
        if is_due || waiting.is_none() {
            if let Err(delay_ms) = broker.security.quotas.admit_fetch(client, plan.record_bytes) {
                return Ok(Some(over_quota(&request, &context)?.throttled(delay_ms)));
            }
            plan.count(&broker.telemetry.metrics);
            let throttle = if is_due { Duration::ZERO } else { params.throttle() };
            let throttle_ms = throttle.as_millis() as i32;
            let sending = Sending { throttle_ms, holding: needs.holding() };
            let response = plan.into_response(&request, &context, &params, sending)?;
            let delay_ms = broker.security.quotas.fetched(client, response.frame_bytes());
            return Ok(Some(response.throttled(delay_ms)));
        }
        drop(plan);
        let (began, _counted) = (Instant::now(), broker.telemetry.metrics.waiting_fetch());
        // The fetch checks its partitions for records once more, even if the wait has timed out.
        if until(params.deadline, changes.wait()).await.is_none() {
            broker.telemetry.metrics.expired_fetches.inc();
        }
        request.connection.waited(began);
    }
}

/// Returns a broker in the consumer's rack, if the consumer should be redirected to a replica in that rack. A waiting fetch
/// keeps this broker registration so that it need not keep the rack's name.
fn neighbour(broker: &Broker, rack: &str) -> Option<Arc<RegisterBrokerRecord>> {
    let selects = broker.role.member().is_some_and(|member| member.leaders.selects_by_rack);
    if !selects || rack.is_empty() || broker.node.rack.as_deref() == Some(rack) {
        return None;
    }
    broker
        .metadata
        .image
        .load()
        .cluster()
        .brokers()
        .values()
        .find(|it| it.rack.as_deref() == Some(rack))
        .cloned()
}

fn make_plan(
    request: &Request,
    context: &Context,
    params: &FetchParams,
    neighbour: Option<&RegisterBrokerRecord>,
    lease: Lease,
    is_follower: bool,
) -> (FetchPlan, Arc<Changes>) {
    let broker = &request.broker;
    let is_near = neighbour.map(|neighbour| {
        let (image, listener) =
            (broker.metadata.image.load(), broker.listener_name(request.connection.listener));
        move |id| {
            image.cluster().broker(id).is_some_and(|it| {
                !it.fenced
                    && it.rack == neighbour.rack
                    && it.end_points.iter().any(|end| end.name == listener)
            })
        }
    });
    let is_near = is_near.as_ref().map(|it| it as &dyn Fn(i32) -> bool);
    let offset = broker.metadata.image.load().last_offset();
    FetchPlan::make(
        broker.sources(),
        is_near,
        context,
        params,
        lease,
        offset,
        authorize(request, is_follower),
    )
}

/// Returns the authorization check for one fetch plan. It covers every partition that is read, so a revoked ACL stops
/// incremental and waiting fetches.
fn authorize(request: &Request, is_follower: bool) -> impl Fn(&TopicKey) -> Result<(), ErrorCode> {
    let access = request.access();
    move |key| {
        if access.is_unrestricted() {
            return Ok(());
        }
        match key {
            _ if is_follower => access
                .check(Operation::ClusterAction, Resource::Cluster)
                .map_err(|_| ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            TopicKey::Name(name) => access.check(Operation::Read, Resource::Topic(name)),
            TopicKey::Id(id) => match request.broker.replicas.topics.by_id(*id) {
                Some(topic) => access.check(Operation::Read, Resource::Topic(&topic.name)),
                None => Err(ErrorCode::UNKNOWN_TOPIC_ID),
            },
        }
    }
}

impl FetchParams {
    /// Derives the limits of a fetch from its request. `quota_bytes` is the largest response that the client's quota allows.
    fn new(request: &Request, fetch: &FetchRequest, quota_bytes: u64) -> Self {
        let max_bytes =
            fetch.max_bytes.min(request.broker.network.fetch_max_bytes).clamp(0, MOST_RECORD_BYTES) as u64;
        let max_bytes = max_bytes.min(quota_bytes);
        FetchParams {
            connection: request.connection.id,
            version: request.version,
            read_committed: fetch.isolation_level == 1,
            // Cap the fetch's `min_bytes` at the response's maximum size, because a larger minimum could never be reached.
            min_bytes: (fetch.min_bytes.max(0) as u64).min(max_bytes),
            max_bytes,
            deadline: Instant::now() + Duration::from_millis(fetch.max_wait_ms.max(0) as u64),
            reads_followers: request.version >= FIRST_WITH_RACK || fetch.replica_id == DEBUGGER,
        }
    }

    /// The throttle time for a client whose fetch may not wait on the broker.
    fn throttle(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).min(THROTTLE)
    }
}

/// The memory that a Fetch request needs while it waits, and while its response is built and sent.
#[derive(Clone, Copy)]
struct Needs {
    /// The bytes of memory that a fetch needs while its response is built and sent.
    plan_bytes: u64,
    /// The bytes of memory that the Fetch request needs while it waits.
    waiting_bytes: u64,
}

impl Needs {
    fn holding(self) -> Holding {
        if self.plan_bytes > SMALL_PLAN_BYTES { Holding::LargeFetch } else { Holding::Fetch }
    }

    fn of(context: &Context) -> Needs {
        let session = context.session().lock();
        let (count, names) = (session.len(), session.name_bytes());
        let (most, own) = match context {
            Context::Incremental(_) => (count.min(MAX_INCREMENTAL_RESULTS), 0),
            Context::Full(_) => (count, 0),
            // A Fetch request without a fetch session must also lease the memory for its own list of partitions.
            Context::Sessionless(_) => (count, count * (size_of::<Cached>() + POSITION_BYTES) + names),
        };
        // Count the memory for the response's list of partition results, including the few entries of the list's initial
        // capacity.
        let results = (most + FEW_RESULTS) * RESULT_BYTES + names.min(most * MAX_NAME_BYTES);
        Needs {
            plan_bytes: (RESPONSE_BYTES + results + own) as u64,
            waiting_bytes: WAITING_BYTES + own.saturating_sub(PREPAID_BYTES) as u64,
        }
    }
}

/// Leases the memory that a fetch holds while it waits for records. Returns `None` if the memory budget for waiting requests
/// cannot provide it.
fn may_wait(request: &Request, needs: Needs) -> Option<Lease> {
    let waiting = &request.broker.memory.budgets.waiting;
    let holder = Holder::new("waiting fetch", request.connection.id);
    // A large fetch may wait only if a quarter of the `waiting` memory budget stays free for fetches of the usual size.
    let is_large = needs.waiting_bytes > 2 * WAITING_BYTES;
    let fits = !is_large || waiting.stays_within(needs.waiting_bytes, waiting.limit() / 4 * 3);
    let lease = fits.then(|| waiting.try_lease(needs.waiting_bytes, holder).ok()).flatten();
    if lease.is_none() {
        let (peer, used, limit) = (request.connection.peer, waiting.used(), waiting.limit());
        let wanted = needs.waiting_bytes;
        let what = format_args!(
            "cannot delay a fetch from {peer}: it needs {wanted} bytes, and {used} of {limit} are in use"
        );
        request.broker.telemetry.limit_reached(keys::MAX_WAITING_REQUESTS.name, &what);
    }
    lease
}

fn note_limit(request: &Request, property: Option<&'static str>) {
    let Some(property) = property else { return };
    let (broker, peer) = (&request.broker, request.connection.peer);
    let (slots, partitions) = broker.replicas.fetch_sessions.limits();
    let limit = if property == keys::MAX_FETCH_SESSION_PARTITIONS.name { partitions } else { slots };
    broker.telemetry.limit_reached(
        property,
        &format_args!("cannot create a fetch session for {peer}: {property} = {limit}"),
    );
}

/// Builds the empty Fetch response for a client that is over its quota. The fetch session is kept only if the request was
/// incremental.
fn over_quota(request: &Request, context: &Context) -> Result<Response, ConnectionError> {
    let mut session_id = context.session_id();
    if matches!(context, Context::Full(_)) {
        request.broker.replicas.fetch_sessions.close(std::mem::take(&mut session_id));
    }
    let response = FetchResponse { session_id, ..FetchResponse::default() };
    Response::small(request.header(), |w| response.encode(w, request.version))
}

/// The response to a Fetch request whose session's partitions cannot be read now.
async fn empty_response(
    request: &Request,
    context: &Context,
    params: &FetchParams,
) -> Result<Option<Response>, ConnectionError> {
    let response = FetchResponse {
        throttle_time_ms: params.throttle().as_millis() as i32,
        session_id: context.session_id(),
        ..FetchResponse::default()
    };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

/// The memory for a Fetch request's partitions, both as decoded and as stored in a fetch session, plus `extra_bytes` for
/// each. The result is at least the memory for sorting them.
fn session_request_bytes(fetch: &FetchRequest, extra_bytes: usize) -> usize {
    let partitions: usize = fetch.topics.iter().map(|topic| topic.partitions.len()).sum();
    let forgotten: usize = fetch.forgotten_topics_data.iter().map(|topic| topic.partitions.len()).sum();
    let wanted_bytes = partitions.saturating_mul(2 * size_of::<Cached>() + extra_bytes);
    wanted_bytes.saturating_add(forgotten.saturating_mul(size_of::<(TopicKey, i32)>()))
}

fn session_request(request: &Request, fetch: FetchRequest) -> SessionRequest {
    let (broker, version) = (&request.broker, request.version);
    let uses_topic_ids = version >= 13;
    let mut own_names = 0;
    let mut key = |name: String, id| match (!uses_topic_ids).then(|| broker.replicas.topics.by_name(&name)) {
        None => TopicKey::Id(id),
        Some(Some(topic)) => TopicKey::Name(Arc::clone(&topic.name)),
        Some(None) => {
            own_names += 1;
            TopicKey::Name(Arc::from(name))
        }
    };
    let mut wanted = Vec::with_capacity(fetch.topics.iter().map(|topic| topic.partitions.len()).sum());
    for topic in fetch.topics {
        let key = key(topic.topic, topic.topic_id);
        wanted.extend(topic.partitions.iter().map(|partition| {
            Cached::new(Wanted {
                topic: key.clone(),
                partition: partition.partition,
                current_leader_epoch: partition.current_leader_epoch,
                fetch_offset: partition.fetch_offset,
                last_fetched_epoch: if version >= 12 { partition.last_fetched_epoch } else { -1 },
                max_bytes: partition.partition_max_bytes,
                log_start_offset: partition.log_start_offset,
            })
        }));
    }
    let count = fetch.forgotten_topics_data.iter().map(|topic| topic.partitions.len()).sum();
    let mut forgotten = Vec::with_capacity(count);
    for topic in fetch.forgotten_topics_data {
        let key = key(topic.topic, topic.topic_id);
        forgotten.extend(topic.partitions.iter().map(|partition| (key.clone(), *partition)));
    }
    let (session_id, epoch) = if version >= 7 { (fetch.session_id, fetch.session_epoch) } else { (0, -1) };
    let owner = broker.security.authorizer.owner(&request.connection);
    SessionRequest { session_id, epoch, uses_topic_ids, wanted, forgotten, own_names, owner }
}

fn refuse(request: &Request, error: SessionError) -> Result<Response, ConnectionError> {
    let error_code = match error {
        SessionError::NotFound | SessionError::Full => ErrorCode::FETCH_SESSION_ID_NOT_FOUND,
        SessionError::InvalidEpoch => ErrorCode::INVALID_FETCH_SESSION_EPOCH,
        SessionError::TopicIdMode => ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR,
    };
    let response = FetchResponse { error_code, ..FetchResponse::default() };
    Response::small(request.header(), |w| response.encode(w, request.version))
}
