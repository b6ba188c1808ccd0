//! Runs one round of JoinGroup and SyncGroup. If this member is the group leader, it also computes the assignments.

use std::time::Duration;

use weir_protocol::messages::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, JoinGroupResponseMember, SyncGroupRequest,
    SyncGroupRequestAssignment,
};

use super::{hosted, wire};
use crate::cluster::Measure;
use crate::config::millis;
use crate::group::assignor::Subscriber;
use crate::group::shared::{Partitions, Shared};
use crate::group::subscription::Topics;
use crate::group::topics::{PartitionCounts, TopicWatch};
use crate::handling::Response;
use crate::{Error, ErrorCode, Result};

const PROTOCOL_TYPE: &str = "consumer";
/// How much longer than the rebalance timeout the coordinator may take to respond.
const JOIN_MARGIN: Duration = Duration::from_secs(5);

pub(super) struct Joined {
    pub(super) member_id: String,
    pub(super) generation: i32,
    pub(super) assignment: Partitions,
    /// The topics that the member was subscribed to when it joined the group.
    pub(super) subscribed: Topics,
    /// The partition counts that the assignment was computed from, if this member is the leader.
    pub(super) counts: Option<PartitionCounts>,
    /// The assignor that the coordinator chose, and the assignment as the leader sent it.
    pub(super) assignor: String,
    pub(super) encoded: Vec<u8>,
}

