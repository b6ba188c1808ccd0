//! TxnOffsetCommit: offsets that take effect when the producer's transaction commits.

use weir_coordinator::transaction::Producer;
use weir_coordinator::{OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, Reply as GroupReply};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k28_txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use weir_protocol::wire::Uuid;

use super::k08_offset_commit::stale_code;
use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::coordinators::errors::group_result;

const FIRST_WITH_ABORTABLE: i16 = 4;
/// From this version on, the request adds its partition to the transaction (KIP-890).
const FIRST_WITH_EPOCH_BUMP: i16 = 5;
/// From this version on, topics are identified by id, and clients know the errors of KIP-848.
const FIRST_BY_ID: i16 = 6;
/// The version of OffsetCommit whose rules apply to the offsets of a TxnOffsetCommit request.
const COMMIT_VERSION: i16 = 9;
/// The memory for one offset while it is committed, excluding its names.
const OFFSET_BYTES: usize = 512;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(TxnOffsetCommitRequest::decode)?;
    request.lease_more(work_bytes(&request, &asked)).await?;
    let (mut response, topics) = resolve(&request, &mut asked);
    if !topics.is_empty() {
        let outcome = match request.prepare_to_replicate() {
            Ok(()) => commit(&request, &asked, topics).await,
            Err(code) => Err(code),
        };
        let committed = match &outcome {
            Ok(GroupReply::OffsetCommit(topics)) => &topics[..],
            _ => &[],
        };
        let mut codes =
            committed.iter().flat_map(|topic| &topic.partitions).map(|it| group_result(it.1.as_ref()));
        let otherwise = outcome.as_ref().err().copied().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
        let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        for partition in partitions.filter(|partition| partition.error_code.is_ok()) {
            let code = match codes.next().unwrap_or(otherwise) {
                ErrorCode::ILLEGAL_GENERATION => {
                    stale_code(&request.broker, &asked.group_id, &asked.member_id, COMMIT_VERSION)
                }
                code => code,
            };
            partition.error_code = for_version(code, request.version);
        }
    }
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn work_bytes(request: &Request, asked: &TxnOffsetCommitRequest) -> usize {
    /// The longest topic name that a topic id can resolve to.
    const NAME_BYTES: usize = 249;
    let (mut count, mut names_bytes) = (asked.topics.len(), 0);
    for topic in &asked.topics {
        let name_bytes = if request.version >= FIRST_BY_ID { NAME_BYTES } else { topic.name.len() };
        count += topic.partitions.len();
        names_bytes += topic.partitions.len() * (asked.group_id.len() + name_bytes);
        names_bytes +=
            topic.partitions.iter().flat_map(|it| &it.committed_metadata).map(String::len).sum::<usize>();
    }
    let ids_bytes = asked.group_id.len()
        + asked.member_id.len()
        + asked.group_instance_id.as_ref().map_or(0, String::len);
    count * OFFSET_BYTES + ids_bytes + request.broker.coordinators.groups.records_bytes(names_bytes)
}

/// Returns a response with the errors of denied and unknown partitions, and the remaining offsets to commit with their
/// topic ids, in the same order.
fn resolve(
    request: &Request,
    asked: &mut TxnOffsetCommitRequest,
) -> (TxnOffsetCommitResponse, Vec<(OffsetCommitTopic, Uuid)>) {
    let (image, access) = (request.broker.image(), request.access());
    let permitted = access
        .check(Operation::Write, Resource::TransactionalId(&asked.transactional_id))
        .and_then(|()| access.check(Operation::Read, Resource::Group(&asked.group_id)));
    let may_read = |topic: &str| access.check(Operation::Read, Resource::Topic(topic));
    let (mut response, mut accepted) = (TxnOffsetCommitResponse::default(), Vec::new());
    for topic in std::mem::take(&mut asked.topics) {
        let known = permitted.and_then(|()| match request.version >= FIRST_BY_ID {
            true => image
                .topics()
                .by_id(topic.topic_id)
                .ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
                .and_then(|it| may_read(it.name()).map(|()| it)),
            false => may_read(&topic.name).and_then(|()| {
                image.topics().by_name(&topic.name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            }),
        });
        let (mut results, mut partitions) = (Vec::with_capacity(topic.partitions.len()), Vec::new());
        for partition in topic.partitions {
            let partition_index = partition.partition_index;
            let found = known
                .and_then(|it| it.partition(partition_index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
            let error_code = found.err().unwrap_or(ErrorCode::NONE);
            results.push(TxnOffsetCommitResponsePartition {
                partition_index,
                error_code,
                ..Default::default()
            });
            partitions.extend(error_code.is_ok().then_some(OffsetCommitPartition {
                partition: partition_index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata,
            }));
        }
        if let (Ok(known), false) = (known, partitions.is_empty()) {
            accepted.push((OffsetCommitTopic { topic: known.name().to_string(), partitions }, known.id()));
        }
        let (name, topic_id) = (topic.name, topic.topic_id);
        response.topics.push(TxnOffsetCommitResponseTopic {
            name,
            topic_id,
            partitions: results,
            ..Default::default()
        });
    }
    (response, accepted)
}

async fn commit(
    request: &Request,
    asked: &TxnOffsetCommitRequest,
    topics: Vec<(OffsetCommitTopic, Uuid)>,
) -> Result<GroupReply, ErrorCode> {
    let broker = &request.broker;
    let slot = broker.coordinators.groups.home(&asked.group_id)?;
    let producer = Producer { id: asked.producer_id, epoch: asked.producer_epoch };
    let bumps_epoch = request.version >= FIRST_WITH_EPOCH_BUMP;
    let admitted = broker
        .coordinators
        .transactions
        .admit(&asked.transactional_id, producer, slot.partition(), bumps_epoch)
        .await;
    let guard = admitted.map_err(|code| match code {
        // Replace the transaction coordinator's NOT_COORDINATOR, because the client would take it to refer to the group
        // coordinator.
        ErrorCode::NOT_COORDINATOR => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::CONCURRENT_TRANSACTIONS if !bumps_epoch => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        code => code,
    })?;
    let (topics, topic_ids): (_, Vec<_>) = topics.into_iter().unzip();
    let commit = OffsetCommit {
        api_version: COMMIT_VERSION,
        group_id: asked.group_id.clone(),
        generation_id: asked.generation_id_or_member_epoch,
        member_id: asked.member_id.clone(),
        group_instance_id: asked.group_instance_id.clone(),
        retention_time_ms: -1,
        topics,
    };
    broker.coordinators.groups.commit_in_transaction(&slot, producer, guard, (commit, &topic_ids)).await
}

fn for_version(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::TRANSACTION_ABORTABLE if version < FIRST_WITH_ABORTABLE => ErrorCode::INVALID_TXN_STATE,
        ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::STALE_MEMBER_EPOCH if version < FIRST_BY_ID => {
            ErrorCode::ILLEGAL_GENERATION
        }
        code => code,
    }
}
