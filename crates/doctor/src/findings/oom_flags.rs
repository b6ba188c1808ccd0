//! Flags that should dump the heap or exit the JVM when memory runs out, but do not fire for direct memory.

use super::{Facts, Finding, Fix, Severity, text};
use crate::evidence::MemoryKind;
use crate::fixes::DUMP;

const SWITCHES: [&str; 3] =
    ["HeapDumpOnOutOfMemoryError", "ExitOnOutOfMemoryError", "CrashOnOutOfMemoryError"];

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    let mut evidence: Vec<_> = SWITCHES.iter().filter_map(|name| facts.switched_on(name)).collect();
    evidence.extend(facts.flag_text("OnOutOfMemoryError").into_iter().flat_map(|flag| flag.proofs));
    if evidence.is_empty() {
        return Vec::new();
    }
    let failures: Vec<_> = facts.failures(MemoryKind::Direct).collect();
    evidence.extend(facts.cite(&failures));
    vec![Finding {
        id: "oom-flags-silent",
        severity: if failures.is_empty() { Severity::Note } else { Severity::Warning },
        title: text!(
            "The OutOfMemoryError flags do not fire when direct memory runs out",
            "直接内存耗尽时，OutOfMemoryError 相关参数不会触发"
        ),
        cause: text!(
            "These flags apply to errors that the JVM throws; the direct memory error is thrown by Java code. No \
             dump is written and the process keeps running in a degraded state.",
            "这些参数只对 JVM 自己抛出的错误生效；直接内存的错误是 Java 代码抛出的。既不会生成转储，进程也不退出，而是半死不活地继续运行。"
        ),
        evidence,
        remedies: vec![
            Fix::new(
                text!(
                    "alert on the log message or the pool's usage, and take the heap dump manually: jcmd PID \
                 GC.heap_dump FILE",
                    "监控日志中的报错或池水位，重启之前手动转储：jcmd PID GC.heap_dump FILE"
                ),
                false,
            )
            .about(DUMP),
        ],
    }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::one;

    #[test]
    fn flags_that_are_on_are_a_note_and_with_a_failure_a_warning() {
        let flags = "-XX:+HeapDumpOnOutOfMemoryError -XX:OnOutOfMemoryError=kill -9 %p -XX:+UseG1GC\n";
        let found = one("oom-flags-silent", &[flags]).unwrap();
        assert_eq!((found.severity, found.evidence.len()), (Severity::Note, 2));
        let failure = "java.lang.OutOfMemoryError: Direct buffer memory\n";
        assert_eq!(one("oom-flags-silent", &[flags, failure]).unwrap().severity, Severity::Warning);
    }

    #[test]
    fn without_such_flags_there_is_nothing_to_say() {
        let all = "[Global flags]\n bool HeapDumpOnOutOfMemoryError = false {manageable} {default}\nccstrlist OnOutOfMemoryError = {product} {default}\n";
        assert!(one("oom-flags-silent", &[all]).is_none());
        assert!(one("oom-flags-silent", &["-XX:+UseG1GC\n"]).is_none());
    }
}
