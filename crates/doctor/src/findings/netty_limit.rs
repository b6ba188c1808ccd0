//! Reports that the direct memory which Netty counts reached Netty's own limit, which is separate from the JVM's.

use super::{Finding, Fix, Model, Proof, Severity, Text, exact, text};
use crate::evidence::MemoryKind;
use crate::fixes::CACHE_CAP;

pub(super) fn find(model: &Model<'_>) -> Vec<Finding> {
    let facts = model.facts;
    let failures: Vec<_> = facts.failures(MemoryKind::NettyDirect).collect();
    let Some((_, worst)) = failures.iter().max_by_key(|(_, failure)| failure.requested) else {
        return counters(model);
    };
    let number = |bytes: Option<u64>| bytes.map_or("?".to_owned(), exact);
    let (requested, used, limit) = (number(worst.requested), number(worst.allocated), number(worst.limit));
    let title = text!(
        "Netty's direct memory is exhausted: {requested} bytes requested, {used} of {limit} in use",
        "Netty 的直接内存耗尽：请求 {requested} 字节，{limit} 中已用 {used}"
    );
    vec![finding(model, Severity::Critical, title, facts.cite(&failures))]
}

/// Reports each heap dump in which Netty's own direct memory counter has reached 80 % of Netty's limit.
fn counters(model: &Model<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for dump in &model.facts.dumps {
        let counters = dump.heap.statics.netty.iter().filter_map(|(used, limit)| used.zip(*limit));
        for (used, limit) in counters.filter(|(used, limit)| *limit > 0 && *used >= limit / 10 * 8) {
            let (used, limit) = (exact(used), exact(limit));
            let title = text!(
                "Netty's direct memory is nearly full: {used} of {limit} bytes in use",
                "Netty 的直接内存将满：{limit} 字节中已用 {used}"
            );
            let proof = dump.proof(format!("PlatformDependent: {used} / {limit}"));
            findings.push(finding(model, Severity::Warning, title, vec![proof]));
        }
    }
    findings
}

fn finding(model: &Model<'_>, severity: Severity, title: Text, mut evidence: Vec<Proof>) -> Finding {
    let cause = text!(
        "Netty, which Kafka itself does not use, retains its chunks and counts its memory separately from the JDK. The two \
         limits add up, so -XX:MaxDirectMemorySize alone does not limit the process.",
        "Kafka 自身不使用 Netty。Netty 保留内存块并与 JDK 分开计数：两个上限相加，仅靠 -XX:MaxDirectMemorySize 不能约束整个进程。"
    );
    let action = text!(
        "set -Dio.netty.maxDirectMemory to what Netty's users need, and size the container for both limits",
        "按 Netty 使用方所需设置 -Dio.netty.maxDirectMemory，容器限额要同时计入两个上限"
    );
    let caution = text!(
        "a higher limit only delays a leak; {CACHE_CAP} has no effect on Netty",
        "更高的上限只会推迟泄漏；{CACHE_CAP} 对 Netty 的内存不起作用"
    );
    let mut remedies = vec![Fix::new(action, true).caution(caution)];
    let cause = leak(model).map_or(cause, |(proof, fix)| {
        let cause = Text::join([&never_released(), &proof.says], " ", "");
        evidence.push(proof);
        remedies.insert(0, fix);
        cause
    });
    Finding { id: "netty-limit", severity, title, cause, evidence, remedies }
}

pub(super) fn never_released() -> Text {
    text!(
        "Netty's pool cannot reuse buffers that are never released.",
        "Netty 的内存池无法复用从未释放的缓冲区。"
    )
}

/// Netty's own report of a leak, if a log has one before the failure, and its fix.
pub(super) fn leak(model: &Model<'_>) -> Option<(Proof, Fix)> {
    let (proof, method) = model.leak(true).filter(|_| !model.is_late_leak(true))?;
    let action = match method {
        Some(method) => text!(
            "release every ByteBuf that {method} allocates, or upgrade the library that it belongs to",
            "释放 {method} 分配的每个 ByteBuf，或升级它所属的库"
        ),
        None => text!(
            "release every ByteBuf; -Dio.netty.leakDetection.level=advanced logs the code that does not",
            "释放每个 ByteBuf；-Dio.netty.leakDetection.level=advanced 会记录未释放的代码"
        ),
    };
    Some((proof, Fix::new(action, true)))
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::{findings_of_dump, one};
    use crate::heap::Heap;

    #[test]
    fn nettys_counters_in_a_dump_warn_before_they_fail() {
        let found = |used: u64| {
            let mut heap = Heap::default();
            heap.statics.netty.push((Some(used), Some(1000)));
            findings_of_dump(&heap, &[]).into_iter().any(|finding| finding.id == "netty-limit")
        };
        assert!(found(900));
        assert!(!found(700));
    }

    #[test]
    fn nettys_count_is_told_from_the_jdks() {
        let log = "io.netty.util.internal.OutOfDirectMemoryError: failed to allocate 16777216 byte(s) of direct memory (used: 1056964615, max: 1073741824)\n";
        let found = one("netty-limit", &[log]).unwrap();
        assert!(
            found.title.en.contains("16,777,216 bytes requested, 1,056,964,615 of 1,073,741,824"),
            "{found:?}"
        );
        assert!(one("direct-memory-exhausted", &[log]).is_none());
        assert!(one("netty-limit", &["java.lang.OutOfMemoryError: Direct buffer memory\n"]).is_none());
    }
}
