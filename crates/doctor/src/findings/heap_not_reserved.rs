//! The JVM did not start because it could not reserve address space for its heap.

use super::{Facts, Finding, Fix, Severity, human, text};
use crate::evidence::{MemoryKind, OutOfMemory};
use crate::fixes::{HEAP, To};

/// Whether a native memory failure is the JVM's failure to reserve its heap, rather than a lack of physical memory.
pub(super) fn explains(failure: &OutOfMemory) -> bool {
    failure.message.starts_with("Could not reserve enough space")
}

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    let failures: Vec<_> =
        facts.failures(MemoryKind::Native).filter(|(_, failure)| explains(failure)).collect();
    let Some(requested) = failures.iter().map(|(_, failure)| failure.requested).max() else {
        return Vec::new();
    };
    let size = requested.map_or(String::new(), |bytes| format!(" ({})", human(bytes)));
    let lower = text!(
        "lower -Xmx and -Xms (KAFKA_HEAP_OPTS in Kafka's scripts)",
        "降低 -Xmx 和 -Xms（Kafka 脚本中的 KAFKA_HEAP_OPTS）"
    );
    let lift = text!(
        "use a 64-bit JVM, lift ulimit -v, or add memory to the machine",
        "改用 64 位 JVM、解除 ulimit -v 限制，或增加机器内存"
    );
    vec![Finding {
        id: "heap-not-reserved",
        severity: Severity::Critical,
        title: text!("The JVM could not reserve its heap{size} at startup", "JVM 启动时无法预留堆{size}"),
        cause: text!(
            "The heap is larger than the system allows: the JVM is 32-bit, ulimit -v limits the address space, or the \
             machine has too little memory.",
            "堆超出了系统允许的大小：JVM 是 32 位的、ulimit -v 限制了地址空间，或机器内存不足。"
        ),
        evidence: facts.cite(&failures),
        remedies: vec![Fix::new(lower, true).moves(HEAP, To::Lower), Fix::new(lift, true)],
    }]
}
