//! Threads that are waiting to reserve direct memory in a thread dump, which shows exhaustion in progress.

use super::{Facts, Finding, Severity, Text, fixes, text};
use crate::evidence::NativeUse;
use crate::secrets::thread_name;

/// The maximum number of threads waiting for direct memory that the finding lists.
const THREADS: usize = 8;

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    let mut evidence = Vec::new();
    let mut count = 0;
    for print in &facts.evidence.thread_prints {
        for thread in print.value.threads.iter().filter(|thread| thread.native_use == NativeUse::Reserving) {
            count += 1;
            if evidence.len() < THREADS {
                let name = thread_name(&thread.name).map_or(text!("a thread", "一个线程"), Text::verbatim);
                evidence.push(facts.proof(print.file, thread.line, name));
            }
        }
    }
    if evidence.is_empty() {
        return Vec::new();
    }
    vec![Finding {
        id: "waiting-for-direct-memory",
        severity: Severity::Critical,
        title: text!(
            "Threads are blocked waiting for direct memory: {count}",
            "{count} 个线程正在等待直接内存"
        ),
        cause: text!(
            "They are in java.nio.Bits.reserveMemory. The limit is reached; the JDK requests a garbage collection \
             and waits up to half a second before it fails.",
            "它们正处于 java.nio.Bits.reserveMemory 中：上限已到，JDK 已触发回收，在放弃之前最多休眠半秒。"
        ),
        evidence,
        remedies: facts.dumps.is_empty().then(|| fixes::take_dump(facts)).into_iter().collect(),
    }]
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    fn print(frame: &str) -> String {
        format!(
            "Full thread dump OpenJDK 64-Bit Server VM (17.0.15+6 mixed mode):\n\n\"Thread-3 for Bob\" #12 prio=5 os_prio=0 tid=0x1 nid=0x1 runnable\n\
             \x20  java.lang.Thread.State: TIMED_WAITING (sleeping)\n\tat java.lang.Thread.sleep(java.base@17.0.15/Native Method)\n\
             \tat {frame}\n\nJNI global refs: 12, weak refs: 0\n"
        )
    }

    #[test]
    fn threads_inside_a_reservation_are_named_and_others_are_not() {
        let found = one(
            "waiting-for-direct-memory",
            &[&print("java.nio.Bits.reserveMemory(java.base@17.0.15/Bits.java:170)")],
        );
        assert_eq!(found.unwrap().evidence[0].says.en, "Thread-3…");
        assert!(
            one(
                "waiting-for-direct-memory",
                &[&print("sun.nio.ch.IOUtil.read(java.base@17.0.15/IOUtil.java:293)")]
            )
            .is_none()
        );
    }
}
