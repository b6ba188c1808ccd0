//! The consumer group protocol (KIP-848): heartbeats bring a target assignment, and the member reconciles towards it.
//!
//! A pattern is matched by the client, as in the classic protocol. That gives both one syntax, excludes internal topics and works
//! with version 0.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};
use weir_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatRequestTopicPartitions,
    ConsumerGroupHeartbeatResponse,
};
use weir_protocol::wire::Uuid;

use super::failures::is_failed_login;
use super::heartbeats::Heartbeats;
use super::shared::{End, Partitions, Shared};
use super::subscription::Topics;
use super::topics::TopicWatch;
use super::{commit, rebalance};
use crate::cluster::{Backoff, deadline};
use crate::config::millis;
use crate::handling::Response;
use crate::{Error, ErrorCode, Result, TopicPartition};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves temporarily. Its partitions stay reserved for it until its session
/// expires.
const STATIC_LEAVE_EPOCH: i32 = -2;
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);

/// A topic's id and a partition's index. The partitions of a topic that is deleted and created again get new
/// ids.
type PartitionId = (Uuid, i32);
type Assignment = BTreeMap<PartitionId, TopicPartition>;

/// The state that the member reports to the coordinator in its heartbeats. A change triggers a heartbeat at once.
#[derive(Debug, Clone, Default)]
struct Status {
    subscribed: Arc<Topics>,
    /// The partitions that the member owns. The coordinator gives a partition to another member once it is
    /// missing here, so a partition is listed from before it is added to the consumer until it is removed.
    owned: BTreeSet<PartitionId>,
}

/// Takes part in the group until the membership ends.
pub(super) async fn participate(
    shared: &Arc<Shared>,
    topics: &mut TopicWatch,
    heartbeats: &mut Heartbeats,
) -> Result<Infallible, End> {
    // Wait until the subscription has resolved to a topic, because the first heartbeat must name one.
    while topics.subscribed.is_empty() {
        shared.unless_departing(topics.tick()).await.ok_or(End::Departing)?;
    }
    let status =
        watch::Sender::new(Status { subscribed: Arc::new(topics.subscribed.clone()), ..Status::default() });
    let (target_sender, mut targets) = watch::channel(None);
    heartbeats.start(shared, beat(shared.clone(), status.subscribe(), target_sender.clone()));
    let mut held: Option<Assignment> = None;
    loop {
        tokio::select! {
            biased;
            end = heartbeats.ended() => return Err(end),
            () = shared.departure_requested() => return Err(End::Departing),
            _ = targets.changed() => {}
            () = topics.tick() => {}
        }
        if *status.borrow().subscribed != topics.subscribed {
            status.send_modify(|status| status.subscribed = Arc::new(topics.subscribed.clone()));
        }
        let mut resolve = |held: &Option<Assignment>| {
            let target = targets.borrow_and_update();
            Some(resolve(target.as_ref()?, held.as_ref(), topics))
        };
        if resolve(&held) == held {
            continue;
        }
        let suspended = rebalance::suspend(shared).await;
        // Read the target assignment again, because it may have changed while the member waited for the application to poll.
        let wanted = resolve(&held).unwrap_or_default();
        let former = held.take().unwrap_or_default();
        let kept: Partitions = former
            .iter()
            .filter(|(id, _)| wanted.contains_key(id))
            .map(|(_, partition)| partition.clone())
            .collect();
        status.send_modify(|status| status.owned.extend(wanted.keys()));
        let has_revoked = suspended.retain(|partition| kept.contains(partition)).await;
        // For a language binding, also auto-commit before a change that only adds partitions, as Java's consumer does.
        if !has_revoked && !former.is_empty() && shared.settings.hosting.is_some() {
            commit::before_revocation(shared).await;
        }
        status.send_modify(|status| status.owned = wanted.keys().copied().collect());
        suspended.extend(&wanted.values().cloned().collect()).await;
        held = Some(wanted);
    }
}

/// The partitions of the target assignment whose topics are subscribed and have known names. If there are others, the
/// metadata is reloaded soon.
fn resolve(target: &BTreeSet<PartitionId>, held: Option<&Assignment>, topics: &mut TopicWatch) -> Assignment {
    let named = target.iter().filter_map(|id| {
        let name = topics.names.get(&id.0).or_else(|| Some(&held?.get(id)?.topic))?;
        topics.subscribed.contains(name).then(|| (*id, TopicPartition::new(name.clone(), id.1)))
    });
    let assignment: Assignment = named.collect();
    if assignment.len() < target.len() {
        topics.hurry();
    }
    assignment
}

