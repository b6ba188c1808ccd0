//! The process holds much more memory than the JVM knows of: the C allocator's arenas, or native libraries.

use super::{Finding, Fix, Severity, exact, human, known_cause, text};
use crate::fixes::explanation::Explanation;
use crate::fixes::{CAPTURE, NATIVE};
use crate::model::Model;

use crate::catalog::Area;

/// The smallest reported gap between resident memory and what the JVM accounts for. A smaller one can result from measuring
/// at different moments.
const LEAST_BYTES: u64 = 256 << 20;

/// The objects that are numerous enough to explain the native remainder, or what an untouched heap may hide of it.
///
/// A committed heap that the JVM has never touched can hide native memory, so the objects are then compared with all memory
/// outside the used heap.
pub(super) fn counted_owner(model: &Model<'_>) -> Option<Explanation> {
    if model.unexplained().is_some() {
        return known_cause::by_count(model, Area::Native, model.unexplained());
    }
    let resident = model.resident_now?;
    let known = [model.heap_used.as_ref()?.value, model.sizes.non_heap(), model.buffers().unwrap_or(0)];
    let hidden =
        known.into_iter().try_fold(resident, u64::checked_sub).filter(|bytes| *bytes > resident / 3)?;
    let doubt = text!(
        "Up to {size} is native memory, if the JVM has not touched its free heap.",
        "若 JVM 尚未触及空闲的堆，则至多有 {size} 是本地内存。",
        size = human(hidden)
    );
    Some(Explanation::says(doubt).and(Some(known_cause::by_count(model, Area::Native, Some(hidden))?)))
}

/// The owner of native memory outside the JVM's limits, if the evidence names one.
pub(super) fn native_owner(model: &Model<'_>) -> Option<Explanation> {
    counted_owner(model)
        .or_else(|| {
            known_cause::by_count(model, Area::Native, model.unexplained()).map(Explanation::unconfirmed)
        })
        .or_else(|| known_cause::by_trace(model, Area::Native).map(Explanation::unconfirmed))
}

fn fewer_arenas() -> Fix {
    Fix::new(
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
    let track = model.tracked.is_none().then(|| Fix::new(track, true).about(CAPTURE));
    Explanation::new(cause, track.into_iter().chain([fewer_arenas()]).collect())
}

/// Reports a large native remainder. A container that is full has its own finding.
pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    let footprint = model.footprint.as_ref().filter(|_| model.kills.is_none() && !model.is_nearly_full())?;
    let is_owned = model.sizes.native > footprint.total / 3 && counted_owner(model).is_some();
    let is_large = model.sizes.native >= LEAST_BYTES.max(footprint.total / 5);
    if !is_large && !is_owned {
        return None;
    }
    let owner = native_owner(model).unwrap_or_else(|| unknown_owner(model));
    // A cache that a setting bounds is meant to use the container, and unmeasured direct buffers are bounded too.
    let has_limit = model.facts.kernel("", |kernel| kernel.group_limit).is_some();
    let is_cache = (has_limit || !is_large) && owner.remedies.iter().any(|fix| fix.change(NATIVE).is_some());
    let may_be_direct = !is_owned
        && model.buffers().is_none()
        && model.heap_committed.is_some()
        && Some(model.sizes.native) <= model.sizes.direct;
    let severity = if is_cache || may_be_direct { Severity::Note } else { Severity::Warning };
    let Explanation { cause, remedies, mut evidence } =
        Explanation::says(footprint.describe()).and(Some(owner));
    evidence.extend(model.resident.iter().chain(&model.tracked).flat_map(|figure| figure.proofs.clone()));
    let (size, bytes) = (human(footprint.native), exact(footprint.native));
    let title = text!(
        "The process uses {size} ({bytes} bytes) of native memory",
        "进程占用了 {size}（{bytes} 字节）本地内存"
    );
    Some(Finding { id: "resident-gap", severity, title, cause, evidence, remedies })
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
