//! Checks for failures: those of direct memory in the logs, and all others by the findings.

use super::next::with_step;
use super::{Check, NO_CRITICAL_FINDING};
use crate::evidence::MemoryKind;
use crate::findings::{Finding, Severity};
use crate::format::exact;
use crate::language::{Text, text};
use crate::model::Facts;

/// The findings that have a check of their own, to which the user's options apply.
const CHECKED: [&str; 4] =
    ["direct-memory-exhausted", "failure-loop", "direct-pool-level", "explicit-gc-disabled"];

/// Fails on the first critical finding, unless all failures that it cites were logged up to `since_ms`.
pub(super) fn critical(facts: &Facts<'_>, findings: &[Finding], since_ms: Option<i64>) -> Option<Check> {
    let is_past = |finding: &Finding| {
        let logs = facts.evidence.broker_logs.iter();
        let failures = logs.flat_map(|log| log.value.out_of_memory.iter().map(|failure| (log.file, failure)));
        let cited = failures
            .filter(|(file, failure)| finding.evidence.contains(&facts.failure_proof(*file, failure)));
        let latest_ms = cited.map(|(_, failure)| failure.repeats.latest_ms.unwrap_or(i64::MAX)).max();
        latest_ms.is_some() && latest_ms <= since_ms
    };
    let finding = findings
        .iter()
        .find(|it| it.severity == Severity::Critical && !CHECKED.contains(&it.id) && !is_past(it))?;
    let criterion = text!("the report has no critical finding", "报告中没有严重问题");
    let report = text!("run weir doctor on this evidence", "对这些证据运行 weir doctor");
    let says = with_step(&finding.title, finding.remedies.first().map_or(&report, |fix| &fix.action));
    Some(Check::judged(NO_CRITICAL_FINDING, criterion, false, says).cite(&finding.evidence))
}

fn entries_of(count: u64) -> Text {
    text!("{count} entries", "{count} 条日志", count = exact(count))
}

pub(super) fn failures(facts: &Facts<'_>, since_ms: Option<i64>) -> Check {
    let id = "no-reservation-failures";
    let criterion = match since_ms {
        None => text!(
            "no direct memory allocation fails (\"Cannot reserve … bytes of direct buffer memory\")",
            "没有直接内存申请失败（“Cannot reserve … bytes of direct buffer memory”）"
        ),
        Some(_) => text!(
            "no direct memory allocation fails after the given time (\"Cannot reserve … bytes of direct buffer memory\")",
            "给定时间之后没有直接内存申请失败（“Cannot reserve … bytes of direct buffer memory”）"
        ),
    };
    let logs = &facts.evidence.broker_logs;
    if logs.is_empty() {
        let lacks = text!("no broker log", "没有 Broker 日志");
        return Check::not_judged(id, criterion, lacks);
    }
    let (mut new, mut old, mut timeless, mut at_least) = (0u64, 0u64, 0u64, false);
    let mut proofs = Vec::new();
    for (file, failure) in facts.failures(MemoryKind::Direct) {
        let repeats = &failure.repeats;
        match (since_ms, repeats.latest_ms) {
            (None, _) => new += repeats.count,
            // If a group of repeated failures spans the cutoff time, only its latest failure is known to be new.
            (Some(since), Some(latest)) if latest > since => {
                let all = repeats.first_ms.is_some_and(|first| first > since);
                new += if all { repeats.count } else { 1 };
                at_least |= !all;
            }
            (Some(_), Some(_)) => {
                old += repeats.count;
                continue;
            }
            (Some(_), None) => {
                timeless += repeats.count;
                continue;
            }
        }
        proofs.push(facts.failure_proof(file, failure));
    }
    let entries: u64 = logs.iter().map(|log| log.value.entries).sum();
    // Count at least one log entry per failure, because an error may be pasted without its log line.
    let entries = entries.max(new);
    let (new_text, old_text, entries_text) = (exact(new), exact(old), exact(entries));
    if new > 0 {
        let failures = if new == 1 { "failure" } else { "failures" };
        let entry = if entries == 1 { "entry" } else { "entries" };
        let says = if at_least {
            text!(
                "{new_text} or more failures in {entries_text} entries",
                "{entries_text} 条日志中至少有 {new_text} 次失败"
            )
        } else {
            text!(
                "{new_text} {failures} in {entries_text} {entry}",
                "{entries_text} 条日志中有 {new_text} 次失败"
            )
        };
        return Check::judged(id, criterion, false, says).number("failures", new).cite(&proofs);
    }
    if timeless > 0 {
        let count = exact(timeless);
        let lacks = text!("{count} failures have no timestamp", "{count} 次失败没有时间");
        return Check::not_judged(id, criterion, lacks).number("failures_without_time", timeless);
    }
    let last = logs.iter().filter_map(|log| log.value.last_ms).max();
    if let Some(since) = since_ms
        && last.is_none_or(|last| last <= since)
    {
        let lacks = text!("the logs have no entry after the given time", "日志中没有给定时间之后的条目");
        return Check::not_judged(id, criterion, lacks);
    }
    if entries == 0 {
        let lacks = text!("the logs have no entries", "日志中没有条目");
        return Check::not_judged(id, criterion, lacks);
    }
    let says = match since_ms {
        None => text!("none in {entries_text} entries", "{entries_text} 条日志中没有"),
        Some(_) => text!(
            "none after the given time in {entries_text} entries, {old_text} before",
            "{entries_text} 条日志中，给定时间之后没有，之前有 {old_text} 次"
        ),
    };
    let places: Vec<_> =
        logs.iter().map(|log| facts.proof(log.file, 0, entries_of(log.value.entries))).collect();
    Check::judged(id, criterion, true, says).number("failures", 0).number("entries", entries).cite(&places)
}
