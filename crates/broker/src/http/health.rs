//! `/health`: 200 while the server can do its work, 503 when it cannot write metadata, lost a log directory, or is fenced.
//!
//! The document is the result of [`CHECKS`]. Each check adds its fields and returns a status, and the worst status is the
//! server's. A new condition needs no check of its own: it is reported to `telemetry::problems`, which one check reads.

use hyper::StatusCode;
use serde_json::{Value, json};

use super::document::Document;
use super::names::Names;
use crate::broker::Broker;

/// The number of read-only logs that `/health` lists by name. The rest are only counted.
const MAX_NAMED: usize = 20;
/// The problems whose reasons have only figures and settings, and so are shown to everyone.
const WITHOUT_NAMES: [&str; 4] =
    ["memory_limit", "memory_budget", "coordinator_failover", "remote_log_metadata"];

/// The server's health status. The variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Ok,
    /// The server is degraded: it refuses some work.
    Degraded,
    Failed,
}

impl Status {
    /// Returns this status if `condition` holds, and `Ok` otherwise.
    fn when(self, condition: bool) -> Status {
        if condition { self } else { Status::Ok }
    }

    fn name(self) -> &'static str {
        match self {
            Status::Ok => "ok",
            Status::Degraded => "degraded",
            Status::Failed => "failed",
        }
    }
}

/// A health check: it adds its fields to the `/health` response and returns the health status that they imply.
type Check = fn(&Broker, Names, &mut Value) -> Status;

const CHECKS: &[Check] = &[
    essential_parts,
    metadata_log,
    log_directories,
    cluster_membership,
    reported_problems,
    refusals,
    coordinators,
    read_only_logs,
    uncleanable_logs,
    remote_storage,
];

/// Writes the JSON body of the `/health` response and returns its HTTP status.
pub(super) fn render(
    broker: &Broker,
    names: Names,
    document: &mut Document,
) -> Result<StatusCode, std::fmt::Error> {
    let mut health = json!({
        "version": env!("CARGO_PKG_VERSION"),
        "cluster_id": broker.node.cluster_id,
        "node_id": broker.node.id,
        "uptime_seconds": broker.node.started.elapsed().as_secs(),
        "warnings": Vec::from_iter(broker.security.authorizer.unenforced_acls(&broker.image())),
    });
    let status = CHECKS.iter().map(|check| check(broker, names, &mut health)).fold(Status::Ok, Status::max);
    health["status"] = json!(status.name());
    serde_json::to_writer_pretty(document, &health).map_err(|_| std::fmt::Error)?;
    Ok(if status == Status::Failed { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK })
}

fn essential_parts(broker: &Broker, _: Names, health: &mut Value) -> Status {
    let failed_part = broker.lifecycle.failure.part();
    health["failed_part"] = json!(failed_part);
    Status::Failed.when(failed_part.is_some())
}

fn metadata_log(broker: &Broker, _: Names, health: &mut Value) -> Status {
    let reason = broker.metadata.log.read_only_reason();
    health["metadata_log"] = json!({ "writable": reason.is_none(), "reason": reason.as_deref() });
    Status::Failed.when(reason.is_some())
}

fn log_directories(broker: &Broker, names: Names, health: &mut Value) -> Status {
    let dirs = broker.replicas.logs.dirs();
    let described = dirs.iter().map(|dir| {
        json!({
            "path": dir.path().display().to_string(),
            "online": dir.is_online(),
            "reason": dir.offline_reason().as_deref().map(|it| names.reason(it)),
        })
    });
    health["log_dirs"] = described.collect();
    Status::Failed.when(dirs.iter().any(|dir| !dir.is_online()))
}

fn cluster_membership(broker: &Broker, names: Names, health: &mut Value) -> Status {
    let Some(member) = broker.role.member().map(|role| &role.cluster) else { return Status::Ok };
    let image = broker.image();
    let (is_fenced, lost_controller) = (member.is_fenced(&image), member.lost_controller());
    health["cluster"] = json!({
        "fenced": is_fenced,
        "shutting_down": member.is_shutting_down(),
        "broker_epoch": member.broker_epoch(),
        "active_controller": member.status().leader_id,
        "lost_controller": lost_controller.as_deref().map(|it| names.reason(it)),
        "metadata_offset": image.last_offset(),
    });
    if is_fenced { Status::Failed } else { Status::Degraded.when(lost_controller.is_some()) }
}

fn reported_problems(broker: &Broker, names: Names, health: &mut Value) -> Status {
    let problems = broker.telemetry.problems.current();
    let shown = problems.iter().map(|(kind, reason)| {
        (*kind, if WITHOUT_NAMES.contains(kind) { reason.as_str() } else { names.reason(reason) })
    });
    health["problems"] = shown.collect();
    Status::Degraded.when(!problems.is_empty())
}

/// Checks whether a limit has recently refused new state or now prevents new segments.
fn refusals(broker: &Broker, _: Names, health: &mut Value) -> Status {
    let properties = broker.telemetry.recent_refusals();
    let is_deferring_rolls = broker.replicas.logs.shared().segments.is_deferring_rolls();
    health["refused_by"] = json!(properties);
    health["deferring_rolls"] = json!(is_deferring_rolls);
    Status::Degraded.when(!properties.is_empty() || is_deferring_rolls)
}

fn coordinators(broker: &Broker, _: Names, health: &mut Value) -> Status {
    let groups = broker.coordinators.groups.partitions_by_state().failed;
    let transactions = broker.coordinators.transactions.partitions_by_state().failed;
    health["failed_group_partitions"] = json!(groups);
    health["failed_transaction_partitions"] = json!(transactions);
    Status::Degraded.when(groups + transactions > 0)
}

fn read_only_logs(broker: &Broker, names: Names, health: &mut Value) -> Status {
    let mut logs = broker.replicas.logs.logs().into_iter().filter(|log| log.is_read_only());
    let first = logs.by_ref().take(MAX_NAMED);
    let first: Vec<_> = first
        .map(|log| partition_entry(names, log.topic_partition(), log.read_only_reason().as_deref()))
        .collect();
    let count = first.len() + logs.count();
    health["read_only_logs"] = json!({ "count": count, "first": first });
    Status::Degraded.when(count > 0)
}

fn uncleanable_logs(broker: &Broker, names: Names, health: &mut Value) -> Status {
    let cleaner = broker.replicas.cleaner.status();
    let count: u64 = cleaner.uncleanable.iter().map(|dir| dir.partitions).sum();
    let first: Vec<_> =
        cleaner.reasons.iter().map(|(name, reason)| partition_entry(names, name, Some(reason))).collect();
    health["uncleanable_logs"] = json!({ "count": count, "first": first });
    Status::Degraded.when(count > 0)
}

fn remote_storage(broker: &Broker, names: Names, health: &mut Value) -> Status {
    let Some(manager) = &broker.replicas.remote else { return Status::Ok };
    let (count, named) = manager.problems();
    let first: Vec<_> =
        named.iter().map(|(name, reason)| partition_entry(names, name, Some(reason))).collect();
    health["remote_storage"] = json!({ "failing_partitions": count, "first": first });
    Status::Degraded.when(count > 0)
}

fn partition_entry(names: Names, partition: &impl ToString, reason: Option<&str>) -> Value {
    json!({ "partition": names.show(partition.to_string()), "reason": reason.map(|it| names.reason(it)) })
}
