//! ShareAcknowledge: accepts, releases or rejects records, renews their locks, or closes the session.

use weir_protocol::messages::k79_share_acknowledge::*;
use weir_protocol::messages::{ErrorCode, ShareFetchNodeEndpoint};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::share_session::{PartitionResult, SessionRequest};
use crate::coordinators::errors::Refusal;

/// The memory for one partition's acknowledgement result and for its entry in the response.
const PARTITION_BYTES: usize = 320;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(ShareAcknowledgeRequest::decode)?;
    request
        .lease_more(asked.topics.iter().map(|topic| PARTITION_BYTES * topic.partitions.len()).sum())
        .await?;
    let refused = |Refusal(error_code, error_message)| ShareAcknowledgeResponse {
        error_code,
        error_message,
        ..Default::default()
    };
    let response = acknowledge(&mut request, &asked).await.unwrap_or_else(refused);
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

async fn acknowledge(
    request: &mut Request,
    asked: &ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, Refusal> {
    let opening = Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    let mut share = SessionRequest::begin(
        request,
        [&asked.group_id, &asked.member_id],
        asked.share_session_epoch,
        opening,
        Default::default(),
    )?;
    for topic in &asked.topics {
        for partition in &topic.partitions {
            let batches = partition
                .acknowledgement_batches
                .iter()
                .map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            share.acknowledge(
                request,
                (topic.topic_id, partition.partition_index),
                batches,
                asked.is_renew_ack,
            );
        }
    }
    let may_wait = (!request.broker.role.is_member() && request.may_wait()) || request.may_wait_for_peers();
    share.confirm(request, may_wait).await;

    let partition = |result: &PartitionResult| {
        let (leader_id, leader_epoch) = result.current_leader(&request.broker).unwrap_or_default();
        let current_leader = ShareAckLeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() };
        ShareAckPartitionData {
            partition_index: result.id.1,
            error_code: result.acknowledge_code,
            current_leader,
            ..Default::default()
        }
    };
    let topic = |results: &[PartitionResult]| ShareAcknowledgeTopicResponse {
        topic_id: results[0].id.0,
        partitions: results.iter().map(partition).collect(),
        ..Default::default()
    };
    let endpoint = |ShareFetchNodeEndpoint { node_id, host, port, rack, .. }| ShareAckNodeEndpoint {
        node_id,
        host,
        port,
        rack,
        ..Default::default()
    };
    Ok(ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: share.settings.lock_duration_ms,
        responses: share.results.chunk_by(|a, b| a.id.0 == b.id.0).map(topic).collect(),
        node_endpoints: share.leader_endpoints(request).into_iter().map(endpoint).collect(),
        ..Default::default()
    })
}
