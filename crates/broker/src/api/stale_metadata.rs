//! Delays NOT_COORDINATOR while a paused disk keeps this broker's metadata out of date.
//!
//! The broker may have become the coordinator without knowing it. The other brokers then keep sending clients
//! to it, and those reconnect after each refusal.

use std::sync::Arc;
use std::time::Duration;

use weir_budget::Holder;
use weir_net::SMALL_BYTES;
use weir_protocol::messages::ErrorCode;

use super::outcome::Handling;
use crate::broker::{Broker, Role};

/// Half of the shortest session that Kafka allows by default, because the refusal may be correct.
const MAX_DELAY: Duration = Duration::from_secs(3);
/// The memory of a small response and of the future that delays it.
const DELAY_BYTES: u64 = 3 * SMALL_BYTES as u64;

/// If the metadata log is being written, makes a NOT_COORDINATOR of `handling` wait for that write.
pub(super) fn delay_refusal(broker: &Arc<Broker>, connection: u64, handling: Handling) -> Handling {
    let (broker, role) = match &broker.role {
        Role::Member(role) if role.cluster.is_writing_metadata() => (Arc::clone(broker), Arc::clone(role)),
        _ => return handling,
    };
    Box::pin(async move {
        let Some(response) = handling.await? else { return Ok(None) };
        let waiting = &broker.memory.budgets.waiting;
        // A large response is not delayed, because it holds memory that other responses need.
        if response.first_error == Some(ErrorCode::NOT_COORDINATOR.0)
            && response.frame_bytes() <= SMALL_BYTES as u64
            && waiting.stays_within(DELAY_BYTES, waiting.limit() / 2)
            && let Ok(_lease) = waiting.try_lease(DELAY_BYTES, Holder::new("reply", connection))
        {
            let written = role.cluster.wait_for(|_| !role.cluster.is_writing_metadata());
            let _ = Box::pin(tokio::time::timeout(MAX_DELAY, written)).await;
        }
        Ok(Some(response))
    })
}
