//! Fetch: a plan of heads and file ranges; record bytes never enter this process.
//!
//! Method: the partitions of the session (or of the request) are asked for file ranges until the bytes run out; if
//! that is less than the client's minimum, the request waits with its partitions watched and asks again when one of them
//! grows. Invariants: heads are built under a lease of the `fetch` share, and whoever holds one waits for its peer only;
//! a request that waits for data or for that share holds a lease of the `waiting` term, which is never waited for: where
//! `max.waiting.requests` wait already, the answer is what there is, with a throttle time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::{BudgetError, Holder, Lease};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::properties::keys;
use weir_protocol::messages::k01_fetch::{FetchRequest, FetchResponse, FetchResponseEpochEndOffset};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{
    EncodeError, put_array_len, put_bytes_len, put_empty_tags, put_i16, put_i32, put_i64, put_string,
    put_uuid, put_uvarint,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Reply, ReplyHead};
use crate::net::Holding;
use crate::plan::WAITING_BYTES;
use crate::replica::fetch_sessions::{Cached, Context, SessionError, SessionRequest, TopicKey, Wanted};
use crate::replica::read::{
    FEW_ANSWERS, FetchParams, FetchPlan, MAX_INCREMENTAL_ANSWERS, PartitionFetch, watch_all,
};
use crate::replica::{RecordSource, Watch};
use crate::runtime::lease_or_retry;
use crate::runtime::lease_with_timeout;

/// Most bytes of records in one reply, whatever client and broker allow: with its heads it must have a size.
const MOST_RECORD_BYTES: i32 = i32::MAX - (512 << 20);

/// Clients read from this broker, there is no other one.
const NO_PREFERRED_REPLICA: i32 = -1;
/// Tag of a partition's diverging epoch.
const DIVERGING_EPOCH_TAG: u32 = 0;
/// Most bytes of one partition's head as it is encoded, its part of the topic's without the name included.
const HEAD_BYTES: usize = 96;
/// Memory of one partition in a reply: its place in the plan, its encoded head and its file range.
const ANSWER_BYTES: usize = size_of::<PartitionFetch>() + HEAD_BYTES + size_of::<(usize, RecordSource)>();
/// Memory of a reply beside its partitions: its fields, a name that the moving start makes it repeat, and the future
/// that sends it.
const REPLY_BYTES: usize = 1280;
/// Encoded size of an aborted transaction.
const ENCODED_ABORTED_BYTES: usize = 17;
/// Longest name of a topic.
const MAX_NAME_BYTES: usize = 249;
/// Memory of a waiting request for each partition that it watches: two lists that double as they grow.
const WATCH_BYTES: usize = 4 * size_of::<usize>();
/// Plans up to this size do not wait for larger ones.
const SMALL_PLAN_BYTES: u64 = 16 * 1024;
/// Throttle time of an answer that should have waited.
const THROTTLE: Duration = Duration::from_millis(500);

