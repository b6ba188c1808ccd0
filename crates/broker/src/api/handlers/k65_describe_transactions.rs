//! DescribeTransactions: the state of transactional ids, encoded straight from their shards.

use weir_coordinator::transaction::TransactionMetadata;
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k65_describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponseTransactionState,
};
use weir_protocol::wire::{
    EncodeError, Sink, put_array_len, put_empty_tags, put_i16, put_i32, put_i64, put_string,
};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};
use crate::security::authorizer::Access;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let ids = request.decode(DescribeTransactionsRequest::decode)?.transactional_ids;
    let access = request.access();
    access.audit(Operation::Describe, ids.iter().map(|id| Resource::TransactionalId(id))).await;
    let encode = |part, w: &mut dyn Sink| match part {
        Part::Head => {
            put_i32(w, 0);
            put_array_len(w, true, Some(ids.len()))
        }
        Part::Item(index) => describe(&request, &access, w, &ids[index]),
        Part::Tail => {
            put_empty_tags(w);
            Ok(())
        }
    };
    Ok(Some(request.respond_with_items(ids.len(), encode).await?))
}

fn describe(request: &Request, access: &Access, w: &mut dyn Sink, id: &str) -> Result<(), EncodeError> {
    let transactions = &request.broker.coordinators.transactions;
    let slot = if !access.allows(Operation::Describe, Resource::TransactionalId(id)) {
        Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    } else if id.is_empty() {
        Err(ErrorCode::INVALID_REQUEST)
    } else {
        transactions.home(id)
    };
    match slot.and_then(|slot| transactions.look(&slot, |shard| shard.describe(id).cloned())) {
        Ok(metadata) => encode(access, w, id, &metadata),
        Err(error_code) => {
            let transactional_id = id.to_owned();
            DescribeTransactionsResponseTransactionState {
                error_code,
                transactional_id,
                ..Default::default()
            }
            .encode(w, request.version)
        }
    }
}

fn encode(
    access: &Access,
    w: &mut dyn Sink,
    id: &str,
    metadata: &TransactionMetadata,
) -> Result<(), EncodeError> {
    w.put_error(ErrorCode::NONE.0);
    put_string(w, true, id)?;
    put_string(w, true, metadata.state.as_str())?;
    put_i32(w, metadata.timeout_ms);
    put_i64(w, metadata.start_ms);
    put_i64(w, metadata.producer.id);
    put_i16(w, metadata.producer.epoch);
    let topics = metadata
        .partitions
        .by_topic()
        .iter()
        .filter(|it| access.allows(Operation::Describe, Resource::Topic(&it.0)));
    put_array_len(w, true, Some(topics.clone().count()))?;
    for (topic, indexes) in topics {
        put_string(w, true, topic)?;
        put_array_len(w, true, Some(indexes.len()))?;
        indexes.iter().for_each(|index| put_i32(w, *index));
        put_empty_tags(w);
    }
    put_empty_tags(w);
    Ok(())
}
