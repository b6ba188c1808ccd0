//! Files cannot be mapped any more: the system's limit on maps per process, which index files use up.

use super::{Facts, Finding, Fix, Severity, Text, text};
use crate::evidence::{MemoryKind, Metric, OutOfMemory};

/// The kernel's default of `vm.max_map_count`.
const DEFAULT_MAPS: u64 = 65_530;

/// Whether a refused `mmap` points at the map limit: it was tiny, and the machine is not known to be out of memory.
pub(super) fn explains(facts: &Facts<'_>, failure: &OutOfMemory) -> bool {
    let is_mmap = |failure: &OutOfMemory| {
        failure.message.contains("to map") || failure.message.contains("commit_memory")
    };
    let most = match facts.kernel("", |kernel| kernel.machine_free) {
        Some(free) if free.value < 256 << 20 => 0,
        Some(free) => free.value / 1024,
        None => 64 << 10,
    };
    // Once `vm.max_map_count` is reached, large mappings fail too, so one small refused mapping explains all of them.
    let mut refused = facts.failures(MemoryKind::Native).filter(|(_, other)| is_mmap(other));
    is_mmap(failure) && refused.any(|(_, other)| other.requested.is_some_and(|bytes| bytes <= most))
}

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    let failures: Vec<_> = facts
        .failures(MemoryKind::Map)
        .chain(facts.failures(MemoryKind::Native).filter(|(_, failure)| explains(facts, failure)))
        .collect();
    let allowed = facts.kernel("vm.max_map_count", |kernel| kernel.max_maps);
    let limit = allowed.as_ref().map_or(DEFAULT_MAPS, |allowed| allowed.value);
    let mapped = facts
        .kernel(text!("memory mappings of the process", "进程的内存映射数"), |kernel| kernel.maps)
        .or_else(|| facts.metric(Metric::BufferPoolCount, "mapped"));
    let near = mapped.as_ref().filter(|mapped| mapped.value >= limit / 10 * 8);
    if failures.is_empty() && near.is_none() {
        return Vec::new();
    }
    let mut evidence = facts.cite(&failures);
    evidence.extend([&mapped, &allowed].into_iter().flatten().flat_map(|figure| figure.proofs.clone()));
    let maps = mapped.as_ref().map_or(String::new(), |mapped| format!(" ({})", mapped.value));
    let raised = mapped.as_ref().map_or(0, |mapped| mapped.value).max(limit).saturating_mul(2).max(262_144);
    let elsewhere = !failures.is_empty() && mapped.is_some() && near.is_none();
    let (severity, title) = if elsewhere {
        (
            Severity::Critical,
            text!(
                "Files could not be mapped, but the {count} mappings in the evidence are far below vm.max_map_count = {limit}",
                "文件映射失败，而证据中的 {count} 个映射离 vm.max_map_count = {limit} 还很远",
                count = mapped.as_ref().map_or(0, |mapped| mapped.value)
            ),
        )
    } else if let Some(bytes) = failures.iter().map(|(_, failure)| failure.requested).min().flatten() {
        (
            Severity::Critical,
            text!(
                "The kernel refused to map only {size}: vm.max_map_count is probably reached{maps}",
                "内核连 {size} 的映射也拒绝了：很可能已达到 vm.max_map_count{maps}",
                size = super::human(bytes)
            ),
        )
    } else if !failures.is_empty() && mapped.is_none() {
        (
            Severity::Critical,
            text!(
                "Files can no longer be mapped: vm.max_map_count is probably reached",
                "文件无法再被映射：很可能已达到 vm.max_map_count"
            ),
        )
    } else if !failures.is_empty() {
        (
            Severity::Critical,
            text!(
                "Files can no longer be mapped: vm.max_map_count is reached{maps}",
                "文件无法再被映射：已达到 vm.max_map_count{maps}"
            ),
        )
    } else if allowed.is_some() {
        (
            Severity::Warning,
            text!(
                "Index file mappings{maps} are approaching vm.max_map_count = {limit}",
                "索引文件的内存映射数{maps}接近 vm.max_map_count = {limit}"
            ),
        )
    } else {
        (
            // This is only a note, because the evidence lacks `vm.max_map_count`, which may have been raised.
            Severity::Note,
            text!(
                "Index file mappings{maps} are approaching the kernel's default limit of {limit} per process",
                "索引文件的内存映射数{maps}接近内核默认的每进程 {limit} 个上限"
            ),
        )
    };
    // If `vm.max_map_count` is unknown, it may have been raised already, so the recommended command must not lower it.
    let raise = match allowed {
        Some(_) => text!(
            "run sysctl -w vm.max_map_count={raised} on the host",
            "在宿主机执行 sysctl -w vm.max_map_count={raised}，立即生效"
        ),
        None => text!(
            "double vm.max_map_count on the host with sysctl -w, to at least {raised}",
            "在宿主机用 sysctl -w 把 vm.max_map_count 加倍，至少到 {raised}"
        ),
    };
    vec![Finding {
        id: "map-count",
        severity,
        title,
        cause: cause(elsewhere, near.is_some()),
        evidence,
        remedies: vec![
            Fix::new(raise, false),
            Fix::new(
                text!(
                    "use fewer, larger segments: raise segment.bytes or lower retention",
                    "减少段数：调大 segment.bytes 或缩短保留期"
                ),
                false,
            ),
        ],
    }]
}

