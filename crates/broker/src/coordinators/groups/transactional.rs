//! The group coordinator as a participant in transactions: pending offsets and their markers.

use weir_coordinator::transaction::{Marker, Producer};
use weir_coordinator::{GroupError, OffsetCommit, Reply};
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use super::{Groups, Slot};
use crate::coordinators::errors::group_code;
use crate::coordinators::runtime::{BatchKind, response};
use crate::replica::VerificationGuard;

impl Groups {
    /// Commits a group's offsets as part of a producer's transaction. `guard` is the verification guard under which that
    /// transaction was verified.
    pub(crate) async fn commit_in_transaction(
        &self,
        slot: &Slot,
        producer: Producer,
        guard: VerificationGuard,
        commit: (OffsetCommit, &[Uuid]),
    ) -> Result<Reply, ErrorCode> {
        let submitted =
            self.request(slot, BatchKind::Transactional(producer, guard), |shard, now_ms, token| {
                shard.commit_in_transaction(now_ms, token, producer.id, commit)
            });
        response(submitted).await
    }

    /// Writes a marker to a partition of the offsets topic, and applies or drops the producer's pending offsets.
    pub(crate) async fn end_transaction(
        &self,
        index: i32,
        marker: Marker,
        coordinator_epoch: i32,
    ) -> Result<(), ErrorCode> {
        let slot = self.slot(index).map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let submitted =
            self.request(&slot, BatchKind::Marker { marker, coordinator_epoch }, |shard, _, token| {
                shard.end_transaction(token, marker.producer.id, marker.commit)
            });
        match response(submitted).await {
            Ok(Reply::OffsetDelete(Ok(_))) => Ok(()),
            Ok(Reply::OffsetDelete(Err(error))) if !GroupError::is_retriable(&error) => {
                Err(group_code(&error))
            }
            // The log of the offsets topic refused the transaction marker.
            Err(code)
                if !matches!(code, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) =>
            {
                Err(code)
            }
            // Kafka's transaction coordinators resend a marker after NOT_LEADER_OR_FOLLOWER.
            _ => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        }
    }
}