/// Joins, and sends heartbeats until the membership ends. After a session without a response, it looks for the coordinator again.
async fn beat(
    shared: Arc<Shared>,
    mut status: watch::Receiver<Status>,
    target: watch::Sender<Option<BTreeSet<PartitionId>>>,
) -> End {
    let settings = &shared.settings;
    if shared.member_id().is_empty() {
        // Version 1 requires the client to choose its id (KIP-1082), and version 0 allows it.
        shared.set_member_id(random_member_id());
    }
    let mut backoff = Backoff::new(shared.cluster.config());
    let mut session = settings.session_timeout;
    let mut expiry = deadline(session);
    let mut acknowledged: Option<Arc<Topics>> = None;
    let mut pause = Duration::ZERO;
    loop {
        let beat = async {
            tokio::select! {
                () = sleep(pause) => {}
                Ok(()) = status.changed() => {}
            }
            let status = status.borrow_and_update().clone();
            let request = request(&shared, &status, acknowledged.take());
            (status.subscribed, send(&shared, request).await)
        };
        let Ok((subscribed, result)) = timeout_at(expiry, beat).await else {
            shared.coordinator.forget();
            expiry = deadline(session);
            continue;
        };
        let response = match result {
            Ok(response) => response,
            Err(error) if error.is_retriable() => {
                tracing::debug!(%error, "a heartbeat failed");
                pause = backoff.next_delay();
                continue;
            }
            Err(error) if shared.is_hosted() && is_survivable(&error) => {
                shared.report_failure(error);
                pause = backoff.next_delay();
                continue;
            }
            Err(error) => return verdict(&shared, error),
        };
        let member_id = response.member_id.filter(|id| !id.is_empty()).unwrap_or_else(|| shared.member_id());
        shared.admit(member_id, response.member_epoch);
        shared.join_failures.reset();
        if let Some(assignment) = response.assignment {
            let ids = assignment.topic_partitions.iter().flat_map(|topic| {
                topic.partitions.iter().filter(|index| **index >= 0).map(|index| (topic.topic_id, *index))
            });
            target.send_replace(Some(ids.collect()));
        }
        backoff.reset();
        acknowledged = Some(subscribed);
        pause = Duration::from_millis(response.heartbeat_interval_ms.try_into().unwrap_or(0))
            .max(MIN_HEARTBEAT_INTERVAL);
        // The broker does not reveal its session timeout, so assume that it lasts at least several of its heartbeat
        // intervals.
        session = settings.session_timeout.max(pause * 3);
        expiry = deadline(session);
    }
}

/// Builds a heartbeat request, omitting the fields that the coordinator already has. After a failure, `acknowledged` is
/// `None` and all fields are sent.
fn request(
    shared: &Shared,
    status: &Status,
    acknowledged: Option<Arc<Topics>>,
) -> ConsumerGroupHeartbeatRequest {
    let settings = &shared.settings;
    let mut owned: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
    for (topic_id, index) in &status.owned {
        owned.entry(*topic_id).or_default().push(*index);
    }
    let owned = owned.into_iter().map(|(topic_id, partitions)| {
        ConsumerGroupHeartbeatRequestTopicPartitions { topic_id, partitions, ..Default::default() }
    });
    let mut request = ConsumerGroupHeartbeatRequest {
        // The owned partitions are always sent, because the coordinator waits for that list even when it revokes a partition
        // that this member never added.
        topic_partitions: Some(owned.collect()),
        ..identify(shared, shared.member_id(), shared.generation().unwrap_or(JOIN_EPOCH))
    };
    if acknowledged.as_ref() != Some(&status.subscribed) {
        request.subscribed_topic_names = Some(status.subscribed.iter().map(ToString::to_string).collect());
        request.rebalance_timeout_ms = millis(settings.max_poll_interval);
        request.rack_id = settings.rack.clone().filter(|rack| !rack.is_empty());
        request.server_assignor.clone_from(&settings.remote_assignor);
    }
    request
}

fn identify(shared: &Shared, member_id: String, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: shared.settings.group_id.clone(),
        member_id,
        member_epoch,
        instance_id: shared.settings.instance_id.clone(),
        ..Default::default()
    }
}

async fn send(
    shared: &Shared,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse> {
    let mut response = shared.coordinator.call_within(shared.heartbeat_timeout(), |_| request).await?;
    let (code, message) = (response.error_code, response.error_message.take());
    shared.coordinator.check_in(Response::ConsumerGroupHeartbeat, code, "sending a heartbeat to", message)?;
    Ok(response)
}

/// Whether, after this heartbeat error, a consumer embedded in a language binding keeps its partitions and repeats the
/// heartbeat.
fn is_survivable(error: &Error) -> bool {
    is_failed_login(error) || error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
}

fn verdict(shared: &Shared, error: Error) -> End {
    let is_member = shared.generation().is_some();
    if !is_member {
        shared.cluster.activity().record(crate::cluster::Measure::FailedRebalance, 1);
    }
    match error.code() {
        Some(
            code @ (ErrorCode::FENCED_MEMBER_EPOCH
            | ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::GROUP_ID_NOT_FOUND),
        ) if is_member => {
            tracing::warn!(group = ?shared.settings.group_id, %code, "the coordinator removed this member");
            End::Lost
        }
        // Java's consumer also joins again without an error if it was not a member yet.
        Some(ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID) if shared.follows_java() => {
            End::Lost
        }
        code if code == Some(ErrorCode::UNSUPPORTED_VERSION) || matches!(error, Error::Unsupported(_)) => {
            End::Failed(Error::Unsupported(format!(
                "group.protocol=consumer needs a broker with KIP-848 enabled (Kafka 4.0 or newer); use \
                 group.protocol=classic: {error}"
            )))
        }
        _ => End::Failed(error),
    }
}

pub(super) async fn leave(shared: &Shared, member_id: &str) -> Result<()> {
    let epoch = match shared.remains() {
        true if shared.settings.instance_id.is_none() => return Ok(()),
        true => STATIC_LEAVE_EPOCH,
        false => LEAVE_EPOCH,
    };
    send(shared, identify(shared, member_id.to_owned(), epoch)).await.map(drop)
}

/// A random member id, which must differ between processes. It uses the standard hasher's keys, which come from the
/// operating system, because `fastrand` seeds itself from the clock.
fn random_member_id() -> String {
    use std::hash::{BuildHasher, RandomState};
    let random = || RandomState::new().hash_one(std::process::id());
    Uuid::from_halves(random(), random()).to_string()
}
