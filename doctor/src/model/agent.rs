//! The state of `weir-agent.jar` in the process: whether its I/O window is on, and which limits it has.

use std::ops::RangeInclusive;

use super::facts::{Cited, Facts};
use crate::catalog::{CONSUMER_LIMIT, HEAP_OPTION};
use crate::evidence::jvm_size;
use crate::jvm_plan::JvmPlan;
use crate::language::{Text, text};

/// The system property in which a loaded agent states its window in bytes, or 0 after a detach.
pub const WINDOW_PROPERTY: &str = "weir.agent.window.bytes";
/// The sizes of a window that the agent accepts.
pub const WINDOW_BYTES: RangeInclusive<u64> = (64 << 10)..=(64 << 20);
/// The agent keeps a thread's temporary buffers within so many windows.
pub(crate) const WINDOWS_PER_THREAD: u64 = 2;

/// The window in bytes, if it is on. `-javaagent` does not prove that, because the agent may not recognize the JDK.
pub fn window(facts: &Facts<'_>) -> Option<Cited<u64>> {
    let (_, value, proof) = facts.system_properties(|name| name == WINDOW_PROPERTY).pop()?;
    let value = value.parse().ok().filter(|bytes| WINDOW_BYTES.contains(bytes))?;
    Some(Cited { value, proofs: vec![proof] })
}

/// The plan of the same broker with a window of `window_bytes`, or the unchanged plan without one.
///
/// Its threads keep nothing, because the agent frees their caches before any allocation fails.
pub fn windowed(mut plan: JvmPlan, window_bytes: Option<u64>) -> JvmPlan {
    let Some(window) = window_bytes else { return plan };
    let most = window.saturating_mul(WINDOWS_PER_THREAD);
    for term in plan.terms.iter_mut().filter(|term| term.each_bytes > most) {
        term.each_bytes = most;
        term.size_from = text!("two of the agent's windows", "agent 的两个窗口");
        term.least_request_bytes = None;
    }
    plan.terms.iter_mut().for_each(|term| term.kept_each_bytes = 0);
    plan.terms.sort_by_key(|term| std::cmp::Reverse(term.peak_bytes()));
    plan
}

/// Says that the window does not bound the heap, and which option does.
pub fn heap_caution() -> Text {
    text!(
        "the window does not bound the heap; on a broker, the agent's option heap=SIZE limits large requests and remote \
         reads without a restart (start with a quarter of -Xmx)",
        "窗口不限制堆内存；在 Broker 上，agent 的选项 heap=SIZE 可限制大请求和远程读取，无需重启（建议先设为 -Xmx 的四分之一）"
    )
}

/// The value of one of the agent's options in the JVM's flags.
pub(crate) fn option<'e>(facts: &Facts<'e>, name: &str) -> Option<&'e str> {
    let arguments = facts.evidence.command_lines.iter().flat_map(|found| &found.value.arguments);
    let agents = arguments.filter_map(|(argument, _)| argument.strip_prefix("-javaagent:")?.split_once('='));
    let mut options =
        agents.filter(|(jar, _)| jar.contains("weir-")).flat_map(|(_, options)| options.split(','));
    options.find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
}

/// The size that the evidence gives to `HEAP_OPTION` or `CONSUMER_LIMIT`. The option `memory` sets both.
pub(crate) fn limit(facts: &Facts<'_>, setting: &str) -> Option<u64> {
    let own = match setting {
        HEAP_OPTION => option(facts, "heap").map(str::to_owned),
        CONSUMER_LIMIT => facts
            .system_properties(|name| name == setting || name == "weir.memory.soft.bytes")
            .pop()
            .map(|found| found.1),
        _ => return None,
    };
    match own.as_deref().or(option(facts, "memory"))? {
        "auto" => Some(facts.max_heap.as_ref()?.value / 4),
        size => jvm_size(size.trim_end_matches(['i', 'B'])),
    }
}