/// Answers one fetch request.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Reply>, ConnectionError> {
    // Also responses that name no topic are covered by the check of each plan.
    request.authorized();
    let broker = Arc::clone(&request.broker);
    let fetch = request.decode(FetchRequest::decode)?;
    let max_bytes = fetch.max_bytes.min(broker.fetch_max_bytes).clamp(0, MOST_RECORD_BYTES) as u64;
    let params = FetchParams {
        connection: request.connection.id,
        version: request.version,
        read_committed: fetch.isolation_level == 1,
        // More than there may be in a reply is never there.
        min_bytes: (fetch.min_bytes.max(0) as u64).min(max_bytes),
        max_bytes,
        deadline: Instant::now() + Duration::from_millis(fetch.max_wait_ms.max(0) as u64),
    };
    let partitions: usize = fetch.topics.iter().map(|topic| topic.partitions.len()).sum();
    let forgotten: usize = fetch.forgotten_topics_data.iter().map(|topic| topic.partitions.len()).sum();
    let forgotten_bytes = forgotten.saturating_mul(size_of::<(TopicKey, i32)>());
    // As they are decoded, as a session has them, and while these are sorted.
    let wanted_bytes = partitions.saturating_mul(size_of::<Wanted>() + 2 * size_of::<Cached>());
    request.lease_more(wanted_bytes.saturating_add(forgotten_bytes)).await?;
    let is_follower = fetch.replica_id >= 0 || fetch.replica_state.replica_id >= 0;
    let session = session_request(&request, fetch);
    let context = match broker.fetch_sessions.begin(session, Instant::now(), || broker.random_i32()) {
        Ok((context, limit)) => {
            note_limit(&request, limit);
            context
        }
        Err(error) => {
            note_limit(&request, (error == SessionError::Full).then_some("max.fetch.session.partitions"));
            return refuse(&request, error).await;
        }
    };
    let needs = Needs::of(&context);
    let share = match needs.holding() {
        Holding::LargeFetch => &broker.budgets.large_fetch,
        _ => &broker.budgets.fetch,
    };
    let holder = Holder::new("fetch", request.connection.id);
    let (mut watch, mut waiting): (Option<Watch>, Option<Lease>) = (None, None);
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
                    (None, Context::Incremental(_)) => return nothing_new(&request, &context, &params).await,
                    // All partitions must be named. What it wants lies under the request's lease meanwhile.
                    _ => lease_with_timeout(share, needs.plan_bytes, holder).await?,
                }
            }
            Err(error) => return Err(error.into()),
        };
        request.park();
        let files = &broker.logs.shared().handles;
        let may_read = authorize(&request, is_follower);
        let plan =
            FetchPlan::make(&broker.topics, &broker.telemetry, files, &context, &params, lease, may_read);
        let is_due = plan.is_due(&params) || Instant::now() >= params.deadline;
        if !is_due && waiting.is_none() {
            waiting = may_wait(&request, needs);
        }
        if is_due || waiting.is_none() {
            plan.count(&broker.telemetry.metrics);
            let throttle = if is_due { Duration::ZERO } else { params.throttle() };
            return Ok(Some(plan.into_reply(
                &context,
                &params,
                throttle,
                request.head(),
                needs.holding(),
            )?));
        }
        drop(plan);
        match &watch {
            // Registered first, then asked once more: what is appended in between is not missed.
            None => watch = Some(watch_all(&broker.topics, &context)),
            Some(watch) => {
                let rest = params.deadline.saturating_duration_since(Instant::now());
                let began = Instant::now();
                // A time-out ends the wait like a change does: the plan is made once more.
                let waiting = broker.telemetry.metrics.waiting_fetch();
                if tokio::time::timeout(rest, watch.changed()).await.is_err() {
                    broker.telemetry.metrics.expired_fetches.inc();
                }
                drop(waiting);
                request.connection.waited(began);
            }
        }
        if watch.as_ref().is_some_and(Watch::is_stale) {
            // The next plan may find new partitions of the same names, which are to be watched then.
            watch = None;
        }
    }
}

/// The check of one plan. It covers every partition of the session, so a revoked ACL stops incremental and waiting fetches.
fn authorize(request: &Request, is_follower: bool) -> impl FnMut(&TopicKey) -> Result<(), ErrorCode> {
    let access = request.access();
    let mut last: Option<(TopicKey, Result<(), ErrorCode>)> = None;
    move |key| {
        if access.is_unrestricted() {
            return Ok(());
        }
        if let Some((_, result)) = last.as_ref().filter(|(last, _)| last == key) {
            return *result;
        }
        let result = match key {
            _ if is_follower => access
                .check(Operation::ClusterAction, Resource::Cluster)
                .map_err(|_| ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            TopicKey::Name(name) => access.check(Operation::Read, Resource::Topic(name)),
            TopicKey::Id(id) => match request.broker.topics.by_id(*id) {
                Some(topic) => access.check(Operation::Read, Resource::Topic(&topic.name)),
                None => Err(ErrorCode::UNKNOWN_TOPIC_ID),
            },
        };
        last = Some((key.clone(), result));
        result
    }
}

impl FetchParams {
    /// How long the client is asked to stay away where it may not wait here.
    fn throttle(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).min(THROTTLE)
    }
}

/// Memory of a request in its two states.
#[derive(Clone, Copy)]
struct Needs {
    /// While the reply is made and sent.
    plan_bytes: u64,
    /// While it waits.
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
            Context::Incremental(_) => (count.min(MAX_INCREMENTAL_ANSWERS), 0),
            Context::Full(_) => (count, 0),
            // What it wants is its own.
            Context::Sessionless(_) => (count, count * size_of::<Cached>() + names),
        };
        // Beside a reply in the making the few answers that it began with.
        let answers = (most + FEW_ANSWERS) * ANSWER_BYTES + names.min(most * MAX_NAME_BYTES);
        Needs {
            plan_bytes: (REPLY_BYTES + answers + own) as u64,
            waiting_bytes: (WAITING_BYTES as usize).max(count * WATCH_BYTES + own) as u64,
        }
    }
}

