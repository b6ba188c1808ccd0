//! AddOffsetsToTxn: adds a group's partition of the offsets topic to a transaction.

use weir_coordinator::partition_for;
use weir_coordinator::transaction::{Partitions, Producer};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::properties::keys;
use weir_protocol::messages::k25_add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::api::transactional::fenced_since;
use crate::coordinators::groups::OFFSETS_TOPIC;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(AddOffsetsToTxnRequest::decode)?;
    let prepared = request.prepare_to_replicate();
    let broker = &request.broker;
    // If the offsets topic is missing, use its configured partition count. The client's next request, FindCoordinator,
    // creates the topic.
    let count = broker.image().topics().by_name(OFFSETS_TOPIC).map(|topic| topic.partitions().len() as i32);
    let count = count.unwrap_or_else(|| broker.config.load().get(keys::OFFSETS_TOPIC_NUM_PARTITIONS));
    let partitions = Partitions::one(OFFSETS_TOPIC.into(), partition_for(&asked.group_id, count));
    let producer = Producer { id: asked.producer_id, epoch: asked.producer_epoch };
    let added = async {
        request.access().check(Operation::Write, Resource::TransactionalId(&asked.transactional_id))?;
        request.access().check(Operation::Read, Resource::Group(&asked.group_id))?;
        prepared?;
        broker.coordinators.transactions.add(&asked.transactional_id, producer, partitions, false).await
    }
    .await;
    let response =
        AddOffsetsToTxnResponse { error_code: fenced_since(2, request.version, added), ..Default::default() };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
