//! `weir plan --takeover`: whether weir can replace the Kafka node that these properties describe.

use std::fs::File;
use std::path::Path;
use std::process::ExitCode;

use rustix::fs::{Access, access};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use serde_json::{Value, json};
use weir_broker::takeover::{self, Finding, Report};
use weir_metadata::metadata_version;
use weir_metadata::properties::{NoteLevel, Release};

use super::print;
use crate::properties::PropertyArguments;

/// The exit code when something prevents weir from taking over the Kafka node. A JVM broker's memory estimate that exceeds
/// its limit gives the same code.
const BLOCKED: u8 = 3;

const FROM_ZOOKEEPER: &str = "this broker runs in ZooKeeper mode, and weir needs KRaft. Migrate the cluster with Apache Kafka \
    first (docs/reference/cluster-runbook.md, \"From ZooKeeper\"):
      1. Upgrade all brokers to Kafka 3.9, with inter.broker.protocol.version=3.9.
      2. Format KRaft controllers with the cluster's id. Start them with zookeeper.metadata.migration.enable=true and zookeeper.connect.
      3. Restart each broker with zookeeper.metadata.migration.enable=true and the controllers' quorum and listener properties.
      4. Once the metadata is migrated, restart each broker with process.roles=broker and node.id, and without ZooKeeper.
      5. Restart each controller without the migration and ZooKeeper properties. This cannot be undone. Then run this check again.";

/// Prints the report on whether weir can take over a Kafka node. The exit code gives the verdict.
pub(crate) fn run(
    properties: &PropertyArguments,
    tries_plugin: bool,
    while_running: bool,
    as_json: bool,
) -> Result<ExitCode, String> {
    // An unreadable properties file says nothing about the Kafka node, so the command fails instead of giving a takeover
    // verdict.
    if properties.file().is_some_and(|path| path.is_dir() || access(path, Access::READ_OK).is_err()) {
        properties.load()?;
    }
    let mut report = Report::default();
    let mut is_running = None;
    match properties.load() {
        Err(errors) => {
            report.blockers.extend(errors.lines().map(|line| Finding::new("properties", line)));
            let text = "the log directories: fix the properties, or try other values with --override";
            report.not_checked.push(Finding::new("directories", text));
        }
        Ok((loaded, environment)) => {
            report = takeover::check(&loaded.config);
            let dirs = loaded.config.log_dirs();
            let holders: Vec<_> =
                dirs.iter().filter_map(|dir| lock_on(Path::new(dir))).map(|it| it.pid).collect();
            is_running = Some(!holders.is_empty());
            if tries_plugin && is_running == Some(true) && !while_running {
                takeover::decline_plugin(&loaded.config, &mut report);
            } else if tries_plugin {
                takeover::try_plugin(&loaded.config, &mut report);
            }
            for finding in report.blockers.iter_mut().chain(&mut report.warnings) {
                finding.text = loaded.config.written().hide(&finding.text);
            }
            let (warnings, applied): (Vec<_>, Vec<_>) =
                environment.into_iter().partition(|note| note.level == NoteLevel::Warning);
            super::warn_of(&applied);
            let warnings = warnings.iter().chain(&loaded.notes).filter(|it| it.level == NoteLevel::Warning);
            report.warnings.extend(warnings.map(|note| Finding::new("properties", note.to_string())));
            super::plan_ports::check(&loaded.config, &holders, &mut report);
            super::plan_metrics::check(&loaded.config, properties.file(), &holders, &mut report);
        }
    }
    if !report.blockers.is_empty() && properties.is_in_zookeeper_mode() {
        report.blockers.push(Finding::new("zookeeper", FROM_ZOOKEEPER));
    }
    match as_json {
        true => print(&format!("{:#}\n", to_json(&report, is_running)))?,
        false => print(&crate::harmless(&to_text(&report, is_running)))?,
    }
    Ok(if report.blockers.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(BLOCKED) })
}

