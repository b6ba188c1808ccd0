//! Tries each recommended fix, as it is printed, on the memory model, and drops those that change nothing or cause another
//! failure.
//!
//! - New JVM limits must fit in 90 % of the container, or the fix says that it needs a larger one.
//! - No fix lowers a limit that has been reached, or the direct memory limit below its usage.
//! - A broker setting that is already at or below the recommended value is omitted.
//! - A bound on native memory is fix 1 only if the JVM's limits leave room for it. The bound is at most half of what is in
//!   use.
//! - The cap on cached buffers is not offered for a transfer that exceeds the limit by itself, nor a smaller
//!   `fetch.max.bytes` for a single large batch.
//! - The agent precedes that cap, which helps only with transfers that it also makes expensive.

use super::model::{Model, Sizes};
use super::{Finding, Remedy, fixes, human, text};
use crate::agent;
use crate::evidence::{MemoryKind, jvm_size};
use crate::pattern::{groups, pattern};

pub(super) fn test_fixes(model: &Model<'_>, finding: &mut Finding) {
    finding.remedies.retain(|fix| !is_in_force(model, &fix.action.en) && !starves(model, &fix.action.en));
    prefer_agent(model, finding);
    finding.remedies.iter_mut().for_each(|fix| name_container(model, fix));
    if model.details.describes_change {
        finding.remedies.iter_mut().for_each(omit_present_value);
    }
}

/// Puts the agent before the cap on cached buffers. If the window is already on, neither is needed.
fn prefer_agent(model: &Model<'_>, finding: &mut Finding) {
    let cap = fixes::cap_thread_cache().action;
    let Some(place) = finding.remedies.iter().position(|fix| fix.action == cap) else { return };
    if let Some(window) = agent::window(model.facts) {
        finding.remedies.remove(place);
        let (cause, size) = (&finding.cause, human(window.value));
        finding.cause = text!(
            "{cause} The agent's window of {size} is now on, so each thread frees its large buffers at its next I/O.",
            "{cause}agent 的窗口（{size}）现已启用，每个线程会在下一次 I/O 时释放其大缓冲区。"; cause
        );
        finding.evidence.extend(window.proofs);
    } else if let Some(fix) = agent::fix(model.facts) {
        let frees_bytes = finding.remedies.get(place).and_then(|cap| cap.frees_bytes);
        finding.remedies.insert(place, fix.frees(frees_bytes));
    }
}

/// Removes the remark "(now …)", which quotes a setting's current value, from a fix. It is used if that value predates a
/// configuration change.
fn omit_present_value(fix: &mut Remedy) {
    for text in [&mut fix.action.en, &mut fix.action.zh] {
        *text = pattern!(r" \(now [^)]*\)|（现为[^）]*）").replace_all(text, "").into_owned();
    }
}

/// Whether the recommended fix `action` is already applied: every setting that it names is already at or below the
/// recommended value on the broker.
fn is_in_force(model: &Model<'_>, action: &str) -> bool {
    let settings = model.facts.settings().filter(|_| model.facts.has_broker());
    let mut changes = pattern!(r"\b([a-z]+(?:\.[a-z]+)+)=(\d+)").captures_iter(action).peekable();
    changes.peek().is_some()
        && changes.all(|change| {
            let now = settings.and_then(|found| found.value.text(&change[1])?.parse::<u64>().ok());
            now.zip(change[2].parse::<u64>().ok()).is_some_and(|(now, new)| (1..=new).contains(&now))
        })
}

/// Whether the fix `action` would lower a memory limit that has already been exhausted, or set the direct memory limit below
/// the current usage.
fn starves(model: &Model<'_>, action: &str) -> bool {
    let has_failed = |kind| model.facts.failures(kind).next().is_some();
    let lowers_heap = pattern!(r"^lower -Xmx|MaxRAMPercentage").is_match(action);
    let direct = groups(pattern!(r"MaxDirectMemorySize=(\w+)"), action).and_then(|[size]| jvm_size(size));
    let needed = match has_failed(MemoryKind::Direct) {
        true => model.sizes.direct,
        false => model.direct_used.as_ref().map(|used| used.value),
    };
    (lowers_heap && has_failed(MemoryKind::Heap)) || direct.is_some_and(|direct| Some(direct) < needed)
}

/// If a fix raises a JVM memory limit and 1.5 times that limit would not fit in the container, adds the advice to enlarge
/// the container.
fn name_container(model: &Model<'_>, fix: &mut Remedy) {
    let (sizes, action) = (model.sizes, &fix.action);
    let more = |bytes: Option<u64>| bytes.map(|bytes| bytes.saturating_add(bytes / 2));
    let raised = if action.en.contains("raise -Xmx") {
        Sizes { heap: more(sizes.heap), direct: None, ..sizes }
    } else if action.en.contains("raise -XX:MaxDirectMemorySize") {
        Sizes { direct: more(sizes.direct), ..sizes }
    } else {
        return;
    };
    if raised.fits() == Some(false) {
        fix.action = text!(
            "{action}; a higher limit also needs a larger container",
            "{action}；提高上限还需要更大的容器"; action
        );
    }
}
