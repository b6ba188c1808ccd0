//! Checks that a broker still keeps up after a change: its threads have time to spare, and neither remote reads nor replicas
//! fall behind.

use super::{Check, HEALTH_CHECKS};
use crate::catalog::Gauge;
use crate::evidence::Details;
use crate::language::{Text, text};
use crate::model::Facts;
use crate::model::threads::{Load, POOLS};

/// The least idle time of the network threads and the request handlers.
const IDLE_PERCENT: u64 = 30;

pub(super) fn checks(facts: &Facts<'_>, details: &Details) -> [Check; 3] {
    let [idle, remote, replication] = HEALTH_CHECKS;
    [threads(idle, facts), remote_reads(remote, facts), replicas(replication, facts, details)]
}

fn lacks(id: &'static str, criterion: Text, metric: &str) -> Check {
    Check::not_judged(id, criterion, text!("the metrics lack {metric}", "指标中没有 {metric}"))
}

fn threads(id: &'static str, facts: &Facts<'_>) -> Check {
    let criterion = text!(
        "the network threads and the request handlers are at least {IDLE_PERCENT} % idle",
        "网络线程和请求处理线程至少有 {IDLE_PERCENT} % 的时间空闲"
    );
    let loads = POOLS[..2].iter().filter_map(|(name, ..)| Some((*name, Load::of(facts, name)?)));
    let Some((name, load)) = loads.min_by_key(|(_, load)| load.idle_percent) else {
        return lacks(id, criterion, "NetworkProcessorAvgIdlePercent, RequestHandlerAvgIdlePercent");
    };
    let percent = load.idle_percent;
    let says = text!(
        "the busiest pool, that of {name}, was {percent} % idle",
        "最忙的线程池（{name}）有 {percent} % 的时间空闲"
    );
    Check::judged(id, criterion, percent >= IDLE_PERCENT, says)
        .number("idle_percent", percent)
        .cite(&load.proofs)
}

fn remote_reads(id: &'static str, facts: &Facts<'_>) -> Check {
    let criterion = text!("fewer remote reads wait than there are readers", "等待中的远程读取少于读取线程数");
    let name = POOLS[2].0;
    let Some((queued, proof)) = Load::queue(facts) else {
        return lacks(id, criterion, "RemoteLogReaderTaskQueueSize");
    };
    let threads = facts.setting(name);
    let says = text!(
        "up to {queued} reads waited, and {name} is {threads}",
        "至多有 {queued} 个读取在等待，{name} 为 {threads}"
    );
    Check::judged(id, criterion, queued < threads, says).number("queued_reads", queued).cite([&proof])
}

fn replicas(id: &'static str, facts: &Facts<'_>, details: &Details) -> Check {
    let criterion = text!("no partition is under-replicated", "没有副本不足的分区");
    let Some(found) = details.gauges.get(&Gauge::UnderReplicated) else {
        return lacks(id, criterion, "UnderReplicatedPartitions");
    };
    let count = found.value;
    let says = text!("up to {count} partitions were under-replicated", "至多有 {count} 个分区副本不足");
    let proof = facts.proof(found.file, found.line, format!("UnderReplicatedPartitions = {count}"));
    Check::judged(id, criterion, count == 0, says).number("partitions", count).cite([&proof])
}
