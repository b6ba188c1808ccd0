//! An `OutOfMemoryError` whose message and stack do not say which memory ran out.

use super::{Facts, Finding, Fix, Severity, text};
use crate::evidence::Details;

pub(super) fn find(facts: &Facts<'_>, details: &Details) -> Option<Finding> {
    // If the evidence also has a failure of a known kind, a bare `OutOfMemoryError` is taken as a mention of that failure.
    let has_known = facts.evidence.broker_logs.iter().any(|log| !log.value.out_of_memory.is_empty());
    let errors: Vec<_> = details
        .unknown_errors
        .iter()
        .filter(|error| !(has_known && error.value.trim_end_matches(':').ends_with("Error")))
        .collect();
    let (message, line) = errors.first().map(|first| (&first.value, first.line))?;
    Some(Finding {
        id: "unknown-out-of-memory",
        severity: Severity::Critical,
        title: text!(
            "OutOfMemoryError of unknown kind: {message} (line {line})",
            "类型未知的 OutOfMemoryError：{message}（第 {line} 行）"
        ),
        cause: text!(
            "Neither the message nor the stack says which memory ran out.",
            "报错信息和堆栈都没有说明耗尽的是哪种内存。"
        ),
        evidence: errors
            .iter()
            .map(|error| facts.proof(error.file, error.line, error.value.as_str()))
            .collect(),
        remedies: vec![Fix::new(
            text!(
                "collect the whole error: grep -B2 -A40 OutOfMemoryError LOGFILE",
                "收集完整的报错：grep -B2 -A40 OutOfMemoryError LOGFILE"
            ),
            false,
        )],
    })
}
