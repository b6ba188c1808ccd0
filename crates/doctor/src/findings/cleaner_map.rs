//! The broker fails at its start because the log cleaner's map does not fit into a small heap.

use super::{Facts, Finding, Fix, Model, Proof, Severity, exact, text};
use crate::catalog::CLEANER;
use crate::evidence::{MemoryKind, OutOfMemory};
use crate::fixes::sizing::text_of;
use crate::fixes::{HEAP, To};

const SIZE: &str = "log.cleaner.dedupe.buffer.size";

/// Whether the heap failure occurred while the log cleaner allocated its offset map, and that map is large enough to be the
/// cause.
pub(super) fn explains(facts: &Facts<'_>, failure: &OutOfMemory) -> bool {
    failure.kind == MemoryKind::Heap
        && failure
            .stack
            .iter()
            .any(|frame| frame.ends_with("SkimpyOffsetMap.<init>") || frame.ends_with("SkimpyOffsetMap."))
        && (exceeds_array(failure)
            || facts.max_heap.as_ref().is_none_or(|heap| facts.setting(SIZE) >= heap.value / 4))
}

/// Whether a dump of the failure explains it instead, with the free heap and the buffer's real size.
pub(super) fn yields_to_dump(model: &Model<'_>) -> bool {
    model.heap.is_some_and(|heap| heap.is_of_failure && heap.is_complete && heap.holders.is_ok())
        && !model.facts.failures(MemoryKind::Heap).any(|(_, failure)| exceeds_array(failure))
}

/// Whether the JVM refused an array of about 2 GiB, which no heap allows.
fn exceeds_array(failure: &OutOfMemory) -> bool {
    failure.message.contains("Requested array size exceeds VM limit")
}

fn above_array_limit(facts: &Facts<'_>, evidence: Vec<Proof>) -> Finding {
    let size = facts.max_heap.as_ref().map_or(256 << 20, |heap| (heap.value >> 22).clamp(16, 1024) << 20);
    let action =
        text!("set log.cleaner.dedupe.buffer.size={size}", "设置 log.cleaner.dedupe.buffer.size={size}");
    Finding {
        id: "cleaner-map",
        severity: Severity::Critical,
        title: text!(
            "The log cleaner's dedupe buffer is 2 GiB or more for each thread, which exceeds the largest Java array",
            "日志清理器每个线程的去重缓冲区达到 2 GiB，超过了 Java 数组的上限"
        ),
        cause: text!(
            "Each cleaner thread allocates its part of log.cleaner.dedupe.buffer.size as one array, so a larger heap does not \
             help.",
            "每个清理线程把自己那份 log.cleaner.dedupe.buffer.size 分配为一个数组，加大堆无济于事。"
        ),
        evidence,
        remedies: vec![Fix::new(action, true).sets(SIZE, size).caution(text!(
            "a larger buffer needs enough log.cleaner.threads to stay below 2 GiB for each",
            "若需更大的缓冲区，须增加 log.cleaner.threads，使每个线程低于 2 GiB"
        ))],
    }
}

pub(super) fn find(model: &Model<'_>) -> Vec<Finding> {
    let facts = model.facts;
    let failures: Vec<_> =
        facts.failures(MemoryKind::Heap).filter(|(_, failure)| explains(facts, failure)).collect();
    if failures.is_empty() || yields_to_dump(model) {
        return Vec::new();
    }
    let settings = facts.settings();
    let size = facts.setting(SIZE);
    let size_text = exact(size);
    let mut evidence = facts.cite(&failures);
    evidence.extend(settings.map(|settings| facts.setting_proof(settings, SIZE)));
    evidence.extend(facts.max_heap.iter().flat_map(|heap| heap.proofs.clone()));
    if failures.iter().any(|(_, failure)| exceeds_array(failure)) {
        return vec![above_array_limit(facts, evidence)];
    }
    // Kafka requires at least 1 MiB of dedupe buffer for each log cleaner thread.
    let small = (facts.setting("log.cleaner.threads") << 20).max(16 << 20);
    let title = if !facts.assumes(SIZE) {
        text!(
            "The log cleaner's dedupe buffer of {size_text} bytes does not fit in the heap",
            "日志清理器 {size_text} 字节的映射放不进堆"
        )
    } else {
        text!(
            "The log cleaner's dedupe buffer does not fit in the heap; its size is not in the evidence (default: \
             {size_text} bytes)",
            "日志清理器的映射放不进堆；证据中没有它的大小（默认 {size_text} 字节）"
        )
    };
    vec![Finding {
        id: "cleaner-map",
        severity: Severity::Critical,
        title,
        cause: text_of(CLEANER),
        evidence,
        remedies: vec![
            Fix::new(
                text!(
                    "set log.cleaner.dedupe.buffer.size={small}, or raise -Xmx",
                    "设置 log.cleaner.dedupe.buffer.size={small}，或提高 -Xmx"
                ),
                true,
            )
            .sets(SIZE, small)
            .moves(HEAP, To::Higher)
            .caution(text!("a smaller buffer cleans fewer keys per pass", "映射越小，每轮能清理的键越少")),
        ],
    }]
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    #[test]
    fn the_cleaners_map_is_recognised_by_its_stack() {
        let log = "java.lang.OutOfMemoryError: Java heap space\n\tat java.base/java.nio.ByteBuffer.allocate(ByteBuffer.java:363)\n\
                   \tat org.apache.kafka.storage.internals.log.SkimpyOffsetMap.<init>(SkimpyOffsetMap.java:1)\n";
        let found = one("cleaner-map", &[log, "-XX:MaxHeapSize=134217728\n"]).unwrap();
        assert_eq!((found.remedies[0].frees_bytes, found.evidence.len()), (None, 2));
        let found = one("cleaner-map", &[log, "log.dirs=/data\nlisteners=PLAINTEXT://:9092\n"]).unwrap();
        assert_eq!(found.remedies[0].frees_bytes, None);
        assert!(one("cleaner-map", &["java.lang.OutOfMemoryError: Java heap space\n"]).is_none());
    }
}
