//! The process holds much more memory than the JVM knows of: the C allocator's arenas, or native libraries.

use super::explanation::Explanation;
use super::known_owner;
use super::model::Model;
use super::{Finding, Remedy, Severity, exact, human, text};
use crate::evidence::Metric;
use crate::known_owners::Area;

/// The smallest reported gap between resident memory and what the JVM accounts for. A smaller one can result from measuring
/// at different moments.
const LEAST_BYTES: u64 = 256 << 20;

/// The owner of native memory outside the JVM's limits, if the evidence names one.
pub(super) fn native_owner(model: &Model<'_>) -> Option<Explanation> {
    known_owner::by_count(model, Area::Native, model.unexplained())
        .or_else(|| known_owner::by_trace(model, Area::Native).map(Explanation::unconfirmed))
}

fn fewer_arenas() -> Remedy {
    Remedy::new(
        text!(
            "start the JVM with MALLOC_ARENA_MAX=2, or with jemalloc",
            "以 MALLOC_ARENA_MAX=2 或 jemalloc 启动"
        ),
        true,
    )
}

/// Builds the explanation for native memory whose owner the evidence does not show, with advice on how to find that owner.
pub(super) fn unknown_owner(model: &Model<'_>) -> Explanation {
    let cause = text!(
        "The evidence does not show the owner of this native memory: malloc's arenas, a native library or thread stacks.",
        "现有证据看不出这些本地内存的占用者：malloc 的 arena、本地库或线程栈。"
    );
    let track = text!(
        "find the native memory: start the JVM with -XX:NativeMemoryTracking=summary, and run weir doctor capture when it \
         has grown",
        "查找本地内存：以 -XX:NativeMemoryTracking=summary 启动，待内存增长后运行 weir doctor capture"
    );
    let track = model.tracked.is_none().then(|| Remedy::new(track, true));
    Explanation::new(cause, track.into_iter().chain([fewer_arenas()]).collect())
}

pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    if model.tracked.is_some() { beyond_tracking(model) } else { beyond_limits(model) }
}

/// Reports resident memory above all of the JVM's limits, which is all that shows without Native Memory Tracking. An OOM
/// kill has its own finding.
fn beyond_limits(model: &Model<'_>) -> Option<Finding> {
    let gap = model.unexplained().filter(|gap| *gap >= LEAST_BYTES && model.kills.is_none())?;
    let Explanation { cause, remedies, evidence } =
        native_owner(model).unwrap_or_else(|| unknown_owner(model));
    let limits = model.facts.max_heap.iter().chain(&model.resident).flat_map(|figure| figure.proofs.clone());
    Some(Finding {
        id: "resident-gap",
        severity: Severity::Warning,
        title: text!(
            "The process uses {size} more than its heap and direct memory limits explain",
            "进程的占用比堆与直接内存上限所能解释的多 {size}",
            size = human(gap)
        ),
        cause,
        evidence: limits.chain(evidence).collect(),
        remedies,
    })
}

fn beyond_tracking(model: &Model<'_>) -> Option<Finding> {
    let facts = model.facts;
    let native = facts.native_memory()?;
    let total = native.value.total?;
    let by_kernel = model.resident.is_some();
    let resident = model.resident.clone().or_else(|| facts.metric(Metric::ResidentMemory, ""))?;
    // The resident memory that a metrics exporter reports includes pages of mapped index files, up to the whole size of the
    // JVM's `mapped` buffer pool.
    let mapped = if by_kernel { None } else { facts.metric(Metric::BufferPoolUsed, "mapped") };
    let mapped_bytes = mapped.as_ref().map_or(0, |mapped| mapped.value);
    let gap = resident.value.saturating_sub(total.committed).saturating_sub(mapped_bytes);
    if gap < LEAST_BYTES.max(total.committed / 4) {
        return None;
    }
    let mut evidence = resident.proofs.clone();
    evidence.extend(mapped.iter().flat_map(|mapped| mapped.proofs.clone()));
    let says = text!(
        "total committed = {bytes} bytes",
        "committed 合计 = {bytes} 字节",
        bytes = exact(total.committed)
    );
    evidence.push(facts.proof(native.file, total.line, says));
    let (gap_text, exact_gap) = (human(gap), exact(gap));
    let arenas = fewer_arenas();
    let known = native_owner(model).map(|known| known.remedies).unwrap_or_default();
    let mapped_files = text!(
        "mapped files also count as resident memory; their share is unknown without metrics for the mapped pool",
        "被映射的文件也计入驻留内存；没有 mapped 池的指标时无法得知其份额"
    );
    Some(Finding {
        id: "resident-gap",
        severity: Severity::Warning,
        title: text!(
            "The process uses {gap_text} ({exact_gap} bytes) that Native Memory Tracking does not see",
            "进程占用中有 {gap_text}（{exact_gap} 字节）不在 JVM 自己的账上"
        ),
        cause: text!(
            "Either malloc keeps freed memory in per-thread arenas, or a native library (a codec, RocksDB) \
             allocates it. Direct buffers are tracked, so they are not the cause.",
            "要么是 C 分配器按线程的 arena 保留了已释放的内存，要么是本地库（压缩编解码器、RocksDB）自行分配。直接缓冲区在 JVM 账上，因此不是原因。"
        ),
        evidence,
        remedies: known
            .into_iter()
            .chain([if by_kernel { arenas } else { arenas.caution(mapped_files) }])
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    const NATIVE: &str = "Native Memory Tracking:\nTotal: reserved=9999999KB, committed=1048576KB\n";

    #[test]
    fn memory_that_the_jvm_does_not_know_is_named() {
        let resident = |bytes: u64| format!("process_resident_memory_bytes {bytes}\n");
        let found = one("resident-gap", &[NATIVE, &resident(3 << 30)]).unwrap();
        assert!(found.title.en.contains("2.00 GiB (2,147,483,648 bytes)"), "{found:?}");
        assert!(one("resident-gap", &[NATIVE, &resident(1_200_000_000)]).is_none());
        assert!(one("resident-gap", &[NATIVE]).is_none());
        let mapped = "jvm_buffer_pool_used_bytes{pool=\"mapped\"} 2147483648\n";
        assert!(one("resident-gap", &[NATIVE, &resident(3 << 30), mapped]).is_none());
    }

    #[test]
    fn the_kernels_figure_has_no_files_in_it() {
        let status = |kib: u64| format!("Name:\tjava\nVmRSS:\t 9000000 kB\nRssAnon:\t {kib} kB\n");
        let found = one("resident-gap", &[NATIVE, &status(3 << 20)]).unwrap();
        assert!(found.title.en.contains("2.00 GiB (2,147,483,648 bytes)"), "{found:?}");
        assert!(found.remedies[0].caution.is_none(), "{found:?}");
        // The exporter's resident memory also includes the mapped index files.
        let metric = "process_resident_memory_bytes 9216000000\n";
        assert!(one("resident-gap", &[NATIVE, metric, &status(1_100_000)]).is_none());
    }
}
