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
/// The system property in which the agent states the present soft limit of Kafka's consumers.
const SOFT_LIMIT_PROPERTY: &str = "weir.memory.soft.bytes";
/// In an application, `auto` is two thirds of the heap that the application's own data leaves.
const MAX_AUTO_PERCENT: u64 = 67;

/// The window in bytes, if it is on. `-javaagent` does not prove that, because the agent may not recognize the JDK.
pub fn window(facts: &Facts<'_>) -> Option<Cited<u64>> {
    let (_, value, proof) = facts.system_properties(|name| name == WINDOW_PROPERTY).pop()?;
    let value = value.parse().ok().filter(|bytes| WINDOW_BYTES.contains(bytes))?;
    Some(Cited { value, proofs: vec![proof] })
}

/// The plan of the same broker with a window of `window_bytes`, or the unchanged plan without one.
pub fn windowed(mut plan: JvmPlan, window_bytes: Option<u64>) -> JvmPlan {
    let Some(window) = window_bytes else { return plan };
    let most = window.saturating_mul(WINDOWS_PER_THREAD);
    for term in plan.terms.iter_mut().filter(|term| term.each_bytes > most) {
        term.each_bytes = most;
        term.kept_each_bytes = term.kept_each_bytes.min(most);
        term.size_from = text!("two of the agent's windows", "agent 的两个窗口");
        term.least_request_bytes = None;
    }
    plan.terms.sort_by_key(|term| std::cmp::Reverse(term.peak_bytes()));
    plan
}

/// Says that the window does not bound the heap, and which option does.
pub fn heap_caution() -> Text {
    text!(
        "the window does not bound the heap; on a broker, the agent's option memory=auto delays the requests and remote reads \
         that the heap could not hold, without a restart",
        "窗口不限制堆内存；在 Broker 上，agent 的选项 memory=auto 会延迟堆无法容纳的请求和远程读取，无需重启"
    )
}

/// The value of one of the agent's options in the JVM's flags.
fn option<'e>(facts: &Facts<'e>, name: &str) -> Option<&'e str> {
    let arguments = facts.evidence.command_lines.iter().flat_map(|found| &found.value.arguments);
    let agents = arguments.filter_map(|(argument, _)| argument.strip_prefix("-javaagent:")?.split_once('='));
    let mut options =
        agents.filter(|(jar, _)| jar.contains("weir-")).flat_map(|(_, options)| options.split(','));
    options.find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
}

fn property(facts: &Facts<'_>, name: &str) -> Option<String> {
    facts.system_properties(|it| it == name).pop().map(|(_, value, _)| value)
}

/// Whether the option `memory` is on. An attach leaves no flag, but its limit appears among the system properties.
pub(crate) fn has_memory_option(facts: &Facts<'_>) -> bool {
    option(facts, "memory").is_some_and(|size| size != "off")
        || property(facts, SOFT_LIMIT_PROPERTY).is_some()
}

/// Whether the flags give `memory` a size. Only a size limits producers.
pub(crate) fn has_memory_size(facts: &Facts<'_>) -> bool {
    option(facts, "memory").is_some_and(|size| !matches!(size, "auto" | "off"))
}

/// Whether the flags let the agent hold consumers while the heap is nearly full.
pub(crate) fn holds_consumers(facts: &Facts<'_>) -> bool {
    has_memory_option(facts) && option(facts, "hold").is_some_and(|time| time != "off")
}

/// Whether the agent keeps the consumers' fetches within the heap that the application's own data leaves.
pub(crate) fn fetches_follow_heap(facts: &Facts<'_>) -> bool {
    (has_memory_option(facts) && !has_memory_size(facts)) || holds_consumers(facts)
}

/// Whether a broker's pools follow the heap that Kafka's own state leaves, so that they have no size to lower.
pub(crate) fn pools_follow_heap(facts: &Facts<'_>) -> bool {
    option(facts, "heap").or(option(facts, "memory")) == Some("auto")
}

/// The most that the evidence allows for `HEAP_OPTION` or `CONSUMER_LIMIT`. The option `memory` sets both.
pub(crate) fn limit(facts: &Facts<'_>, setting: &str) -> Option<u64> {
    let named = |name| option(facts, name).filter(|size| *size != "off").map(str::to_owned);
    let size = match setting {
        HEAP_OPTION => option(facts, "heap").map(str::to_owned).or(named("memory"))?,
        CONSUMER_LIMIT if option(facts, "memory") == Some("auto") => {
            return Some(facts.max_heap.as_ref()?.value / 100 * MAX_AUTO_PERCENT);
        }
        CONSUMER_LIMIT => property(facts, SOFT_LIMIT_PROPERTY).or(named("memory"))?,
        _ => return None,
    };
    jvm_size(size.trim_end_matches(['i', 'B']))
}
