//! Prints a survey of a cluster as tables or as JSON.

use serde_json::{Value, json};

use super::survey::{BrokerState, Survey};
use crate::commands::admin::{Report, commas, optional};

/// The most partitions that the table lists. The JSON output has all of them.
const MAX_LISTED: usize = 20;

impl BrokerState {
    fn state(&self) -> &'static str {
        match (&self.listed, self.responds) {
            (None, _) => "down",
            (Some(_), false) => "unreachable",
            (Some(_), true) => "active",
        }
    }

    fn software(&self) -> Option<&'static str> {
        self.responds.then_some(if self.memory.is_some() { "weir" } else { "kafka" })
    }
}

pub(super) fn show(survey: &Survey, report: &mut Report) {
    report.item(to_json(survey));
    let verdict = if survey.problems.is_empty() { "is healthy." } else { "is not healthy:" };
    report.line(&format!("Cluster {} {verdict}", survey.cluster_id.as_deref().unwrap_or("(unknown)")));
    survey.problems.iter().for_each(|problem| report.line(&format!("  - {problem}")));
    if survey.brokers.is_empty() {
        return;
    }
    report.line("");
    let brokers = survey.brokers.iter().map(|(id, broker)| broker_row(*id, broker)).collect();
    report.table("BROKER ADDRESS RACK STATE SOFTWARE LEADERS REPLICAS USED-MIB PEAK-MIB BUDGET-MIB", brokers);
    if let Some(quorum) = &survey.quorum {
        let voters = quorum.voters.iter().map(|it| {
            let role = if it.id == quorum.leader_id { "leader" } else { "follower" };
            vec![it.id.to_string(), role.to_owned(), optional(it.log_end_offset), optional(it.lag_ms)]
        });
        report.line("");
        report.table("CONTROLLER ROLE LOG-END-OFFSET LAG-MS", voters.collect());
    }
    report.line("");
    report.line(&format!(
        "{} of {} partitions are under-replicated.",
        survey.under_replicated.len(),
        survey.partitions
    ));
    let partitions = survey.under_replicated.iter().take(MAX_LISTED).map(|(topic, it)| {
        vec![
            topic.clone(),
            it.partition.to_string(),
            optional(it.leader),
            commas(&it.replicas),
            commas(&it.isr),
        ]
    });
    report.table("TOPIC PARTITION LEADER REPLICAS ISR", partitions.collect());
    if survey.under_replicated.len() > MAX_LISTED {
        report.line("--format json lists all of them.");
    }
}

fn broker_row(id: i32, broker: &BrokerState) -> Vec<String> {
    let mib = |bytes: Option<u64>| optional(bytes.map(|bytes| bytes.div_ceil(1 << 20)));
    vec![
        id.to_string(),
        optional(broker.listed.as_ref().map(|it| format!("{}:{}", it.host, it.port))),
        optional(broker.listed.as_ref().and_then(|it| it.rack.as_ref())),
        broker.state().to_owned(),
        optional(broker.software()),
        broker.leaders.to_string(),
        broker.replicas.to_string(),
        mib(broker.memory.and_then(|it| it.used_bytes)),
        mib(broker.memory.and_then(|it| it.peak_bytes)),
        mib(broker.memory.map(|it| it.budget_bytes)),
    ]
}

fn to_json(survey: &Survey) -> Value {
    let brokers = survey.brokers.iter().map(|(id, broker)| {
        json!({
            "id": id,
            "host": broker.listed.as_ref().map(|it| &it.host),
            "port": broker.listed.as_ref().map(|it| it.port),
            "rack": broker.listed.as_ref().map(|it| &it.rack),
            "state": broker.state(),
            "software": broker.software(),
            "leaders": broker.leaders,
            "replicas": broker.replicas,
            "memory": broker.memory.map(|it| json!({
                "used_bytes": it.used_bytes, "peak_bytes": it.peak_bytes, "budget_bytes": it.budget_bytes,
            })),
        })
    });
    let partitions = survey.under_replicated.iter().map(|(topic, it)| {
        json!({ "topic": topic, "partition": it.partition, "leader": it.leader, "replicas": it.replicas, "isr": it.isr })
    });
    json!({
        "cluster_id": survey.cluster_id,
        "healthy": survey.problems.is_empty(),
        "problems": survey.problems,
        "brokers": Vec::from_iter(brokers),
        "quorum": survey.quorum.as_ref().map(|quorum| json!({
            "leader_id": quorum.leader_id,
            "leader_epoch": quorum.leader_epoch,
            "high_watermark": quorum.high_watermark,
            "voters": Vec::from_iter(quorum.voters.iter().map(|it| json!({
                "id": it.id, "log_end_offset": it.log_end_offset, "lag_ms": it.lag_ms,
            }))),
        })),
        "partitions": survey.partitions,
        "under_replicated": Vec::from_iter(partitions),
    })
}
