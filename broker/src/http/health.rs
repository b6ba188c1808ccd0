//! `/health`: 200 while the server can do its work, 503 when it cannot write metadata, lost a log directory, or is fenced.

use hyper::StatusCode;
use serde_json::{Value, json};

use super::document::Document;
use crate::broker::Broker;

/// The number of read-only logs that are named. The rest are only counted.
const MAX_NAMED: usize = 20;

/// Writes the JSON document: `status` is `"ok"`, `"degraded"` (some work is refused) or `"failed"`.
pub(super) fn render(broker: &Broker, document: &mut Document) -> Result<StatusCode, std::fmt::Error> {
    let metadata = broker.metadata_log.read_only_reason();
    let directories: Vec<Value> = broker
        .logs
        .dirs()
        .iter()
        .map(|dir| {
            json!({
                "path": dir.path().display().to_string(),
                "online": dir.is_online(),
                "reason": dir.offline_reason(),
            })
        })
        .collect();
    let mut named = Vec::new();
    let mut count = 0_u64;
    for log in broker.logs.logs().into_iter().filter(|log| log.is_read_only()) {
        count += 1;
        if named.len() < MAX_NAMED {
            named.push(json!({
                "partition": log.topic_partition().to_string(),
                "reason": log.read_only_reason().as_deref(),
            }));
        }
    }
    let part = broker.failure.part();
    let is_fenced = broker.role.is_fenced(&broker.image());
    let member = broker.role.member().map(|role| &role.cluster);
    let lost_controller = member.and_then(|member| member.lost_controller());
    let failed = is_fenced
        || part.is_some()
        || metadata.is_some()
        || broker.logs.dirs().iter().any(|dir| !dir.is_online());
    let refusals = broker.telemetry.recent_refusals();
    let defers_rolls = broker.logs.shared().segments.is_deferring_rolls();
    let [_, _, unloaded] = broker.groups.partitions_by_state();
    let remote = broker.remote.as_ref().map(|manager| manager.problems());
    let failing = remote.as_ref().map_or(0, |(count, _)| *count as u64);
    let [_, _, failed_transaction_partitions] = broker.transactions.partitions_by_state();
    let cleaner = broker.cleaner.status();
    let uncleanable: u64 = cleaner.uncleanable.iter().map(|(count, _)| count).sum();
    let reasons = cleaner.reasons.iter();
    let reasons: Vec<Value> =
        reasons.map(|(name, reason)| json!({ "partition": name.to_string(), "reason": reason })).collect();
    let problems = broker.telemetry.problems.current();
    let stuck = count + unloaded + uncleanable + failing + failed_transaction_partitions;
    let status = match (failed, stuck + problems.len() as u64) {
        (true, _) => "failed",
        (false, 0) if refusals.is_empty() && !defers_rolls && lost_controller.is_none() => "ok",
        (false, _) => "degraded",
    };
    let mut health = json!({
        "status": status,
        "version": env!("CARGO_PKG_VERSION"),
        "cluster_id": broker.cluster_id,
        "node_id": broker.node_id,
        "failed_part": part,
        "uptime_seconds": broker.started.elapsed().as_secs(),
        "metadata_log": { "writable": metadata.is_none(), "reason": metadata.as_deref() },
        "warnings": Vec::from_iter(broker.authorizer.unenforced_acls(&broker.image())),
        "problems": problems,
        "refused_by": refusals,
        "deferring_rolls": defers_rolls,
        "failed_group_partitions": unloaded,
        "failed_transaction_partitions": failed_transaction_partitions,
        "log_dirs": directories,
        "uncleanable_logs": { "count": uncleanable, "first": reasons },
        "read_only_logs": { "count": count, "first": named },
    });
    if let Some(member) = member {
        health["cluster"] = json!({
            "fenced": is_fenced,
            "shutting_down": member.is_shutting_down(),
            "broker_epoch": member.broker_epoch(),
            "active_controller": member.status().leader_id,
            "lost_controller": lost_controller,
            "metadata_offset": broker.image().last_offset(),
        });
    }
    if let Some((count, named)) = remote {
        let first: Vec<_> =
            named.iter().map(|(name, reason)| json!({ "partition": name, "reason": reason })).collect();
        health["remote_storage"] = json!({ "failing_partitions": count, "first": first });
    }
    serde_json::to_writer_pretty(document, &health).map_err(|_| std::fmt::Error)?;
    Ok(if failed { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK })
}
