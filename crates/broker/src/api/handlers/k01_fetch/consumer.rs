//! The steps of a consumer's fetch, under its ACLs and its quota.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_budget::Lease;
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k01_fetch::{FetchRequest, FetchResponse};
use weir_protocol::messages::metadata_records::RegisterBrokerRecord;

use super::request::{is_from_replica, session_request};
use super::response::Sending;
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::broker::Broker;
use crate::replica::fetch_sessions::{Context, SessionError, TopicKey};
use crate::replica::read::{FetchParams, FetchPlan};
use crate::replica::subscription::Changes;
use crate::runtime::until;
use crate::security::quotas::Client;

/// The longest throttle time for a fetch that may not wait on the broker.
const MAX_THROTTLE: Duration = Duration::from_millis(500);

/// What a consumer's fetch keeps of its request, apart from the partitions.
pub(super) struct ConsumerFetch {
    pub(super) params: FetchParams,
    quota_client: Option<Client>,
    /// A broker in the consumer's rack, if a replica there should serve the consumer. Unlike a copy of the
    /// rack's name, it takes no memory while the fetch waits.
    neighbour: Option<Arc<RegisterBrokerRecord>>,
    /// A request with a replica id needs ClusterAction, even if it is not served as a follower's.
    has_replica_id: bool,
}

impl ConsumerFetch {
    pub(super) fn new(request: &Request, asked: &FetchRequest) -> Self {
        let quotas = &request.broker.security.quotas;
        let quota_client = quotas.client(&request.connection, &request.client_id);
        Self {
            params: FetchParams::new(request, asked, quotas.max_fetch_bytes(quota_client)),
            quota_client,
            neighbour: find_neighbour(&request.broker, &asked.rack_id),
            has_replica_id: is_from_replica(asked),
        }
    }

    /// Plans the response as of now, and returns what to wait for if it is not due.
    pub(super) fn plan(
        &self,
        request: &Request,
        context: &Context,
        lease: Lease,
    ) -> (FetchPlan, Arc<Changes>) {
        let broker = &request.broker;
        let is_near = self.neighbour.as_deref().map(|neighbour| is_in_rack_of(request, neighbour));
        let is_near = is_near.as_ref().map(|it| it as &dyn Fn(i32) -> bool);
        let metadata_offset = broker.metadata.image.load().last_offset();
        let may_read = authorize(request, self.has_replica_id);
        FetchPlan::make(broker.sources(), is_near, context, &self.params, lease, metadata_offset, may_read)
    }

    pub(super) fn is_due(&self, plan: &FetchPlan) -> bool {
        plan.is_due(&self.params) || Instant::now() >= self.params.deadline
    }

    /// Waits until a partition changes, the deadline passes or the sockets are full. The caller then plans again.
    pub(super) async fn wait_for_records(&self, request: &Request, changes: &Changes) {
        let metrics = &request.broker.telemetry.metrics;
        let (began, _counted) = (Instant::now(), metrics.waiting_fetch());
        tokio::select! {
            biased;
            changed = until(self.params.deadline, changes.wait()) => if changed.is_none() {
                metrics.expired_fetches.inc();
            },
            () = request.crowded_out() => {}
        }
        request.connection.waited(began);
    }

    /// How long the client should pause if its fetch may not wait on the broker.
    pub(super) fn throttle_time(&self) -> Duration {
        self.params.deadline.saturating_duration_since(Instant::now()).min(MAX_THROTTLE)
    }

    /// Encodes the plan, and charges it to the client's quota.
    pub(super) fn respond(
        &self,
        request: &Request,
        context: Context,
        plan: FetchPlan,
        sending: Sending,
    ) -> Result<Response, ConnectionError> {
        let quotas = &request.broker.security.quotas;
        if let Err(delay_ms) = quotas.admit_fetch(self.quota_client, plan.record_bytes) {
            return Ok(over_quota(request, &context)?.throttled(delay_ms));
        }
        plan.count(&request.broker.telemetry.metrics);
        let response = plan.into_response(request, context, &self.params, sending)?;
        let delay_ms = quotas.fetched(self.quota_client, response.frame_bytes());
        Ok(response.throttled(delay_ms))
    }
}

/// Finds or creates the request's fetch session, and moves the requested partitions into it.
pub(super) fn begin_session(request: &Request, asked: FetchRequest) -> Result<Context, SessionError> {
    let (broker, asked) = (&request.broker, session_request(request, asked));
    let begun = broker.replicas.fetch_sessions.begin(asked, Instant::now(), || broker.random_i32());
    match begun {
        Ok((_, Some(property))) => note_limit(request, property),
        Err(SessionError::Full) => note_limit(request, keys::MAX_FETCH_SESSION_PARTITIONS.name),
        _ => {}
    }
    begun.map(|(context, _)| context)
}

fn note_limit(request: &Request, property: &'static str) {
    let (broker, peer) = (&request.broker, request.connection.peer);
    let (slots, partitions) = broker.replicas.fetch_sessions.limits();
    let limit = if property == keys::MAX_FETCH_SESSION_PARTITIONS.name { partitions } else { slots };
    broker.telemetry.limit_reached(
        property,
        &format_args!("cannot create a fetch session for {peer}: {property} = {limit}"),
    );
}

fn find_neighbour(broker: &Broker, rack: &str) -> Option<Arc<RegisterBrokerRecord>> {
    let selects = broker.role.member().is_some_and(|member| member.leaders.selects_by_rack);
    if !selects || rack.is_empty() || broker.node.rack.as_deref() == Some(rack) {
        return None;
    }
    let image = broker.metadata.image.load();
    image.cluster().brokers().values().find(|it| it.rack.as_deref() == Some(rack)).cloned()
}

/// Returns a test of whether a broker is in the rack of `neighbour`, and can serve the request's listener.
fn is_in_rack_of(request: &Request, neighbour: &RegisterBrokerRecord) -> impl Fn(i32) -> bool {
    let image = request.broker.metadata.image.load();
    let listener = request.broker.listener_name(request.connection.listener);
    move |id| {
        image.cluster().broker(id).is_some_and(|it| {
            !it.fenced && it.rack == neighbour.rack && it.end_points.iter().any(|end| end.name == listener)
        })
    }
}

/// Returns the authorization check for one fetch plan. It covers every partition that is read, so a revoked
/// ACL stops incremental and waiting fetches.
fn authorize(request: &Request, has_replica_id: bool) -> impl Fn(&TopicKey) -> Result<(), ErrorCode> {
    let access = request.access();
    move |key| {
        if access.is_unrestricted() {
            return Ok(());
        }
        match key {
            _ if has_replica_id => access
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

/// Builds the empty Fetch response for a client that is over its quota. The fetch session is kept only if the
/// request was incremental.
fn over_quota(request: &Request, context: &Context) -> Result<Response, ConnectionError> {
    let mut session_id = context.session_id();
    if matches!(context, Context::Full(_)) {
        request.broker.replicas.fetch_sessions.close(std::mem::take(&mut session_id));
    }
    let response = FetchResponse { session_id, ..FetchResponse::default() };
    Response::small(request.header(), |w| response.encode(w, request.version))
}
