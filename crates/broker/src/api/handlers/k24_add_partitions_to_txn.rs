//! AddPartitionsToTxn: from a client up to version 3; from a broker, for many transactions at once, since version 4.

use futures_util::future::join_all;
use weir_coordinator::transaction::{Partitions, Producer};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k24_add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::api::transactional::fenced_since;
use crate::replica::is_internal;

const FIRST_FROM_BROKERS: i16 = 4;
/// The memory for one topic or partition of the request, excluding its name: in the coordinator's command, its log record
/// and the response.
const ITEM_BYTES: usize = 192;
/// How many transactions of one AddPartitionsToTxn request may wait for replication at once. `ADD_BYTES` is the memory for
/// each one's futures.
const CONCURRENT_ADDS: usize = 64;
const ADD_BYTES: usize = 1536;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let mut asked = request.decode(AddPartitionsToTxnRequest::decode)?;
    let is_from_client = request.version < FIRST_FROM_BROKERS;
    if !is_from_client
        && let Err(error_code) = request.access().check(Operation::ClusterAction, Resource::Cluster)
    {
        let response = AddPartitionsToTxnResponse { error_code, ..Default::default() };
        return Ok(Some(request.respond(|w| response.encode(w, request.version)).await?));
    }
    if is_from_client {
        asked.transactions.push(AddPartitionsToTxnTransaction {
            transactional_id: asked.v3_and_below_transactional_id,
            producer_id: asked.v3_and_below_producer_id,
            producer_epoch: asked.v3_and_below_producer_epoch,
            topics: asked.v3_and_below_topics,
            ..AddPartitionsToTxnTransaction::default()
        });
    }
    let topics = asked.transactions.iter().flat_map(|transaction| &transaction.topics);
    let bytes: usize =
        topics.map(|topic| 4 * topic.name.len() + ITEM_BYTES * (1 + topic.partitions.len())).sum();
    let count = asked.transactions.len();
    request.lease_more(bytes + ITEM_BYTES * count + ADD_BYTES * count.min(CONCURRENT_ADDS)).await?;
    let prepared = request.prepare_to_replicate();
    let mut results = Vec::with_capacity(count);
    for some in asked.transactions.chunks(CONCURRENT_ADDS) {
        let adds = join_all(some.iter().map(|transaction| add(&request, transaction, prepared)));
        results.extend(adds.await);
    }
    let mut response = AddPartitionsToTxnResponse::default();
    for (transaction, topic_results) in asked.transactions.into_iter().zip(results) {
        if is_from_client {
            response.results_by_topic_v3_and_below = topic_results;
        } else {
            let transactional_id = transaction.transactional_id;
            let result = AddPartitionsToTxnResult { transactional_id, topic_results, ..Default::default() };
            response.results_by_transaction.push(result);
        }
    }
    let response = request.respond(|w| response.encode(w, request.version)).await?;
    // Quotas do not apply between brokers.
    Ok(Some(if !is_from_client && request.broker.role.is_member() { response.unmetered() } else { response }))
}

/// Adds the requested partitions to a transaction: either all of them or none.
async fn add(
    request: &Request,
    asked: &AddPartitionsToTxnTransaction,
    prepared: Result<(), ErrorCode>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let (broker, id) = (&request.broker, &asked.transactional_id);
    let producer = Producer { id: asked.producer_id, epoch: asked.producer_epoch };
    let image = broker.image();
    let (access, is_from_client) = (request.access(), request.version < FIRST_FROM_BROKERS);
    let permitted =
        if is_from_client { access.check(Operation::Write, Resource::TransactionalId(id)) } else { Ok(()) };
    if is_from_client && permitted.is_ok() {
        access.audit(Operation::Write, asked.topics.iter().map(|topic| Resource::Topic(&topic.name))).await;
    }
    let check = |topic: &str, index: i32| {
        permitted?;
        if is_from_client && (is_internal(topic) || !access.allows(Operation::Write, Resource::Topic(topic)))
        {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        let known = image.topics().by_name(topic).and_then(|topic| topic.partition(index));
        known.map(drop).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    };
    let is_valid =
        asked.topics.iter().all(|it| it.partitions.iter().all(|index| check(&it.name, *index).is_ok()));
    let outcome = if permitted.is_err() || !is_valid {
        Some(Err(ErrorCode::OPERATION_NOT_ATTEMPTED))
    } else if asked.verify_only {
        None
    } else if prepared.is_err() {
        Some(prepared)
    } else {
        let partitions =
            Partitions::of(asked.topics.iter().map(|it| (it.name.as_str().into(), it.partitions.clone())));
        Some(broker.coordinators.transactions.add(id, producer, partitions, !is_from_client).await)
    };
    let result = |topic: &str, partition_index: i32| {
        let verify = || broker.coordinators.transactions.verify(id, producer, topic, partition_index);
        let result = check(topic, partition_index).and_then(|()| outcome.unwrap_or_else(verify));
        let partition_error_code = fenced_since(2, request.version, result);
        AddPartitionsToTxnPartitionResult { partition_index, partition_error_code, ..Default::default() }
    };
    let topics = asked.topics.iter().map(|topic| AddPartitionsToTxnTopicResult {
        name: topic.name.clone(),
        results_by_partition: topic.partitions.iter().map(|index| result(&topic.name, *index)).collect(),
        ..Default::default()
    });
    topics.collect()
}
