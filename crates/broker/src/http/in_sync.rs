//! Decides whether a broker has caught up since its startup, so that a rolling restart may stop the next one.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use weir_jvm::Supervisor;
use weir_metadata::image::{NO_LEADER, Partition};

use crate::broker::Broker;
use crate::telemetry::advice::SET_BUDGET;
use crate::telemetry::shortage::{SHORTAGE, Shortage};

/// Remembers that the broker has caught up.
///
/// A broker that has caught up stays so until it is fenced. Otherwise a slow leader or a burst of writes could make all
/// brokers unready at once, although they serve their clients.
#[derive(Default)]
pub(super) struct CatchUp(AtomicBool);

impl CatchUp {
    /// Checks a broker that is not fenced. Its metadata then includes its registration, and so every ISR that it left while it
    /// was down. The error says what has not caught up.
    pub(super) fn check(&self, broker: &Broker) -> Result<(), Cow<'static, str>> {
        if !self.0.load(Ordering::Relaxed) {
            check_state(broker)?;
            if broker.role.is_member() {
                check_replication(broker)?;
            }
            self.0.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes the broker catch up again. The controller removes a fenced broker from the ISRs.
    pub(super) fn reset(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Checks that the stored state fits in memory. A standalone server shows that by loading it. A member coordinates nothing
/// until it gets its leaderships back, so for a member the measurement at startup counts too.
fn check_state(broker: &Broker) -> Result<(), Cow<'static, str>> {
    let (all, is_member) = (&broker.coordinators, broker.role.is_member());
    let counts = all.partitions_by_state();
    let lacks_memory =
        all.groups.lacks_memory() || all.transactions.lacks_memory() || all.share_states.lacks_memory();
    let shortage = SHORTAGE.lock().clone();
    match shortage.filter(|it| it.budget_bytes >= broker.layout().plan.limit) {
        Some(Shortage { text, .. }) if lacks_memory || is_member => Err(format!("memory: {text}\n").into()),
        _ if lacks_memory => Err(format!(
            "memory: the stored groups and transactions do not fit; raise memory.budget.bytes{SET_BUDGET}\n"
        )
        .into()),
        _ if !is_member && counts.iter().any(|it| it.loading > 0) => {
            Err("starting: the coordinators are loading their state\n".into())
        }
        _ => Ok(()),
    }
}

fn check_replication(broker: &Broker) -> Result<(), &'static str> {
    let image = broker.image();
    let mut partitions = image.topics().iter().flat_map(|topic| topic.partitions());
    if partitions.any(|partition| is_behind(partition, broker.node.id)) {
        return Err("replicating: some replicas of this broker are not in sync yet\n");
    }
    let controller = broker.lifecycle.controller_process.as_ref();
    if controller.is_some_and(|it| !has_caught_up(it, broker.role.broker_epoch())) {
        return Err("joining: this node's controller has not caught up with the quorum yet\n");
    }
    Ok(())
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