/// The lock that another process holds on the directory, if any. This function does not take the lock.
fn lock_on(dir: &Path) -> Option<Flock> {
    let holder = |file| fcntl_getlk(file, &Flock::from(FlockType::WriteLock)).ok().flatten();
    File::open(dir.join(".lock")).ok().and_then(holder)
}

fn release_name(release: Release) -> &'static str {
    if release == Release::Kafka3_9 { "3.9" } else { "4" }
}

/// Returns the node's mode (combined, broker or standalone) in two forms: one for JSON output and one for text output.
fn mode(node: &takeover::Node) -> (&'static str, &'static str) {
    match (node.is_combined, node.is_member) {
        (true, _) => ("combined", "a broker that runs Kafka's controller"),
        (false, true) => ("broker", "a broker with separate controllers"),
        (false, false) => ("standalone", "standalone"),
    }
}

fn to_json(report: &Report, is_running: Option<bool>) -> Value {
    let list = |findings: &[Finding]| -> Vec<Value> {
        findings.iter().map(|it| json!({ "id": it.id, "text": it.text })).collect()
    };
    json!({
        "can_take_over": report.blockers.is_empty(),
        "running": is_running,
        "node": report.node.as_ref().map(|node| json!({
            "node_id": node.node_id,
            "cluster_id": node.cluster_id,
            "mode": mode(node).0,
            "metadata_version": node.metadata_version,
            "follows_release": release_name(node.release),
            "topics": node.topics,
            "partitions": node.partitions,
            "segments": node.segments,
            "log_bytes": node.log_bytes,
            "producer_entries": node.producer_entries,
            "coordinator_bytes": node.coordinator_bytes,
        })),
        "budget": report.budget.as_ref().map(|budget| json!({
            "configured_bytes": budget.configured_bytes,
            "minimum_bytes": budget.minimum_bytes,
            "recommended_bytes": budget.recommended_bytes,
            "container_bytes": budget.container_bytes,
        })),
        "blockers": list(&report.blockers),
        "warnings": list(&report.warnings),
        "verified": list(&report.verified),
        "not_checked": list(&report.not_checked),
    })
}

fn to_text(report: &Report, is_running: Option<bool>) -> String {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let mut text = match (report.blockers.is_empty(), is_running) {
        (true, Some(true)) => "weir can take over this node. It is running: stop it first.\n",
        (true, _) => "weir can take over this node.\n",
        (false, _) => "weir cannot take over this node yet.\n",
    }
    .to_owned();
    if let Some(node) = &report.node {
        text += &format!(
            "\nNode      {} of cluster {}, {}; metadata.version {} ({})\n\
             Configs   the defaults and validation of Kafka {}\n\
             Data      {} topics, {} local partitions, {} segments, {} MiB\n",
            node.node_id,
            node.cluster_id,
            mode(node).1,
            node.metadata_version,
            metadata_version::name(node.metadata_version).unwrap_or("unknown"),
            release_name(node.release),
            node.topics,
            node.partitions,
            node.segments,
            mib(node.log_bytes),
        );
    }
    if let Some(budget) = &report.budget {
        text += &format!(
            "Budget    {} MiB configured, {} MiB minimum\n\
             Advice    memory.budget.bytes={}MiB, in a container of at least {} MiB, plus page cache (see `weir plan`)\n",
            mib(budget.configured_bytes),
            mib(budget.minimum_bytes),
            mib(budget.recommended_bytes),
            mib(budget.container_bytes),
        );
    }
    for (title, findings) in [
        ("Blockers", &report.blockers),
        ("Warnings", &report.warnings),
        ("Verified", &report.verified),
        ("Not checked", &report.not_checked),
    ] {
        if !findings.is_empty() {
            text += &format!("\n{title}:\n");
            text.extend(findings.iter().map(|finding| format!("  - {}\n", finding.text)));
        }
    }
    text
}
