//! What the handlers of transactional requests share.

use weir_coordinator::transaction::{Producer, TransactionCommand, TransactionReply};
use weir_protocol::messages::ErrorCode;

use crate::broker::Broker;

/// A producer id that was never used.
pub(super) async fn new_producer_id(broker: &Broker) -> Result<i64, ErrorCode> {
    broker.producer_ids.next(&broker.controller, broker.node_id, broker.broker_epoch).await
}

/// Runs a command that may need a new producer id.
pub(super) async fn run(broker: &Broker, id: &str, command: TransactionCommand) -> Result<Producer, ErrorCode> {
    let mut unused_producer_id = None;
    loop {
        match broker.transactions.run(id, command.clone(), unused_producer_id).await {
            TransactionReply::Done(producer) => return Ok(producer),
            TransactionReply::Refused(code) => return Err(code),
            TransactionReply::NeedsProducerId => unused_producer_id = Some(new_producer_id(broker).await?),
        }
    }
}

/// The result's error code. Clients know PRODUCER_FENCED only from version `first` on.
pub(super) fn fenced_since<T>(first: i16, version: i16, result: Result<T, ErrorCode>) -> ErrorCode {
    match result {
        Ok(_) => ErrorCode::NONE,
        Err(ErrorCode::PRODUCER_FENCED) if version < first => ErrorCode::INVALID_PRODUCER_EPOCH,
        Err(code) => code,
    }
}
