//! InitProducerId: an id for an idempotent producer.
//!
//! Transactions are not served yet. A transactional producer is told UNSUPPORTED_VERSION: of the codes that clients
//! take as final it is the one that says what is true, while COORDINATOR_NOT_AVAILABLE would be tried again for ever
//! and an authorization error would send its user to look for ACLs.

use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k22_init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Reply;
use crate::security::authorizer::Access;

/// Answers with a new id of epoch 0, whatever id the producer had before, as Kafka does.
pub(crate) async fn handle(mut request: Request) -> Result<Option<Reply>, ConnectionError> {
    let asked = request.decode(InitProducerIdRequest::decode)?;
    let permitted = authorize(&request.access(), &asked);
    let result = match permitted.and_then(|()| check(&asked)) {
        Ok(()) => {
            let broker = &request.broker;
            broker.producer_ids.next(&broker.controller, broker.node_id, broker.broker_epoch).await
        }
        Err(code) => Err(code),
    };
    let response = match result {
        Ok(producer_id) => {
            InitProducerIdResponse { producer_id, producer_epoch: 0, ..InitProducerIdResponse::default() }
        }
        Err(error_code) => InitProducerIdResponse {
            error_code,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdResponse::default()
        },
    };
    Ok(Some(request.reply(|w| response.encode(w, request.version)).await?))
}

fn authorize(access: &Access, asked: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    match &asked.transactional_id {
        Some(id) => access.check(Operation::Write, Resource::TransactionalId(id)),
        None if access.allows_on_some_topic(Operation::Write) => Ok(()),
        None => access.check(Operation::IdempotentWrite, Resource::Cluster),
    }
}

fn check(asked: &InitProducerIdRequest) -> Result<(), ErrorCode> {
    if (asked.producer_id == -1) != (asked.producer_epoch == -1) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    match asked.transactional_id.as_deref() {
        None => Ok(()),
        Some("") => Err(ErrorCode::INVALID_REQUEST),
        Some(_) => Err(ErrorCode::UNSUPPORTED_VERSION),
    }
}