pub(super) async fn attempt(shared: &Shared, topics: &mut TopicWatch) -> Result<Joined> {
    let Shared { coordinator, settings, .. } = shared;
    topics.watched.clear();
    topics.resolve().await?;
    let subscribed = topics.subscribed.clone();
    let protocols = protocols(shared, &subscribed).await?;
    let mut joined = join_group(shared, protocols.clone()).await?;
    if joined.error_code == ErrorCode::MEMBER_ID_REQUIRED {
        shared.set_member_id(joined.member_id);
        joined = join_group(shared, protocols).await?;
    }
    coordinator.check_in(Response::JoinGroup, joined.error_code, "joining", None)?;
    shared.admit(joined.member_id.clone(), joined.generation_id);

    let is_leader = joined.leader == joined.member_id;
    tracing::debug!(group = ?settings.group_id, generation = joined.generation_id, is_leader, "joined");
    let request = SyncGroupRequest {
        assignments: if is_leader { lead(shared, topics, &joined).await? } else { Vec::new() },
        group_id: settings.group_id.clone(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        group_instance_id: settings.instance_id.clone(),
        protocol_type: Some(PROTOCOL_TYPE.to_owned()),
        protocol_name: joined.protocol_name.clone(),
        ..Default::default()
    };
    let began = std::time::Instant::now();
    let synced = coordinator.call_within(rebalance_timeout(shared), |_| request).await;
    let is_ok = synced.as_ref().is_ok_and(|synced| synced.error_code.is_ok());
    shared.cluster.activity().record_outcome(is_ok, began, Measure::Sync, Measure::FailedRebalance);
    let synced = synced?;
    coordinator.check_in(Response::SyncGroup, synced.error_code, "getting the assignment of", None)?;
    let assignment = match wire::decode_assignment(&synced.assignment) {
        Ok(assignment) => assignment,
        Err(error) => {
            return Err(invalid(shared, format!("the leader's assignment is malformed: {error}")).await);
        }
    };
    Ok(Joined {
        member_id: joined.member_id,
        generation: joined.generation_id,
        assignment,
        subscribed,
        counts: is_leader.then(|| topics.counts.clone()),
        assignor: joined.protocol_name.unwrap_or_default(),
        encoded: synced.assignment,
    })
}

/// Builds the protocols of a JoinGroup request: one encoded subscription for each of the member's assignors.
async fn protocols(shared: &Shared, subscribed: &Topics) -> Result<Vec<JoinGroupRequestProtocol>> {
    let settings = &shared.settings;
    if let Some(hosting) = settings.assigning_host() {
        return hosted::protocols(shared, hosting, subscribed).await;
    }
    let (owned, generation) = (shared.owned(), shared.generation().unwrap_or(-1));
    let protocols = settings.assignors.iter().map(|assignor| {
        Ok(JoinGroupRequestProtocol {
            name: assignor.name().to_owned(),
            metadata: wire::encode_subscription(
                *assignor,
                subscribed,
                &owned,
                generation,
                settings.rack.clone(),
            )?,
            ..Default::default()
        })
    });
    protocols.collect()
}

async fn join_group(shared: &Shared, protocols: Vec<JoinGroupRequestProtocol>) -> Result<JoinGroupResponse> {
    let settings = &shared.settings;
    let request = JoinGroupRequest {
        group_id: settings.group_id.clone(),
        session_timeout_ms: millis(settings.session_timeout),
        rebalance_timeout_ms: millis(settings.max_poll_interval),
        member_id: shared.member_id(),
        group_instance_id: settings.instance_id.clone(),
        protocol_type: PROTOCOL_TYPE.to_owned(),
        protocols,
        ..Default::default()
    };
    let mut lacks_static_members = false;
    let build = |version| {
        lacks_static_members = version < 5 && settings.instance_id.is_some();
        request
    };
    let began = std::time::Instant::now();
    let result = shared.coordinator.call_within(rebalance_timeout(shared), build).await;
    let is_ok = result.as_ref().is_ok_and(|joined| joined.error_code.is_ok());
    shared.cluster.activity().record_outcome(is_ok, began, Measure::Join, Measure::FailedRebalance);
    if lacks_static_members {
        return Err(Error::Unsupported(
            "group.instance.id needs Kafka 2.3 or newer (JoinGroup v5)".to_owned(),
        ));
    }
    result
}

/// Computes the members' assignments, and starts watching their topics.
async fn lead(
    shared: &Shared,
    topics: &mut TopicWatch,
    joined: &JoinGroupResponse,
) -> Result<Vec<SyncGroupRequestAssignment>> {
    if let Some(hosting) = shared.settings.assigning_host() {
        return hosted::lead(shared, hosting, topics, joined).await;
    }
    let name = joined.protocol_name.as_deref().unwrap_or_default();
    let Some(assignor) = shared.settings.assignors.iter().find(|assignor| assignor.name() == name) else {
        return Err(invalid(
            shared,
            format!("it chose the assignor {name:?}, which this member did not offer"),
        )
        .await);
    };
    let subscriber = |member: &JoinGroupResponseMember| {
        Subscriber {
        member_id: member.member_id.clone(),
        instance_id: member.group_instance_id.clone(),
        // A member with a malformed subscription gets no partitions, but must not prevent the assignment of the others.
        ..wire::decode_subscription(*assignor, &member.metadata).unwrap_or_else(|error| {
            tracing::warn!(member = ?member.member_id, %error, "a member with a malformed subscription gets no partitions");
            Subscriber::default()
        })
    }
    };
    let members: Vec<_> = joined.members.iter().map(subscriber).collect();
    topics.watched = members.iter().flat_map(|member| member.topics.iter().cloned()).collect();
    topics.load().await?;
    // A static leader that restarted keeps the current assignment (KIP-814).
    if joined.skip_assignment {
        return Ok(Vec::new());
    }
    let assignments = assignor.assign(&members, &topics.counts);
    (members.into_iter().zip(assignments))
        .map(|(member, partitions)| {
            let assignment = wire::encode_assignment(&partitions)?;
            Ok(SyncGroupRequestAssignment { member_id: member.member_id, assignment, ..Default::default() })
        })
        .collect()
}

/// The timeout of a request that waits for a rebalance. The coordinator waits for the slowest member, whose
/// `max.poll.interval.ms` may be longer; the request then times out and is repeated.
fn rebalance_timeout(shared: &Shared) -> Duration {
    shared.settings.max_poll_interval.saturating_add(JOIN_MARGIN).max(shared.cluster.config().request_timeout)
}

async fn invalid(shared: &Shared, reason: String) -> Error {
    match shared.coordinator.address().await {
        Ok(address) => Error::Protocol { address, reason },
        Err(error) => error,
    }
}
