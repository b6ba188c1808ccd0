//! Checks the direct buffers that JVM threads cache. A heap dump must have none above the configured cap. On JDK 24 and
//! later their size is checked too, because no JVM buffer pool counts them.

use super::Check;
use super::pool::Limit;
use crate::account::{Class, Holds};
use crate::format::exact;
use crate::heap::Held;
use crate::language::text;
use crate::model::{Dump, Facts, agent};

/// The first JDK version whose temporary direct buffers are not counted in any buffer pool.
pub(super) const UNCOUNTED_FROM_JDK: u32 = 24;
/// The most that the direct buffer pool and the temporary buffers outside it may use together, in percent of the direct
/// memory limit.
const LEVEL: u64 = 90;

/// The most recent heap dump in the evidence.
fn latest<'f>(facts: &'f Facts<'_>) -> Option<&'f Dump<'f>> {
    facts.dumps.iter().max_by_key(|dump| dump.heap.condition.time_ms)
}

pub(super) fn largest(facts: &Facts<'_>) -> Check {
    let id = "thread-buffer-size";
    let windows = agent::window(facts).map(|window| window.value * agent::WINDOWS_PER_THREAD);
    let criterion = match windows {
        Some(_) => text!(
            "no thread caches a buffer larger than two of the agent's windows",
            "没有线程保留大于 agent 两个窗口的缓冲区"
        ),
        None => text!(
            "no thread caches a buffer larger than jdk.nio.maxCachedBufferSize",
            "没有线程保留大于 jdk.nio.maxCachedBufferSize 的缓冲区"
        ),
    };
    let Some(dump) = latest(facts) else {
        return Check::not_judged(id, criterion, text!("no heap dump", "没有堆转储"));
    };
    let Some(cap) = windows.or_else(|| facts.max_cached_buffer()) else {
        let lacks = text!(
            "jdk.nio.maxCachedBufferSize is not in effect, so there is no cap to check",
            "jdk.nio.maxCachedBufferSize 未生效，没有可供对照的上限"
        );
        return Check::not_judged(id, criterion, lacks);
    };
    let kept = dump.heap.allocations.iter().filter_map(|allocation| match allocation.held {
        Held::Cached(thread) => Some((allocation.capacity, thread)),
        _ => None,
    });
    let (most, thread) = kept.max_by_key(|(capacity, _)| *capacity).unwrap_or((0, None));
    let thread = thread.and_then(|index| dump.heap.threads.get(index));
    let name = thread.map_or("?", |thread| thread.name.as_ref().unwrap_or(&thread.class));
    let proven = dump
        .account
        .conclusions
        .iter()
        .any(|conclusion| conclusion.id == "threads" && conclusion.holds == Holds::Yes);
    let count = dump.account.sum(Class::Cached).count;
    let (most_text, cap_text, count_text) = (exact(most), exact(cap), exact(count));
    if most <= cap && !proven {
        let lacks = text!(
            "the dump is incomplete: the largest buffer found has {most_text} bytes, and the cap is {cap_text}",
            "堆转储不完整：其中最大的缓冲区为 {most_text} 字节，上限为 {cap_text}"
        );
        return Check::not_judged(id, criterion, lacks);
    }
    let says = text!(
        "the largest of {count_text} cached buffers has {most_text} bytes ({name}), and the cap is {cap_text}",
        "{count_text} 个被保留的缓冲区中最大的为 {most_text} 字节（{name}），上限为 {cap_text}"
    );
    let place = dump.proof(text!("{name}: {most_text} bytes", "{name}：{most_text} 字节"));
    Check::judged(id, criterion, most <= cap, says)
        .number("largest_bytes", most)
        .number("cap_bytes", cap)
        .number("buffers", count)
        .cite([&place])
}

pub(super) fn uncounted(facts: &Facts<'_>, limit: Option<&Limit>) -> Check {
    let id = "uncounted-buffers";
    let criterion = text!(
        "the direct pool plus the temporary buffers outside it (JDK {UNCOUNTED_FROM_JDK} and later) stay under {LEVEL} % of the \
         limit",
        "直接内存池与不入池的临时缓冲区（JDK {UNCOUNTED_FROM_JDK} 及以后）合计低于上限的 {LEVEL} %"
    );
    let dump = latest(facts);
    let in_dump = dump.map(|dump| dump.account.uncounted_temporary.bytes);
    if let Some(java) = facts.java.as_ref().filter(|java| java.value < UNCOUNTED_FROM_JDK) {
        let jdk = java.value;
        let says =
            text!("JDK {jdk} counts all temporary buffers in the pool", "JDK {jdk} 把它们全部计入池中");
        return Check::judged(id, criterion, true, says).number("uncounted_bytes", 0).cite(&java.proofs);
    }
    let native = facts.native_memory().and_then(|found| {
        let other = found.value.categories.get("Other")?;
        Some((
            other.committed,
            facts.proof(found.file, other.line, format!("Other: committed={} bytes", exact(other.committed))),
        ))
    });
    let (together, uncounted, proofs) = match (in_dump, native, facts.java.as_ref()) {
        (Some(bytes), _, java) if java.is_some() || bytes > 0 => {
            let pool = dump.and_then(|dump| dump.account.direct.counted).map_or(0, |pool| pool.used_bytes);
            let place = dump.map(|dump| {
                dump.proof(text!(
                    "temporary buffers outside the pool: {bytes} bytes",
                    "不入池的临时缓冲区：{bytes} 字节",
                    bytes = exact(bytes)
                ))
            });
            (pool.saturating_add(bytes), bytes, Vec::from_iter(place))
        }
        // Native Memory Tracking reports the direct pool, the uncounted buffers and other native memory as one figure.
        (_, Some((committed, place)), Some(_)) => {
            let pool = facts.pool_used.as_ref().map_or(0, |pool| pool.value);
            (committed, committed.saturating_sub(pool), vec![place])
        }
        (_, _, Some(java)) => {
            let jdk = java.value;
            let lacks = text!(
                "JDK {jdk} has no metric for these buffers: provide a heap dump or VM.native_memory",
                "JDK {jdk} 的任何指标都不含它们：请提供堆转储或 VM.native_memory"
            );
            return Check::not_judged(id, criterion, lacks).cite(&java.proofs);
        }
        _ => {
            let lacks = text!("the JDK version is unknown", "JDK 版本未知");
            return Check::not_judged(id, criterion, lacks);
        }
    };
    let Some((limit, limit_proofs)) = limit else {
        return Check::not_judged(id, criterion, text!("the limit is unknown", "上限未知")).cite(&proofs);
    };
    let holds = u128::from(together) * 100 < u128::from(*limit) * u128::from(LEVEL);
    let (together_text, uncounted_text, limit_text) = (exact(together), exact(uncounted), exact(*limit));
    let says = text!(
        "{together_text} bytes in total, {uncounted_text} of them outside the pool; the limit is {limit_text}",
        "合计 {together_text} 字节，其中 {uncounted_text} 不入池，上限为 {limit_text}"
    );
    Check::judged(id, criterion, holds, says)
        .number("together_bytes", together)
        .number("uncounted_bytes", uncounted)
        .number("limit_bytes", *limit)
        .cite(&proofs)
        .cite(limit_proofs)
}
