//! Reports the direct memory limit in force and its origin.

use super::{Facts, Finding, LimitReason, Severity, exact, human, text};

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    let Some(limit) = &facts.limit else { return Vec::new() };
    let (bytes, reason) = limit.value;
    let (size, bytes) = (human(bytes), exact(bytes));
    let cause = match reason {
        LimitReason::Flag => {
            text!("-XX:MaxDirectMemorySize sets it.", "由 -XX:MaxDirectMemorySize 设定。")
        }
        LimitReason::Heap => text!(
            "-XX:MaxDirectMemorySize is not set, so the limit equals the heap (minus one survivor space with the \
             parallel and serial collectors). The process can need twice its heap.",
            "未设置 -XX:MaxDirectMemorySize，直接内存可增长到与堆同样大（并行与串行收集器少一个 survivor 区）：进程需要两倍于堆的内存。"
        ),
        LimitReason::Message => text!(
            "The limit comes from an error message or a dump; no flag in the evidence explains it.",
            "数字来自报错信息或堆转储；证据中的参数与堆大小都不能解释它。"
        ),
    };
    let cause = match facts.java_that_counts_no_temporary() {
        Some(java) => {
            let (jdk, en, zh) = (java.value, cause.en, cause.zh);
            text!(
                "{en} On JDK {jdk} it does not cover temporary I/O buffers.",
                "{zh}在 JDK {jdk} 上，I/O 临时缓冲区不受它约束。"
            )
        }
        None => cause,
    };
    vec![Finding {
        id: "limit-in-force",
        severity: Severity::Note,
        title: text!(
            "Direct memory is limited to {size} ({bytes} bytes)",
            "直接内存上限为 {size}（{bytes} 字节）"
        ),
        cause,
        evidence: limit.proofs.clone(),
        remedies: Vec::new(),
    }]
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    #[test]
    fn the_limit_and_its_reason_are_told() {
        let found = one("limit-in-force", &["-XX:MaxHeapSize=17179869184\n"]).unwrap();
        assert!(found.title.en.contains("16.00 GiB (17,179,869,184 bytes)"));
        assert!(found.cause.en.contains("is not set"));
        let found = one("limit-in-force", &["-XX:MaxDirectMemorySize=1073741824\n", "java.version=25.0.3\n"])
            .unwrap();
        assert!(found.cause.en.contains("sets it") && found.cause.en.contains("does not cover"));
        assert!(one("limit-in-force", &["num.io.threads=8\n"]).is_none());
    }
}
