//! The system starts no more threads for the JVM: a limit on processes or threads, not on memory that a heap could give.

use super::failures::tally;
use super::{Finding, Fix, Severity, exact, known_cause, text};
use crate::catalog::Area;
use crate::evidence::MemoryKind;
use crate::fixes::explanation::Explanation;
use crate::model::Model;
use crate::model::owner::involves;
use crate::pattern::pattern;

pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    let facts = model.facts;
    let failures: Vec<_> = facts.failures(MemoryKind::Thread).collect();
    if failures.is_empty() {
        return None;
    }
    let (count, when) = tally(model, &failures);
    let mut evidence = facts.cite(&failures);
    let threads =
        facts.kernel(text!("threads in the process", "进程的线程数"), |kernel| kernel.threads);
    evidence.extend(threads.iter().flat_map(|threads| threads.proofs.clone()));
    let now = threads.map_or(String::new(), |threads| format!(" ({})", exact(threads.value)));
    let numbered = pattern!(r"^pool-(?:\d{3,}-thread-|\d+-thread-\d{4,})|^Thread-\d{4,}");
    let is_leak = failures.iter().any(|(_, failure)| involves(failure, numbered));
    let known = known_cause::by_trace(model, Area::Threads)
        .or_else(|| known_cause::by_count(model, Area::Threads, None))
        .or_else(|| {
            failures.iter().find_map(|(_, failure)| known_cause::by_stack(model, Area::Threads, failure))
        });
    let Explanation { cause, remedies, evidence: shown } =
        known.unwrap_or_else(|| limit_reached(is_leak || facts.evidence.thread_prints.is_empty()));
    evidence.extend(shown);
    Some(Finding {
        id: "no-more-threads",
        severity: Severity::Critical,
        title: text!(
            "The JVM cannot start threads{now}: failed {count}×{when}",
            "JVM 无法再创建线程{now}：失败 {count} 次{when}"; when
        ),
        cause,
        evidence,
        remedies,
    })
}

/// Explains that the system's thread limit was reached. `may_leak` is true if no thread dump was given, or the number in a
/// thread's name shows that the JVM has created very many.
fn limit_reached(may_leak: bool) -> Explanation {
    let cause = text!(
        "The evidence does not show which thread limit was reached: the user's process limit, the cgroup's pids.max, or the \
         machine's memory for stacks. A larger heap does not help, because stacks are outside it.",
        "现有证据看不出达到了哪个线程上限：用户的进程数上限、控制组的 pids.max，还是整机用于线程栈的内存。加大堆无济于事：线程栈在堆外。"
    );
    let raise = text!(
        "raise the limit: LimitNPROC or ulimit -u, the systemd unit's TasksMax, or the container's pids limit",
        "提高上限：LimitNPROC 或 ulimit -u、服务单元的 TasksMax、容器的 pids 限额"
    );
    let look = text!(
        "look for a thread leak in a thread dump: jcmd PID Thread.print; a higher limit only delays a leak",
        "用线程转储查找线程泄漏：jcmd PID Thread.print；提高上限只会推迟泄漏造成的故障"
    );
    let mut remedies = vec![Fix::new(raise, true), Fix::new(look, false)];
    remedies.rotate_left(usize::from(may_leak));
    Explanation::new(cause, remedies)
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    #[test]
    fn threads_that_cannot_be_started_are_no_matter_of_the_heap() {
        let log = "java.lang.OutOfMemoryError: unable to create native thread: possibly out of memory or process/resource limits reached\n";
        let found = one("no-more-threads", &[log, "Name:\tjava\nThreads:\t4096\n"]).unwrap();
        assert!(found.title.en.contains("(4,096)") && found.evidence.len() == 2, "{found:?}");
        assert!(one("heap-exhausted", &[log]).is_none());
        assert!(one("no-more-threads", &["java.lang.OutOfMemoryError: Java heap space\n"]).is_none());
    }
}
