//! Helpers that the handlers of transactional requests share.

use std::sync::Arc;

use weir_budget::{Holder, Lease};
use weir_coordinator::transaction::{Producer, TransactionCommand, TransactionReply};
use weir_net::Frame;
use weir_protocol::messages::ErrorCode;

use super::error::ConnectionError;
use crate::broker::Broker;
use crate::replica::append::PartitionResponse;
use crate::replica::{Partition, VerificationGuard};
use crate::runtime::lease_with_timeout;

/// From this version of Produce on, clients know TRANSACTION_ABORTABLE.
const FIRST_PRODUCE_WITH_ABORTABLE: i16 = 11;
/// From this version on, Produce adds its partitions to the transaction (KIP-890).
const FIRST_PRODUCE_WITH_EPOCH_BUMP: i16 = 12;
/// A transactional id longer than this many bytes needs a memory lease.
const SHORT_ID_BYTES: usize = 256;

/// The transactional id of a produce request that is being streamed.
pub(super) struct TransactionalId {
    pub(super) text: String,
    _lease: Option<Lease>,
}

impl TransactionalId {
    /// Reads a transactional id of `length` bytes. An id that no record could hold reads as empty, which every
    /// coordinator refuses.
    pub(super) async fn read(
        broker: &Broker,
        frame: &mut Frame<'_>,
        length: usize,
    ) -> Result<Box<Self>, ConnectionError> {
        let kept = if length > i16::MAX as usize { 0 } else { length };
        let mut lease = None;
        if kept > SHORT_ID_BYTES {
            let holder = Holder::new("transactional id", frame.receiver().state.id);
            lease = Some(lease_with_timeout(&broker.memory.budgets.streams, kept as u64, holder).await?);
        }
        let (mut bytes, mut filled) = (vec![0; kept], 0);
        while filled < kept {
            filled += frame.read("transactional id", &mut bytes[filled..]).await?;
        }
        frame.skip(length - kept).await?;
        Ok(Box::new(TransactionalId { text: String::from_utf8(bytes).unwrap_or_default(), _lease: lease }))
    }
}

/// Checks with the coordinator that a batch of Produce `version` belongs to an open transaction.
pub(super) async fn verify(
    broker: &Broker,
    id: &str,
    producer: Producer,
    partition: &Arc<Partition>,
    version: i16,
) -> Result<VerificationGuard, PartitionResponse> {
    let bumps_epoch = version >= FIRST_PRODUCE_WITH_EPOCH_BUMP;
    broker.coordinators.transactions.admit(id, producer, partition, bumps_epoch).await.map_err(|code| {
        match code {
            ErrorCode::TRANSACTION_ABORTABLE if version < FIRST_PRODUCE_WITH_ABORTABLE => {
                PartitionResponse::error(
                    ErrorCode::INVALID_TXN_STATE,
                    "Partition was not added to the transaction",
                )
            }
            ErrorCode::CONCURRENT_TRANSACTIONS if bumps_epoch => PartitionResponse::code(code),
            // Report these temporary coordinator errors as NOT_ENOUGH_REPLICAS, which every producer retries.
            ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => PartitionResponse::error(
                ErrorCode::NOT_ENOUGH_REPLICAS,
                format!("cannot verify that the partition is in the transaction: {code:?}"),
            ),
            code => PartitionResponse::code(code),
        }
    })
}

/// Runs a command on the transaction coordinator, and supplies a new producer id if the command needs one.
pub(super) async fn run(
    broker: &Broker,
    id: &str,
    command: TransactionCommand,
) -> Result<Producer, ErrorCode> {
    let mut unused_producer_id = None;
    loop {
        match broker.coordinators.transactions.run(id, command.clone(), unused_producer_id).await {
            TransactionReply::Done(producer) => return Ok(producer),
            TransactionReply::Refused(code) => return Err(code),
            TransactionReply::NeedsProducerId => {
                unused_producer_id = Some(broker.role.new_producer_id(broker.node.id).await?)
            }
        }
    }
}

/// Returns the error code of `result`. PRODUCER_FENCED becomes INVALID_PRODUCER_EPOCH in request versions before `first`,
/// whose clients do not know it.
pub(super) fn fenced_since<T>(first: i16, version: i16, result: Result<T, ErrorCode>) -> ErrorCode {
    match result {
        Ok(_) => ErrorCode::NONE,
        Err(ErrorCode::PRODUCER_FENCED) if version < first => ErrorCode::INVALID_PRODUCER_EPOCH,
        Err(code) => code,
    }
}
