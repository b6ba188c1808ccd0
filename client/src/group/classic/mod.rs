//! The classic group protocol: the cycle of joining, applying an assignment and waiting for a reason to join again.

mod heartbeat;
mod hosted;
mod join;
pub(super) mod wire;

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::Notify;
use weir_protocol::messages::{LeaveGroupRequest, MemberIdentity};

use self::join::Joined;
use super::heartbeats::Heartbeats;
use super::shared::{End, Shared};
use super::topics::TopicWatch;
use super::{Assignor, rebalance};
use crate::cluster::Backoff;
use crate::{Error, ErrorCode, Result, TopicPartition};

/// Takes part in the group until the membership ends.
pub(super) async fn participate(
    shared: &Arc<Shared>,
    topics: &mut TopicWatch,
    heartbeats: &mut Heartbeats,
) -> Result<Infallible, End> {
    // As in Java: while an eager assignor could be chosen, no member may keep partitions through a rebalance.
    let is_cooperative = match shared.settings.assigning_host() {
        Some(hosting) => hosting.is_cooperative,
        None => shared.settings.assignors.iter().all(|assignor| *assignor == Assignor::CooperativeSticky),
    };
    let mut was_outdated = false;
    loop {
        let Joined { member_id, generation, mut assignment, subscribed, counts, assignor, encoded } =
            join(shared, topics).await?;
        let rejoins = shared.intent.borrow().rejoins;
        shared.join_failures.reset();
        let rebalancing = Arc::new(Notify::new());
        heartbeats.start(shared, heartbeat::run(shared.clone(), member_id, generation, rebalancing.clone()));

        // Drop assigned partitions of topics that are not subscribed. A static member that restarts with another
        // subscription gets its former assignment until it joins again.
        let assigned = assignment.len();
        assignment.retain(|partition| subscribed.contains(&partition.topic));
        let is_outdated = assignment.len() < assigned;
        let mut must_rejoin = (is_outdated && !was_outdated) || topics.subscribed != subscribed;
        was_outdated = is_outdated;
        // For a language binding, even an unchanged assignment is applied, because Java and librdkafka tell the application
        // of every rebalance.
        if assignment.is_empty() || assignment != *shared.owned() || shared.settings.hosting.is_some() {
            let suspended = rebalance::suspend(shared).await;
            // The leader hands revoked partitions to their new owners in a second rebalance.
            must_rejoin |= suspended.retain(|partition| assignment.contains(partition)).await;
            if let Some(hosting) = shared.settings.assigning_host().filter(|_| shared.generation().is_some())
            {
                hosting.host.on_assignment(assignor, encoded).await;
            }
            suspended.extend(&assignment).await;
        }

        while !must_rejoin {
            must_rejoin = tokio::select! {
                biased;
                end = heartbeats.ended() => return Err(end),
                () = shared.departure_requested() => return Err(End::Departing),
                () = rebalancing.notified() => true,
                () = shared.until(|intent| intent.rejoins > rejoins) => true,
                () = topics.tick() => {
                    topics.subscribed != subscribed || counts.as_ref().is_some_and(|counts| *counts != topics.counts)
                }
            };
        }

        let keep =
            |partition: &TopicPartition| is_cooperative && topics.subscribed.contains(&partition.topic);
        if !shared.owned().iter().all(keep) {
            rebalance::suspend(shared).await.retain(keep).await;
        }
        heartbeats.check(shared).await?;
        heartbeats.stop().await;
        if shared.generation().is_none() {
            return Err(End::Lost);
        }
    }
}

/// Repeats JoinGroup and SyncGroup until they yield an assignment.
async fn join(shared: &Shared, topics: &mut TopicWatch) -> Result<Joined, End> {
    let attempts = async {
        let mut backoff = Backoff::new(shared.cluster.config());
        loop {
            let error = tokio::select! {
                result = join::attempt(shared, topics) => match result {
                    Ok(joined) => return Ok(joined),
                    Err(error) => error,
                },
                error = heartbeat::probe(shared) => error,
            };
            tracing::debug!(%error, "joining the group failed");
            if error.code() == Some(ErrorCode::REBALANCE_IN_PROGRESS) {
                backoff.reset();
            } else if let Some(end) = verdict(shared, error.clone()) {
                return Err(end);
            } else if !error.is_retriable() {
                shared.after_refused_join(error, &mut backoff).await;
                continue;
            }
            backoff.wait().await;
        }
    };
    shared.membership.send_modify(|membership| membership.is_joining = true);
    let result = shared.unless_departing(attempts).await.unwrap_or(Err(End::Departing));
    if matches!(result, Err(End::Lost | End::Failed(_))) {
        shared.expel();
    }
    shared.membership.send_modify(|membership| membership.is_joining = false);
    result
}

/// Decides whether `error` ends the group membership, and how. Returns `None` if the membership continues.
fn verdict(shared: &Shared, error: Error) -> Option<End> {
    match error.code() {
        Some(code @ (ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION)) => {
            tracing::warn!(group = ?shared.settings.group_id, %code, "the coordinator removed this member");
            shared.expel();
            if code == ErrorCode::UNKNOWN_MEMBER_ID {
                shared.set_member_id(String::new());
            }
            Some(End::Lost)
        }
        _ if error.is_retriable() => None,
        // Under a language binding, the member keeps its partitions despite this error, as Java's consumer and librdkafka do
        // while, for example, an ACL is missing.
        code if shared.is_hosted() && code != Some(ErrorCode::FENCED_INSTANCE_ID) => None,
        _ => Some(End::Failed(error)),
    }
}

pub(super) async fn leave(shared: &Shared, member_id: &str, reason: &str) -> Result<()> {
    if shared.remains() {
        return Ok(());
    }
    let request = |version| {
        let mut request =
            LeaveGroupRequest { group_id: shared.settings.group_id.clone(), ..Default::default() };
        let member_id = member_id.to_owned();
        if version >= 3 {
            request.members = vec![MemberIdentity {
                member_id,
                group_instance_id: shared.settings.instance_id.clone(),
                reason: Some(reason.to_owned()),
                ..Default::default()
            }];
        } else {
            request.member_id = member_id;
        }
        request
    };
    let response = shared.coordinator.call(request).await?;
    shared.coordinator.check(response.error_code, "leaving", None)
}
