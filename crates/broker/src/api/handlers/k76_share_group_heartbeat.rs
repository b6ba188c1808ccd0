//! ShareGroupHeartbeat: a member joins, learns its assignment, or leaves. New partitions are initialized in the background.

use std::sync::Arc;

use weir_coordinator::{ConsumerHeartbeatReply, StateChange};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::k11_join_group::client_host;
use super::k68_consumer_group_heartbeat::encode;
use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::typed_groups::check_share_member;
use crate::coordinators::errors::Refusal;
use crate::share::lifecycle::Initialization;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(ShareGroupHeartbeatRequest::decode)?;
    let names = asked.subscribed_topic_names.iter().flatten().chain(&asked.rack_id);
    request.lease_more(names.map(|name| 128 + 2 * name.len()).sum()).await?;
    Ok(Some(match heartbeat(&mut request, &asked).await {
        Ok(reply) => request.respond(|w| encode(w, &reply)).await?,
        Err(Refusal(error_code, error_message)) => {
            let response = ShareGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
            request.respond(|w| response.encode(w, request.version)).await?
        }
    }))
}

async fn heartbeat(
    request: &mut Request,
    asked: &ShareGroupHeartbeatRequest,
) -> Result<ConsumerHeartbeatReply, Refusal> {
    let (broker, access) =
        (Arc::clone(&request.broker), check_share_member(request, &asked.group_id, &asked.member_id)?);
    for name in asked.subscribed_topic_names.iter().flatten() {
        access.check(Operation::Describe, Resource::Topic(name))?;
    }
    let (slot, host) =
        (broker.coordinators.groups.home(&asked.group_id)?, client_host(request.connection.peer.ip()));
    request.prepare_to_replicate()?;
    let client = (request.client_id.as_str(), host.as_str());
    let (reply, change) = broker
        .coordinators
        .groups
        .change(&slot, |shard, now_ms, token| shard.share_heartbeat(now_ms, token, asked, client))
        .await?;
    // If initializing the share state fails, a later heartbeat tries again.
    if let Some(change) = change
        && let Ok(initialization) =
            Box::pin(Initialization::prepare(&broker, slot, &asked.group_id, change)).await
    {
        tokio::spawn(initialization.run(StateChange::start_offset));
    }
    Ok(reply)
}
