//! Runs the steps of a classic group join that call assignors which a language binding provides.

use tokio::time::timeout;
use weir_protocol::messages::{JoinGroupRequestProtocol, JoinGroupResponse, SyncGroupRequestAssignment};

use super::wire;
use crate::group::shared::Shared;
use crate::group::subscription::Topics;
use crate::group::topics::TopicWatch;
use crate::group::{Assignor, GroupMember, Hosting};
use crate::{Error, ErrorCode, Result};

pub(super) async fn protocols(
    shared: &Shared,
    hosting: &Hosting,
    subscribed: &Topics,
) -> Result<Vec<JoinGroupRequestProtocol>> {
    let (topics, owned) = (subscribed.iter().cloned().collect(), shared.owned().iter().cloned().collect());
    let asked = hosting.host.subscriptions(topics, owned, shared.generation().unwrap_or(-1));
    let protocols = hosting.assignors.iter().cloned().zip(response(shared, asked).await?);
    Ok(protocols
        .map(|(name, metadata)| JoinGroupRequestProtocol { name, metadata, ..Default::default() })
        .collect())
}

/// Lets the language binding compute the members' assignments, and starts watching their topics.
pub(super) async fn lead(
    shared: &Shared,
    hosting: &Hosting,
    topics: &mut TopicWatch,
    joined: &JoinGroupResponse,
) -> Result<Vec<SyncGroupRequestAssignment>> {
    // A malformed subscription is skipped here. The language binding decodes the subscriptions again and decides what to do
    // with it.
    topics.watched = (joined.members.iter())
        .filter_map(|member| wire::decode_subscription(Assignor::Range, &member.metadata).ok())
        .flat_map(|subscriber| subscriber.topics)
        .collect();
    topics.load().await?;
    if joined.skip_assignment {
        return Ok(Vec::new());
    }
    let names: Vec<_> = topics.watched.iter().map(ToString::to_string).collect();
    let cluster = shared.cluster.info(Some(&names), false).await?;
    let members = joined.members.iter().map(|member| GroupMember {
        member_id: member.member_id.clone(),
        instance_id: member.group_instance_id.clone(),
        subscription: member.metadata.clone(),
    });
    let asked =
        hosting.host.assign(joined.protocol_name.clone().unwrap_or_default(), members.collect(), cluster);
    let entry =
        |(member_id, assignment)| SyncGroupRequestAssignment { member_id, assignment, ..Default::default() };
    Ok(response(shared, asked).await?.into_iter().map(entry).collect())
}

/// Waits for the result of the language binding's assignor, which runs inside a poll. If the assignor fails, it returns the
/// error code that makes the member join again; on a timeout, the code that ends its membership.
async fn response<T>(shared: &Shared, asked: impl Future<Output = Option<T>>) -> Result<T> {
    match timeout(shared.settings.max_poll_interval, asked).await {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(Error::broker("the assignor failed", ErrorCode::REBALANCE_IN_PROGRESS, None)),
        Err(_) => {
            Err(Error::broker("no poll within max.poll.interval.ms", ErrorCode::ILLEGAL_GENERATION, None))
        }
    }
}