/// Leave to wait, unless as many wait as may.
fn may_wait(request: &Request, needs: Needs) -> Option<Lease> {
    let waiting = &request.broker.budgets.waiting;
    let holder = Holder::new("waiting fetch", request.connection.id);
    // Those that take the place of several leave a quarter to those that take one.
    let is_large = needs.waiting_bytes > WAITING_BYTES;
    let has_room = !is_large || waiting.used() + needs.waiting_bytes <= waiting.limit() / 4 * 3;
    let lease = has_room.then(|| waiting.try_lease(needs.waiting_bytes, holder).ok()).flatten();
    if lease.is_none() {
        let (peer, used, limit) = (request.connection.peer, waiting.used(), waiting.limit());
        let wanted = needs.waiting_bytes;
        let what =
            format_args!("a fetch of {peer} may not wait: {wanted} bytes, {used} of {limit} are taken");
        request.broker.telemetry.limit_reached(keys::MAX_WAITING_REQUESTS.name, &what);
    }
    lease
}

fn note_limit(request: &Request, property: Option<&'static str>) {
    let Some(property) = property else { return };
    let (broker, peer) = (&request.broker, request.connection.peer);
    let (slots, partitions) = broker.fetch_sessions.limits();
    let limit = if property == keys::MAX_FETCH_SESSION_PARTITIONS.name { partitions } else { slots };
    broker
        .telemetry
        .limit_reached(property, &format_args!("{peer} gets no fetch session: {property} = {limit}"));
}

/// The answer of a session about which nothing can be found out now.
async fn nothing_new(
    request: &Request,
    context: &Context,
    params: &FetchParams,
) -> Result<Option<Reply>, ConnectionError> {
    let response = FetchResponse {
        throttle_time_ms: params.throttle().as_millis() as i32,
        session_id: context.session_id(),
        ..FetchResponse::default()
    };
    Ok(Some(request.reply(|w| response.encode(w, request.version)).await?))
}

fn session_request(request: &Request, fetch: FetchRequest) -> SessionRequest {
    let (broker, version) = (&request.broker, request.version);
    let uses_topic_ids = version >= 13;
    let mut own_names = 0;
    let mut key = |name: String, id| match (uses_topic_ids, broker.topics.by_name(&name)) {
        (true, _) => TopicKey::Id(id),
        (false, Some(topic)) => TopicKey::Name(Arc::clone(&topic.name)),
        (false, None) => {
            own_names += 1;
            TopicKey::Name(Arc::from(name))
        }
    };
    let mut wanted = Vec::with_capacity(fetch.topics.iter().map(|topic| topic.partitions.len()).sum());
    for topic in fetch.topics {
        let key = key(topic.topic, topic.topic_id);
        wanted.extend(topic.partitions.iter().map(|partition| Wanted {
            topic: key.clone(),
            partition: partition.partition,
            current_leader_epoch: partition.current_leader_epoch,
            fetch_offset: partition.fetch_offset,
            last_fetched_epoch: if version >= 12 { partition.last_fetched_epoch } else { -1 },
            max_bytes: partition.partition_max_bytes,
        }));
    }
    let count = fetch.forgotten_topics_data.iter().map(|topic| topic.partitions.len()).sum();
    let mut forgotten = Vec::with_capacity(count);
    for topic in fetch.forgotten_topics_data {
        let key = key(topic.topic, topic.topic_id);
        forgotten.extend(topic.partitions.iter().map(|partition| (key.clone(), *partition)));
    }
    let (session_id, epoch) = if version >= 7 { (fetch.session_id, fetch.session_epoch) } else { (0, -1) };
    let owner = broker.authorizer.owner(&request.connection);
    SessionRequest { session_id, epoch, uses_topic_ids, wanted, forgotten, own_names, owner }
}

async fn refuse(request: &Request, error: SessionError) -> Result<Option<Reply>, ConnectionError> {
    let error_code = match error {
        SessionError::NotFound | SessionError::Full => ErrorCode::FETCH_SESSION_ID_NOT_FOUND,
        SessionError::InvalidEpoch => ErrorCode::INVALID_FETCH_SESSION_EPOCH,
        SessionError::TopicIdMode => ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR,
    };
    let response = FetchResponse { error_code, ..FetchResponse::default() };
    Ok(Some(request.reply(|w| response.encode(w, request.version)).await?))
}

