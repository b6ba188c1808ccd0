//! Writes the group coordinator's notices to the server's log.

use weir_coordinator::{Notice, Unavailable};
use weir_metadata::properties::keys;

use super::OFFSETS_TOPIC;
use crate::telemetry::Telemetry;

/// Writes a notice of a shard to the server's log. What clients can cause at will is logged a bounded number of times.
pub(super) fn note(telemetry: &Telemetry, notice: &Notice, partition: i32) {
    match notice {
        Notice::LimitReached { limit, .. } => {
            let Some(property) = property_of(limit) else { return };
            telemetry.state_refused(property, notice);
        }
        Notice::AppendFailed { .. } => {
            if let Some(suppressed) = telemetry.storage_log.allow() {
                tracing::warn!(partition, suppressed, "{OFFSETS_TOPIC}: {notice}");
            }
        }
        _ => {
            if let Some(suppressed) = telemetry.group_log.allow() {
                tracing::info!(partition, suppressed, "{notice}");
            }
        }
    }
}

/// The broker property to raise when a limit of the group coordinator is reached.
fn property_of(limit: &Unavailable) -> Option<&'static str> {
    match limit {
        Unavailable::Groups { .. } => Some(keys::MAX_GROUPS.name),
        Unavailable::Members { .. } => Some(keys::MAX_GROUP_MEMBERS.name),
        Unavailable::Offsets { .. } => Some(keys::MAX_GROUP_OFFSETS.name),
        Unavailable::PendingMembers { .. } | Unavailable::StateBytes { .. } => Some("memory.budget.bytes"),
        Unavailable::GroupIsBeingDeleted | Unavailable::LogNotWritable => None,
    }
}
