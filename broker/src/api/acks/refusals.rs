//! Keeps a retriable refusal from turning into a sequence error for the batches that are pipelined behind it.
//!
//! If a broker refuses one batch and then becomes the leader, the producer's next batch has a gap in its sequence. librdkafka
//! responds to OUT_OF_ORDER_SEQUENCE_NUMBER with a new epoch, and so duplicates what its other partitions have stored but
//! not acknowledged (librdkafka issue 4953). Such a batch is refused with NOT_LEADER_OR_FOLLOWER instead.

use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use crate::replica::append::PartitionResponse;

/// The requests that an idempotent producer may have in flight on a connection.
const IN_FLIGHT: usize = 5;

/// The partitions that a connection's latest produce requests could not append to, newest request first.
///
/// Partitions share 64 bits. A collision only postpones a sequence error while the other partition is refused.
#[derive(Default)]
pub(in crate::api) struct Refusals([u64; IN_FLIGHT]);

impl Refusals {
    /// Forgets the oldest request.
    pub(in crate::api) fn begin_request(&mut self) {
        self.0.copy_within(..IN_FLIGHT - 1, 1);
        self.0[0] = 0;
    }

    /// Remembers a refusal, or replaces the sequence error that follows one.
    pub(in crate::api) fn review(&mut self, topic: Uuid, index: i32, response: &mut PartitionResponse) {
        let bit = 1 << (topic.0[15].wrapping_add(index as u8) % 64);
        match response.error_code {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::NOT_ENOUGH_REPLICAS
            | ErrorCode::KAFKA_STORAGE_ERROR => self.0[0] |= bit,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER if self.0.iter().any(|refused| refused & bit != 0) => {
                let reason = "an earlier batch for this partition was refused; retry both";
                *response = PartitionResponse::error(ErrorCode::NOT_LEADER_OR_FOLLOWER, reason);
            }
            _ => {}
        }
    }
}
