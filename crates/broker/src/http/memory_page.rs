//! `/memory`: the holders of the memory budget, as JSON.
//!
//! Shape (all sizes in bytes, all times in seconds):
//! - `limit`: `memory.budget.bytes`; `uptime`
//! - `container`: `planned` (the budget, the socket buffers and the child JVMs), `limit` and `limit_of` (the cgroup or the machine;
//!   both null if the system reports none)
//! - `process`: `anonymous` (what the limit bounds), `anonymous_peak` (of samples taken four times a second), `file`, `threads`
//! - `allocator`: `allocated`, `allocated_peak`, `accounted` (under a lease or idle in the pool), `unaccounted_peak` (most
//!   that no lease covered at any instant: what the fixed terms of the plan must cover)
//! - `chunk_pool`: `idle`
//! - `plan`: `sum` and `terms` of `name`, `bytes`, `reason`, `property`
//! - `budgets`: parents first; `name`, `limit`, `used`, `peak` (of a parent: no less than this), `waiters`, `waited` (requests
//!   that ever waited), `dry` (time during which somebody waited), `oldest` of `what`, `connection`, `peer` (null if gone or
//!   not one, and unless `http.show.names` allows it), `bytes`, `age`
//! - `pool`: `bytes`, `used`, `peak`, `state_used`, `state_limit`, `fragmented`, and `uses` of `name`, `reserve`, `limit`, `used`, `borrowed`,
//!   `peak`. Unlike `budgets`, it includes long-lived state and caches
//! - `socket_buffers`: `limit`, `granted`
//! - `connections`: `open`, `limit`, `accepted`, `refused`, `stalled`, `idled`
//! - `traffic`: `requests`, `bytes_in`, `bytes_out`, `messages_in` since startup
//! - `limits_reached`: property to number of times
//!
//! `budgets` and `Server::budgets` must list only requests and groups, because existing programs wait for them to reach
//! 0.

use serde_json::{Map, Value, json};
use weir_budget::{
    BudgetReport, accounted_bytes, allocated_bytes, peak_allocated_bytes, peak_unaccounted_bytes,
};

use super::document::Document;
use super::names::Names;
use super::process::process_memory;
use crate::broker::Broker;
use crate::runtime::machine;

/// The number of oldest memory leases that `/memory` lists for each budget.
const OLDEST: usize = 5;

/// Writes the JSON document that describes the broker's memory use.
pub(super) fn render(broker: &Broker, names: Names, document: &mut Document) -> std::fmt::Result {
    let process = process_memory().unwrap_or_default();
    let metrics = &broker.telemetry.metrics;
    let peak = metrics.note_anonymous(process.anonymous);
    let stalled = broker.network.registry.closed_stalled_count();
    let idled = broker.network.registry.closed_idle_count();
    let budgets: Vec<Value> = broker
        .memory
        .budgets
        .root
        .report(OLDEST)
        .iter()
        .map(|report| budget(broker, names, report))
        .collect();
    let terms: Vec<Value> = broker
        .layout()
        .plan
        .terms
        .iter()
        .map(|term| json!({ "name": term.name, "bytes": term.bytes, "reason": term.reason, "property": term.property }))
        .collect();
    let limits: Map<String, Value> =
        broker.limits_reached().map(|(name, count)| (name.to_string(), count.into())).collect();
    let (container_limit, limit_of) = machine::memory_limit().map(|limit| (limit.bytes, limit.of)).unzip();
    let memory = json!({
        "container": {
            "planned": broker.layout().container_bytes(),
            "page_cache": broker.layout().page_cache_bytes(),
            "limit": container_limit,
            "limit_of": limit_of,
        },
        "limit": broker.layout().plan.limit,
        "uptime": broker.node.started.elapsed().as_secs_f64(),
        "process": {
            "anonymous": process.anonymous,
            "anonymous_peak": peak,
            "file": process.file,
            "threads": process.threads,
        },
        "allocator": {
            "allocated": allocated_bytes(),
            "allocated_peak": peak_allocated_bytes(),
            "accounted": accounted_bytes(),
            "unaccounted_peak": peak_unaccounted_bytes(),
        },
        "chunk_pool": { "idle": broker.idle_chunk_bytes() },
        "plan": { "sum": broker.layout().plan.sum(), "terms": terms },
        "pool": pool(broker),
        "socket_buffers": { "limit": broker.network.socket_buffers.limit(), "granted": broker.network.socket_buffers.granted() },
        "budgets": budgets,
        "connections": {
            "open": broker.network.registry.count(),
            "limit": broker.network.registry.limit(),
            "accepted": metrics.connections_accepted.get(),
            "refused": metrics.connections_refused.get(),
            "stalled": stalled,
            "idled": idled,
        },
        "traffic": {
            "requests": metrics.requests.get(),
            "bytes_in": metrics.traffic.sum(|it| it.bytes_in.get()),
            "bytes_out": metrics.traffic.sum(|it| it.bytes_out.get()),
            "messages_in": metrics.traffic.sum(|it| it.messages_in.get()),
        },
        "limits_reached": limits,
    });
    serde_json::to_writer_pretty(document, &memory).map_err(|_| std::fmt::Error)
}

fn pool(broker: &Broker) -> Value {
    let reports = broker.memory.budgets.uses.iter().flat_map(|budget| budget.report(0));
    let layout = broker.layout();
    let uses = layout.uses().zip(reports).map(|(plan, report)| {
        json!({
            "name": plan.name,
            "reserve": plan.reserve_bytes,
            "limit": report.limit,
            "used": report.used,
            "borrowed": report.used.saturating_sub(plan.reserve_bytes),
            "peak": report.peak,
        })
    });
    let pool = broker.memory.budgets.pool.report();
    json!({
        "bytes": pool.bytes,
        "used": pool.used,
        "peak": pool.peak,
        "state_used": pool.state_used,
        "fragmented": pool.fragmented,
        "state_limit": pool.state_limit,
        "uses": uses.collect::<Vec<_>>(),
    })
}

fn budget(broker: &Broker, names: Names, report: &BudgetReport) -> Value {
    let oldest: Vec<Value> = report
        .oldest
        .iter()
        .map(|held| {
            let connection = held.holder.id;
            let peer = broker
                .network
                .registry
                .peer(connection)
                .filter(|_| names.are_shown)
                .map(|peer| peer.to_string());
            json!({
                "what": held.holder.what,
                "connection": connection,
                "peer": peer,
                "bytes": held.bytes,
                "age": held.age.as_secs_f64(),
            })
        })
        .collect();
    json!({
        "name": report.name,
        "limit": report.limit,
        "used": report.used,
        "peak": report.peak,
        "waiters": report.waiters,
        "waited": report.waited,
        "dry": report.dry.as_secs_f64(),
        "oldest": oldest,
    })
}
