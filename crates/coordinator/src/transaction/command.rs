//! The interface between the broker and a transaction shard: commands and their effects.

use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use super::Partitions;
use crate::command::{Append, Token};

/// Kafka's properties of the transaction coordinator, in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`.
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`.
    pub timeout_check_interval_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`.
    pub expiration_check_interval_ms: i64,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        TransactionConfig {
            max_timeout_ms: 900_000,
            id_expiration_ms: 604_800_000,
            timeout_check_interval_ms: 10_000,
            expiration_check_interval_ms: 3_600_000,
        }
    }
}

/// A producer id with its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
}

/// A request that can change a transactional id. Input is untrusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionCommand {
    /// An InitProducerId request.
    Init {
        /// The producer's `transaction.timeout.ms`.
        timeout_ms: i32,
        /// The producer's previous id and epoch, if it wants to continue with them (KIP-360).
        expected: Option<Producer>,
    },
    /// AddPartitionsToTxn, AddOffsetsToTxn, or the implicit add of KIP-890.
    Add {
        /// The producer that sent the request.
        producer: Producer,
        /// The partitions to add, all of which exist.
        partitions: Partitions,
        /// The client uses transaction version 2.
        bumps_epoch: bool,
    },
    /// EndTxn.
    End {
        /// The producer that sent the EndTxn request.
        producer: Producer,
        /// True to commit, false to abort.
        commit: bool,
        /// Whether the client uses transaction version 2 (KIP-890), in which ending a transaction bumps the producer epoch.
        bumps_epoch: bool,
    },
}

/// The response to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionReply {
    /// The producer id and epoch with which the client continues.
    Done(Producer),
    /// The command was refused and changed nothing.
    Refused(ErrorCode),
    /// The command needs a new producer id and changed nothing. The broker must repeat it with an unused producer id.
    NeedsProducerId,
}

/// The results of one call to a transaction shard.
#[derive(Debug, Default)]
#[must_use = "replies must be sent and appends written"]
pub struct TransactionEffects {
    /// The responses that the broker must send now, each with the token of its request.
    pub replies: Vec<(Token, TransactionReply)>,
    /// The batches that the broker must append to `__transaction_state`, in this order.
    pub appends: Vec<Append>,
    /// The events that the broker should write to its server log.
    pub notices: Vec<TransactionNotice>,
    /// Whether transaction markers are due that no request handler is going to write.
    pub has_markers: bool,
}

/// An event in the transaction coordinator that the broker should write to its server log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionNotice {
    /// A transaction is aborted because it exceeded its timeout.
    TimedOut {
        /// The transactional id.
        transactional_id: Arc<str>,
        /// The producer's `transaction.timeout.ms`.
        timeout_ms: i32,
    },
    /// A transaction is being repaired because `__transaction_state` and the data partitions disagree about it, as can
    /// happen after a power failure.
    Repaired {
        /// The transactional id.
        transactional_id: Arc<str>,
        /// The number of partitions that get a marker.
        partitions: usize,
    },
    /// A request was refused for lack of memory.
    MemoryExhausted {
        /// Bytes available to transaction state.
        limit_bytes: usize,
    },
}

impl std::fmt::Display for TransactionNotice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = |id: &str| format!("{:?}", &id[..id.floor_char_boundary(256)]);
        match self {
            Self::TimedOut { transactional_id, timeout_ms } => write!(
                f,
                "aborting the transaction of {}: it exceeded transaction.timeout.ms = {timeout_ms}",
                shown(transactional_id)
            ),
            Self::Repaired { transactional_id, partitions } => write!(
                f,
                "the state of transactional id {} disagrees with its partitions; ending {partitions} open transactions",
                shown(transactional_id)
            ),
            Self::MemoryExhausted { limit_bytes } => write!(
                f,
                "transaction state has reached {limit_bytes} bytes, and no idle transactional id can be \
                 evicted; raise memory.budget.bytes, which needs no restart"
            ),
        }
    }
}