impl FetchPlan {
    /// Encodes the heads, notes what the session was told, and joins the file ranges.
    fn into_reply(
        mut self,
        context: &Context,
        params: &FetchParams,
        throttle: Duration,
        head: ReplyHead,
        holding: Holding,
    ) -> Result<Reply, ConnectionError> {
        if !matches!(context, Context::Sessionless(_)) {
            let mut session = context.session().lock();
            for answer in &self.answers {
                // A partition in error is told again once it is well.
                let told = match answer.error_code {
                    ErrorCode::NONE => Some((answer.high_watermark, answer.log_start_offset)),
                    _ => None,
                };
                session.tell(&answer.topic, answer.partition, told);
            }
        }
        let first_error = self.first_error();
        let record_bytes = self.record_bytes as usize;
        let names: usize = self
            .by_topic()
            .filter_map(<[PartitionFetch]>::first)
            .map(|answer| answer.topic.name_bytes())
            .sum();
        let ranges = self.answers.iter().filter(|answer| answer.records.is_some()).count();
        let aborted: usize = self.answers.iter().map(|answer| answer.aborted.len()).sum();
        let mut bytes = Vec::with_capacity(
            64 + self.answers.len() * HEAD_BYTES + names + aborted * ENCODED_ABORTED_BYTES,
        );
        head.put(&mut bytes, 0);
        let mut files = Vec::with_capacity(ranges);
        put_i32(&mut bytes, throttle.as_millis() as i32);
        self.encode(&mut bytes, &mut files, params, context.session_id())?;
        let frame_bytes = (bytes.len() - 4 + record_bytes) as i32;
        bytes[..4].copy_from_slice(&frame_bytes.to_be_bytes());
        let FetchPlan { answers, mut lease, .. } = self;
        drop(answers);
        lease.shrink_to(
            (REPLY_BYTES + bytes.capacity() + files.capacity() * size_of::<(usize, RecordSource)>()) as u64,
        );
        Ok(Reply::with_files(bytes, files, (Some(lease), holding), first_error))
    }

    /// The answers of one topic after the other.
    fn by_topic(&self) -> impl Iterator<Item = &[PartitionFetch]> {
        self.answers.chunk_by(|a, b| a.topic == b.topic)
    }

    /// Writes the body behind the throttle time without the records, and notes before which byte each file range belongs.
    fn encode(
        &mut self,
        bytes: &mut Vec<u8>,
        files: &mut Vec<(usize, RecordSource)>,
        params: &FetchParams,
        session_id: i32,
    ) -> Result<(), EncodeError> {
        let flexible = ApiKey::Fetch.is_flexible(params.version);
        if params.version >= 7 {
            put_i16(bytes, ErrorCode::NONE.0);
            put_i32(bytes, session_id);
        }
        let topics = self.by_topic().count();
        put_array_len(bytes, flexible, Some(topics))?;
        for answers in self.answers.chunk_by_mut(|a, b| a.topic == b.topic) {
            match answers.first().map(|answer| &answer.topic) {
                Some(TopicKey::Id(id)) => put_uuid(bytes, *id),
                Some(TopicKey::Name(name)) => put_string(bytes, flexible, name)?,
                None => continue,
            }
            put_array_len(bytes, flexible, Some(answers.len()))?;
            for answer in answers {
                answer.encode(bytes, files, params.version, flexible, params.read_committed)?;
            }
            if flexible {
                put_empty_tags(bytes);
            }
        }
        if flexible {
            put_empty_tags(bytes);
        }
        Ok(())
    }
}

impl PartitionFetch {
    fn encode(
        &mut self,
        bytes: &mut Vec<u8>,
        files: &mut Vec<(usize, RecordSource)>,
        version: i16,
        flexible: bool,
        read_committed: bool,
    ) -> Result<(), EncodeError> {
        put_i32(bytes, self.partition);
        put_i16(bytes, self.error_code.0);
        put_i64(bytes, self.high_watermark);
        put_i64(bytes, self.last_stable_offset);
        if version >= 5 {
            put_i64(bytes, self.log_start_offset);
        }
        // A reader of uncommitted records is told nothing about them. Where there was nothing to read from, Kafka has an
        // empty list.
        let unknown = matches!(
            self.error_code,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::INCONSISTENT_TOPIC_ID
        );
        let has_list = unknown || (read_committed && self.error_code == ErrorCode::NONE);
        let aborted = &self.aborted;
        put_array_len(bytes, flexible, has_list.then_some(aborted.len()))?;
        for aborted in aborted {
            put_i64(bytes, aborted.producer_id);
            put_i64(bytes, aborted.first_offset);
            if flexible {
                put_empty_tags(bytes);
            }
        }
        if version >= 11 {
            put_i32(bytes, NO_PREFERRED_REPLICA);
        }
        put_bytes_len(bytes, flexible, Some(self.record_bytes() as usize))?;
        files.extend(self.records.take().map(|range| (bytes.len(), range)));
        if let Some((epoch, end_offset)) = self.diverging {
            let tag = FetchResponseEpochEndOffset { epoch, end_offset, ..Default::default() };
            let length = tag.encoded_len(version)?;
            put_uvarint(bytes, 1);
            put_uvarint(bytes, DIVERGING_EPOCH_TAG);
            put_uvarint(bytes, length as u32);
            tag.encode(bytes, version)?;
        } else if flexible {
            put_empty_tags(bytes);
        }
        Ok(())
    }
}
