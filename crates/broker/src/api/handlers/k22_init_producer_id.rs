//! InitProducerId: an id for an idempotent producer, or the next epoch of a transactional id.

use weir_coordinator::transaction::{Producer, TransactionCommand};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k22_init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::api::transactional::{fenced_since, run};
use crate::security::authorizer::Access;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(InitProducerIdRequest::decode)?;
    let expected = Producer { id: asked.producer_id, epoch: asked.producer_epoch };
    let permitted = authorize(&request.access(), &asked).and_then(|()| request.prepare_to_replicate());
    let result = match (permitted, &asked.transactional_id) {
        (Err(code), _) => Err(code),
        _ if (expected.id == -1) != (expected.epoch == -1) => Err(ErrorCode::INVALID_REQUEST),
        // As in Kafka, a producer without a transactional id always gets a new producer id with epoch 0, whatever id it had
        // before.
        (_, None) => request
            .broker
            .role
            .new_producer_id(request.broker.node.id)
            .await
            .map(|id| Producer { id, epoch: 0 }),
        (_, Some(id)) => {
            let expected = Some(expected).filter(|it| it.id != -1);
            run(
                &request.broker,
                id,
                TransactionCommand::Init { timeout_ms: asked.transaction_timeout_ms, expected },
            )
            .await
        }
    };
    let producer = result.unwrap_or(Producer { id: -1, epoch: -1 });
    let response = InitProducerIdResponse {
        error_code: fenced_since(4, request.version, result),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        ..InitProducerIdResponse::default()
    };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}

fn authorize(access: &Access, asked: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    match &asked.transactional_id {
        Some(id) => access.check(Operation::Write, Resource::TransactionalId(id)),
        None if access.allows_on_some_topic(Operation::Write) => Ok(()),
        None => access.check(Operation::IdempotentWrite, Resource::Cluster),
    }
}
