//! AlterShareGroupOffsets: sets the start offsets of an empty share group, and discards its delivery state.

use std::collections::BTreeMap;

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k91_alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition as PartitionResult,
    AlterShareGroupOffsetsResponseTopic as TopicResult,
};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::typed_groups::check_share_group;
use crate::coordinators::errors::Refusal;
use crate::share::lifecycle::Initialization;

const ITEM_BYTES: usize = 256;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(AlterShareGroupOffsetsRequest::decode)?;
    request.lease_more(asked.topics.iter().map(|it| (1 + it.partitions.len()) * ITEM_BYTES).sum()).await?;
    let response = match Box::pin(alter(&mut request, asked)).await {
        Ok(responses) => AlterShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(Refusal(error_code, error_message)) => {
            AlterShareGroupOffsetsResponse { error_code, error_message, ..Default::default() }
        }
    };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

async fn alter(
    request: &mut Request,
    asked: AlterShareGroupOffsetsRequest,
) -> Result<Vec<TopicResult>, Refusal> {
    let (group_id, access) = (&asked.group_id, check_share_group(request, &asked.group_id, Operation::Read)?);
    request.prepare_to_replicate()?;
    let (broker, mut offsets, mut results) = (&request.broker, BTreeMap::new(), Vec::new());
    for topic in asked.topics {
        let denial = access.check(Operation::Read, Resource::Topic(&topic.topic_name)).err();
        let known = broker
            .image()
            .topics()
            .by_name(&topic.topic_name)
            .filter(|_| denial.is_none())
            .map(|it| (it.id(), it.partitions().len() as i32));
        let (topic_id, count) = known.unwrap_or_default();
        let partitions = topic.partitions.iter().map(|it| {
            let exists = (0..count).contains(&it.partition_index);
            offsets.extend(exists.then_some(((topic_id, it.partition_index), it.start_offset)));
            let error_code = if exists {
                ErrorCode::NONE
            } else {
                denial.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            };
            PartitionResult { partition_index: it.partition_index, error_code, ..Default::default() }
        });
        results.push(TopicResult {
            partitions: partitions.collect(),
            topic_name: topic.topic_name,
            topic_id,
            ..Default::default()
        });
    }
    let (slot, partitions) =
        (broker.coordinators.groups.home_of_named(group_id)?, offsets.keys().copied().collect());
    broker.coordinators.groups.wait_for_share_state(&slot, group_id).await;
    let change = broker
        .coordinators
        .groups
        .change(&slot, |shard, now_ms, token| shard.reset_share_state(now_ms, token, group_id, partitions))
        .await?;
    let failed =
        Initialization::prepare(broker, slot, group_id, change).await?.run(|_, id| offsets[&id]).await?;
    for topic in &mut results {
        for it in &mut topic.partitions {
            it.error_code =
                failed.get(&(topic.topic_id, it.partition_index)).copied().unwrap_or(it.error_code);
        }
    }
    Ok(results)
}
