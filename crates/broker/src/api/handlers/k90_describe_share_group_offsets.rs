//! DescribeShareGroupOffsets: start offsets from the share coordinators, and the lag from the partitions' leaders.

use std::sync::Arc;
use std::time::Duration;

use weir_budget::{Holder, Lease};
use weir_coordinator::share::StateCommand;
use weir_coordinator::{Assignment, ConsumerError};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k90_describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup as AskedGroup,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as GroupResult,
    DescribeShareGroupOffsetsResponsePartition as PartitionResult,
    DescribeShareGroupOffsetsResponseTopic as TopicResult,
};
use weir_storage::TopicPartition;

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::typed_groups::check_share_group;
use crate::broker::HIGH_WATERMARK_BYTES;
use crate::coordinators::errors::Refusal;
use crate::share::lifecycle::lease_calls;

/// The memory for one group or topic in a DescribeShareGroupOffsets response.
const NAMED_BYTES: usize = 448;
const PARTITION_BYTES: usize = 96 + HIGH_WATERMARK_BYTES;
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(DescribeShareGroupOffsetsRequest::decode)?;
    request.authorized();
    request.lease_more(asked.groups.len() * NAMED_BYTES).await?;
    let mut lease = request
        .broker
        .memory
        .budgets
        .waiting
        .empty_lease(Holder::new(request.api.name(), request.connection.id));
    let mut response = DescribeShareGroupOffsetsResponse::default();
    for group in asked.groups {
        let (described, group_id) =
            (Box::pin(describe(&mut request, &group, &mut lease)).await, group.group_id);
        response.groups.push(match described {
            Ok(topics) => GroupResult { group_id, topics, ..Default::default() },
            Err(Refusal(error_code, error_message)) => {
                GroupResult { group_id, error_code, error_message, ..Default::default() }
            }
        });
    }
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

async fn describe(
    request: &mut Request,
    asked: &AskedGroup,
    lease: &mut Lease,
) -> Result<Vec<TopicResult>, Refusal> {
    let (mut topics, known) = select(request, asked, lease)?;
    request.prepare_to_replicate()?;
    let broker = &request.broker;
    let _calls = lease_calls(broker, &asked.group_id, known.len())?;
    let summaries = broker
        .coordinators
        .share_states
        .call_all(&asked.group_id.as_str().into(), &known, |_| StateCommand::Summarize)
        .await;
    for topic in topics.iter_mut().filter(|topic| !topic.topic_id.is_zero()) {
        let name = TopicPartition::new(topic.topic_name.as_str(), 0);
        let key = |index| TopicPartition::new(Arc::clone(name.topic_shared()), index);
        let mut ends = topic.partitions.iter().map(|it| (key(it.partition_index), None)).collect();
        broker.find_high_watermarks(&mut ends, LEADER_TIMEOUT).await;
        for it in &mut topic.partitions {
            match known.binary_search(&(topic.topic_id, it.partition_index)).map(|index| &summaries[index]) {
                Ok(Ok(state)) => {
                    (it.start_offset, it.leader_epoch) = (state.start_offset, state.leader_epoch);
                    let end = ends[&key(it.partition_index)]
                        .filter(|_| state.start_offset >= 0 && state.delivery_complete_count >= 0);
                    it.lag = end.map_or(-1, |end| {
                        end.saturating_sub(state.start_offset)
                            .saturating_sub(state.delivery_complete_count.into())
                    });
                }
                Ok(Err(code)) => it.error_code = *code,
                Err(_) => {}
            }
        }
    }
    Ok(topics)
}

/// Returns the response's topic entries, still without offsets. Also returns the partitions that exist and that the client
/// may describe.
fn select(
    request: &Request,
    asked: &AskedGroup,
    lease: &mut Lease,
) -> Result<(Vec<TopicResult>, Assignment), Refusal> {
    let access = check_share_group(request, &asked.group_id, Operation::Describe)?;
    let (groups, image) = (&request.broker.coordinators.groups, request.broker.image());
    let (mut topics, mut known) = (Vec::new(), Vec::new());
    let mut add = |name: &str, indexes: &[i32]| {
        let bytes = NAMED_BYTES + name.len() + indexes.len() * PARTITION_BYTES;
        lease.try_grow(bytes as u64).map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
        let error_code = access.check(Operation::Describe, Resource::Topic(name)).err().unwrap_or_default();
        let topic_id =
            image.topics().by_name(name).filter(|_| error_code.is_ok()).map(|it| it.id()).unwrap_or_default();
        known.extend(
            indexes
                .iter()
                .map(|index| (topic_id, *index))
                .filter(|it| image.topics().partition(it.0, it.1).is_some()),
        );
        let partition = |index: &i32| PartitionResult {
            partition_index: *index,
            start_offset: -1,
            error_code,
            ..Default::default()
        };
        topics.push(TopicResult {
            topic_name: name.to_owned(),
            topic_id,
            partitions: indexes.iter().map(partition).collect(),
            ..Default::default()
        });
        Ok::<(), ErrorCode>(())
    };
    if let Some(named) = &asked.topics {
        named.iter().try_for_each(|topic| add(&topic.topic_name, &topic.partitions))?;
    } else {
        let slot = groups.home(&asked.group_id)?;
        let initialized = match groups
            .look(&slot, |shard| shard.share_group(&asked.group_id).map(|it| it.initialized_partitions()))
        {
            Err(ConsumerError::Protocol { code: ErrorCode::GROUP_ID_NOT_FOUND, .. }) => Assignment::default(),
            found => found?,
        };
        for (id, partitions) in initialized.by_topic() {
            if let Some(topic) = image
                .topics()
                .by_id(id)
                .filter(|it| access.allows(Operation::Describe, Resource::Topic(it.name())))
            {
                add(topic.name(), &partitions.iter().map(|it| it.1).collect::<Vec<_>>())?;
            }
        }
    }
    Ok((topics, known.into()))
}
