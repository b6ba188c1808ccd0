//! What the doctor knows about `weir-agent.jar`: whether its I/O window is on, what it bounds, and how to recommend it.

use std::ops::RangeInclusive;

use crate::evidence::{MemoryKind, jvm_size};
use crate::findings::{Cited, Facts, Fix, Model};
use crate::jvm_plan::JvmPlan;
use crate::language::{Text, text};
use crate::pattern::{groups, pattern};

/// The system property in which a loaded agent states its window in bytes, or 0 after a detach.
pub const WINDOW_PROPERTY: &str = "weir.agent.window.bytes";
/// The sizes of a window that the agent accepts.
pub const WINDOW_BYTES: RangeInclusive<u64> = (64 << 10)..=(64 << 20);
/// The first line of a captured status. The rest has clients' strings, so the doctor does not take it as evidence.
pub const STATUS_HEADER: &str = "weir doctor capture: status of weir-agent.jar\n";
/// The agent keeps a thread's temporary buffers within so many windows.
pub(crate) const WINDOWS_PER_THREAD: u64 = 2;
/// The default window is this fraction of the direct memory limit, up to `DEFAULT_WINDOW_BYTES`.
const WINDOWS_PER_LIMIT: u64 = 128;
const DEFAULT_WINDOW_BYTES: u64 = 1 << 20;
/// The option that limits a broker's large requests and remote reads.
pub(crate) const HEAP_OPTION: &str = "-javaagent:weir-agent.jar=heap";
/// The system property that limits all consumers of a JVM, as a hard or a soft limit.
pub(crate) const CONSUMER_LIMIT: &str = "weir.memory";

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
        "the window does not bound the heap; on a broker, the agent's option heap=SIZE limits large requests and remote \
         reads without a restart (start with a quarter of -Xmx)",
        "窗口不限制堆内存；在 Broker 上，agent 的选项 heap=SIZE 可限制大请求和远程读取，无需重启（建议先设为 -Xmx 的四分之一）"
    )
}

/// The size that the evidence gives to `HEAP_OPTION` or `CONSUMER_LIMIT`.
pub(crate) fn limit(facts: &Facts<'_>, setting: &str) -> Option<u64> {
    let mut arguments = facts.evidence.command_lines.iter().flat_map(|found| &found.value.arguments);
    let option = pattern!(r"^-javaagent:.*weir-agent.*[=,]heap=(\w+)");
    let size = match setting {
        HEAP_OPTION => {
            arguments.find_map(|(argument, _)| groups(option, argument)).map(|[size]| size.to_owned())
        }
        CONSUMER_LIMIT => facts
            .system_properties(|name| name == setting || name == "weir.memory.soft.bytes")
            .pop()
            .map(|found| found.1),
        _ => None,
    };
    jvm_size(size?.trim_end_matches(['i', 'B']))
}

/// The fix for transfers that are too large to cache, unless the window is already on.
pub(crate) fn fix(model: &Model<'_>) -> Option<Fix> {
    let facts = model.facts;
    let mut frames = facts.failures(MemoryKind::Direct).flat_map(|(_, failure)| &failure.stack);
    if window(facts).is_some() || frames.any(|frame| frame.contains("sun.nio.ch.Weir")) {
        return None;
    }
    let share = facts.limit.as_ref().map_or(u64::MAX, |limit| limit.value.0 / WINDOWS_PER_LIMIT);
    let bytes = 1 << share.clamp(*WINDOW_BYTES.start(), DEFAULT_WINDOW_BYTES).ilog2();
    if model.has_lost_threads() {
        let action =
            text!("restart the JVM with -javaagent:weir-agent.jar", "以 -javaagent:weir-agent.jar 重启 JVM");
        let caution =
            text!("attaching the agent restarts no thread that has ended", "attach 不会重启已经结束的线程");
        return Some(Fix::new(action, true).sets(WINDOW_PROPERTY, bytes).caution(caution));
    }
    let heap = heap_caution();
    let action = text!("run java -jar weir-agent.jar attach PID", "运行 java -jar weir-agent.jar attach PID");
    let caution = text!(
        "the agent frees the cached buffers, and each thread then uses a small window; on JDK 8 to 21, the first attach \
         discards the JVM's compiled code, which multiplies its CPU time until it has warmed up again, so attach to one \
         broker at a time; add -javaagent:weir-agent.jar for the next startup; {heap}",
        "agent 会释放缓存的缓冲区，此后每个线程改用一个小窗口；在 JDK 8 至 21 上，首次 attach 会丢弃 JVM 已编译的代码，\
         重新预热前 CPU 时间会成倍增加，因此请逐台 Broker 执行；下次启动时请加上 -javaagent:weir-agent.jar；{heap}"; heap
    );
    Some(Fix::new(action, false).sets(WINDOW_PROPERTY, bytes).caution(caution))
}
