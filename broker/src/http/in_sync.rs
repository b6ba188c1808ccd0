//! Decides whether a broker has caught up since its startup, so that a rolling restart may stop the next one.

use std::sync::atomic::{AtomicBool, Ordering};

use weir_jvm::Supervisor;
use weir_metadata::image::{NO_LEADER, Partition};

use crate::broker::Broker;

/// Remembers that the broker has caught up.
///
/// A broker that has caught up stays so until it is fenced. Otherwise a slow leader or a burst of writes could make all
/// brokers unready at once, although they serve their clients.
#[derive(Default)]
pub(super) struct CatchUp(AtomicBool);

impl CatchUp {
    /// Checks a broker that is not fenced. Its metadata then includes its registration, and so every ISR that it left while it
    /// was down. The error says what has not caught up.
    pub(super) fn check(&self, broker: &Broker) -> Result<(), &'static str> {
        if self.0.load(Ordering::Relaxed) || !broker.role.is_member() {
            return Ok(());
        }
        let image = broker.image();
        let mut partitions = image.topics().iter().flat_map(|topic| topic.partitions());
        if partitions.any(|partition| is_behind(partition, broker.node.id)) {
            return Err("replicating: some replicas of this broker are not in sync yet\n");
        }
        let controller = broker.lifecycle.controller_process.as_ref();
        if controller.is_some_and(|it| !has_caught_up(it, broker.role.broker_epoch())) {
            return Err("joining: this node's controller has not caught up with the quorum yet\n");
        }
        self.0.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Makes the broker catch up again. The controller removes a fenced broker from the ISRs.
    pub(super) fn reset(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Whether the broker has a replica of this partition that must still join the ISR.
///
/// A partition without a leader has nothing to copy from, and its leader may be the next broker to start. A replica that a
/// reassignment is adding replaces nothing until it is in sync, and may be throttled for days.
fn is_behind(partition: &Partition, node_id: i32) -> bool {
    partition.replicas.contains(&node_id)
        && !partition.isr.contains(&node_id)
        && !partition.adding_replicas.contains(&node_id)
        && partition.leader != NO_LEADER
}

/// Whether a combined node's controller takes part in the quorum, and has the metadata log up to the broker's registration.
/// The broker epoch is the offset of that record.
fn has_caught_up(controller: &Supervisor, broker_epoch: i64) -> bool {
    let metrics = controller.metrics();
    metrics.series().any(|it| matches!(it, ("raft_current_state", "leader" | "follower", _)))
        && metrics.get("raft_high_watermark").is_some_and(|offset| offset > broker_epoch as f64)
}