/// `elsewhere` says that mapping failed far below the limit, and `is_near` that the counted mappings are close to it.
fn cause(elsewhere: bool, is_near: bool) -> Text {
    if elsewhere {
        text!(
            "Either the mappings were counted after a restart, or another limit was reached: the address space (ulimit -v) \
                 or memory for page tables.",
            "要么映射数是重启之后统计的，要么达到的是另一个限制：进程的地址空间（ulimit -v），或页表所需的内存。"
        )
    } else if !is_near {
        text!(
            "Unconfirmed, because the mappings were not counted. A broker maps two index files for each log segment, and more \
                 heap does not raise the limit. A 32-bit JVM, ulimit -v or a machine without free memory fails in the same way.",
            "未经证实：证据中没有映射数。Broker 为每个日志段映射两个索引文件，加大堆不能提高该上限。32 位 JVM、ulimit -v 或整机内存耗尽也会这样失败。"
        )
    } else {
        text!(
            "The broker maps two index files for each log segment. The limit counts mappings, not bytes, so more heap or \
                 direct memory does not help.",
            "每个日志段有两个索引文件会被映射。该上限按映射个数计，与字节无关：加大堆或直接内存都没有用。"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::one;

    #[test]
    fn a_failed_map_is_critical_and_many_maps_are_a_note() {
        let log =
            "java.io.IOException: Map failed\n\tat java.base/sun.nio.ch.FileChannelImpl.map(F.java:1)\n";
        assert_eq!(one("map-count", &[log]).unwrap().severity, Severity::Critical);
        let many = "jvm_buffer_pool_used_buffers{pool=\"mapped\"} 60000\n";
        assert_eq!(one("map-count", &[many]).unwrap().severity, Severity::Note);
        assert!(one("map-count", &[log, many]).unwrap().title.en.contains("is reached (60000)"));
        let few = one("map-count", &[log, "vm.max_map_count = 65530\n1200 /proc/7/maps\n"]).unwrap();
        assert!(few.title.en.contains("1200 mappings in the evidence are far below"), "{few:?}");
        assert!(one("map-count", &["jvm_buffer_pool_used_buffers{pool=\"mapped\"} 1200\n"]).is_none());
        let limit = |limit: u64| format!("vm.max_map_count = {limit}\n60000 /proc/7/maps\n");
        let found = one("map-count", &[&limit(65_530)]).unwrap();
        assert_eq!(found.severity, Severity::Warning);
        assert!(found.title.en.contains("(60000) are approaching vm.max_map_count = 65530"), "{found:?}");
        assert!(one("map-count", &[&limit(262_144)]).is_none());
        assert!(one("map-count", &[many, &limit(262_144)]).is_none());
    }
}
