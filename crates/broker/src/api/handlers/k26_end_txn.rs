//! EndTxn: commits or aborts a transaction.

use weir_coordinator::transaction::{Producer, TransactionCommand};
use weir_metadata::acl::{Operation, Resource};
use weir_protocol::messages::k26_end_txn::{EndTxnRequest, EndTxnResponse};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::Response;
use crate::api::transactional::{fenced_since, run};

/// From this version on, the response has the epoch of the next transaction (KIP-890).
const FIRST_WITH_EPOCH_BUMP: i16 = 5;

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(EndTxnRequest::decode)?;
    let command = TransactionCommand::End {
        producer: Producer { id: asked.producer_id, epoch: asked.producer_epoch },
        commit: asked.committed,
        bumps_epoch: request.version >= FIRST_WITH_EPOCH_BUMP,
    };
    let permitted =
        request.access().check(Operation::Write, Resource::TransactionalId(&asked.transactional_id));
    let result = match permitted.and_then(|()| request.prepare_to_replicate()) {
        Ok(()) => run(&request.broker, &asked.transactional_id, command).await,
        Err(code) => Err(code),
    };
    let producer = result.unwrap_or(Producer { id: -1, epoch: -1 });
    let response = EndTxnResponse {
        error_code: fenced_since(2, request.version, result),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        ..EndTxnResponse::default()
    };
    Ok(Some(request.respond(|w| response.encode(w, request.version)).await?))
}
