//! Reports that the process needs more memory than the machine or container has, either because the JVM's limits are too
//! high or because it uses memory beyond them.

use super::known_cause::has_native_room;
use super::resident_gap::{counted_owner, native_owner, unknown_owner};
use super::{
    Finding, Fix, Severity, Text, exact, fixes, garbage, held_buffers, human, text, thread_buffers,
    uncounted_buffers,
};
use crate::evidence::MemoryKind;
use crate::fixes::explanation::Explanation;
use crate::fixes::{CONTAINER, DIRECT, HEAP, To};
use crate::model::{Model, Sizes, option_size, usable};

pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    let Model { facts, sizes, kills: killed, container: memory, resident, .. } = model;
    let refused: Vec<_> = facts
        .failures(MemoryKind::Native)
        .filter(|(_, failure)| !super::map_count::explains(facts, failure))
        .filter(|(_, failure)| !super::heap_not_reserved::explains(failure))
        .collect();
    let on_host = facts.evidence.kernel.iter().any(|found| found.value.host_exhausted);
    let exceeds = |sum: Option<u64>| sizes.container.zip(sum).filter(|(memory, sum)| sum > memory);
    let stated = sizes
        .heap
        .zip(sizes.direct)
        .map(|(heap, direct)| heap.saturating_add(direct).saturating_add(sizes.tracked.unwrap_or(0)));
    // The default direct memory limit is seldom used up, so it is left out when checking whether the container has a safety
    // margin.
    let chosen = Sizes { direct: sizes.direct.filter(|_| !model.has_default_limit()), ..*sizes };
    let too_much = exceeds(stated).or_else(|| exceeds(chosen.claimed()));
    let failed = !refused.is_empty() || killed.is_some();
    let is_full = model.is_nearly_full();
    if !failed && !is_full && too_much.is_none() {
        return None;
    }
    let mut evidence = facts.cite(&refused);
    let figures = [killed, memory, &facts.max_heap].into_iter().flatten();
    evidence.extend(figures.flat_map(|figure| figure.proofs.clone()));
    evidence.extend(facts.limit.iter().flat_map(|limit| limit.proofs.clone()));
    evidence.extend(model.tracked.iter().chain(resident).flat_map(|figure| figure.proofs.clone()));
    evidence.dedup();
    let title = match (killed, too_much) {
        (Some(_), _) if on_host => text!(
            "The kernel killed a process because the machine ran out of memory",
            "机器内存耗尽，进程被内核杀死"
        ),
        (Some(killed), _) => {
            let count = killed.value;
            let limit = facts
                .kernel("", |kernel| kernel.group_limit)
                .map_or(String::new(), |limit| format!(" ({})", human(limit.value)));
            text!(
                "The kernel killed a process at the container's memory limit{limit}: {count} so far",
                "容器达到内存限额{limit}，进程被内核杀死：至今 {count} 次"
            )
        }
        (None, _) if is_full && !failed => {
            let (used, memory) = (human(model.resident_now?), human(sizes.container?));
            text!(
                "The container or machine is nearly full: {used} of {memory} are resident",
                "容器或机器已接近占满：驻留内存 {used}，上限 {memory}"
            )
        }
        (None, Some((memory, sum))) => {
            let over = human(sum - memory);
            let (excess, sum, memory) = (exact(sum - memory), human(sum), human(memory));
            text!(
                "The JVM can reach {sum}, but the machine or container has {memory}: {over} ({excess} bytes) over \
                 the limit",
                "JVM 的内存可达 {sum}，而机器或容器只有 {memory}：超出 {over}（{excess} 字节）"
            )
        }
        _ => {
            let requested = refused.iter().filter_map(|(_, failure)| failure.requested).max();
            let size = requested.map_or(String::new(), |bytes| format!(" ({})", human(bytes)));
            text!("The operating system refused the JVM native memory{size}", "系统拒绝给 JVM 分配内存{size}")
        }
    };
    // Limits that exceed the container are no immediate danger if a measurement shows that it has space.
    let pooled = facts.pool_used.as_ref().zip(sizes.heap).map(|(pool, heap)| heap.saturating_add(pool.value));
    // A heap that alone can fill the container needs more space than the usual margin.
    let is_closing =
        sizes.heap >= sizes.container && model.resident_now > sizes.container.map(|memory| memory / 6 * 5);
    let far = (resident.is_some() && !is_closing)
        || sizes.container.zip(pooled).is_some_and(|(memory, used)| used <= memory / 10 * 7);
    let found = match killed.is_some() || is_full {
        true => explain_use(model),
        false if failed && chosen.fits() == Some(true) => elsewhere(model, chosen.claimed()),
        false => within_limits(model),
    };
    evidence.extend(found.evidence);
    Some(Finding {
        id: "container-limit",
        severity: match (failed || is_full, far) {
            (true, _) => Severity::Critical,
            (false, true) => Severity::Note,
            (false, false) => Severity::Warning,
        },
        title,
        cause: found.cause,
        evidence,
        remedies: found.remedies,
    })
}

/// Whether the heap is so large that too little of the container's memory is left for the rest of the JVM.
fn heap_is_too_large(model: &Model<'_>) -> bool {
    let by_size = Sizes { direct: None, native: 0, ..model.sizes }.fits().map(|fits| !fits);
    by_size.unwrap_or_else(|| model.facts.heap_percentage().is_some_and(|percent| percent.value >= 90.0))
}

/// Explains a memory shortage that the JVM cannot account for, because it used at most `used` bytes.
fn elsewhere(model: &Model<'_>, used: Option<u64>) -> Explanation {
    let (used, memory) = (used.unwrap_or(0), model.sizes.container.unwrap_or(0));
    let (rest, used, memory) = (human(memory.saturating_sub(used)), human(used), human(memory));
    let cause = text!(
        "The JVM accounts for only {used} of {memory}, so {rest} is unexplained: other processes, tmpfs or native memory may \
         have it, or ulimit -v or vm.overcommit_memory may withhold it.",
        "JVM 只能解释 {memory} 中的 {used}，还有 {rest} 无法解释：可能由其他进程、tmpfs 或本地内存占用，或受 ulimit -v、vm.overcommit_memory 限制。"
    );
    let action = text!(
        "find what else uses the memory, in the kernel's task list (dmesg) and in memory.stat",
        "从内核的进程列表（dmesg）和 memory.stat 中查找其他占用者"
    );
    Explanation::new(cause, vec![Fix::new(action, false)])
}

/// Explains a full container by its direct buffers, if they take a quarter of it and more than the native remainder.
fn by_buffers(model: &Model<'_>) -> Option<Explanation> {
    let least = model.sizes.native.max(model.sizes.container? / 4);
    model.buffers().filter(|bytes| *bytes >= least)?;
    let holders = [thread_buffers::find(model), uncounted_buffers::find(model), held_buffers::find(model)];
    let found = match holders.into_iter().flatten().next() {
        Some(holder) => Explanation::new(holder.cause, holder.remedies),
        // A lower limit makes the JVM collect unreferenced buffers in time.
        None => Explanation::says(garbage::find(model.facts).pop()?.cause),
    };
    Some(
        Explanation::says(model.footprint.as_ref()?.describe())
            .and(Some(found))
            .and(Some(within_limits(model))),
    )
}

/// Explains a container that is or was full by the part of the process that fills it.
fn explain_use(model: &Model<'_>) -> Explanation {
    let (facts, sizes) = (model.facts, model.sizes);
    if model.resident_at_kill.zip(sizes.container).is_some_and(|(used, all)| used < all / 2) {
        return elsewhere(model, model.resident_at_kill);
    }
    if let Some(found) = by_buffers(model) {
        return found;
    }
    let owner = native_owner(model);
    // A modest remainder is not the cause if the heap alone leaves too little.
    let is_native = |total: u64| sizes.native > if heap_is_too_large(model) { total / 4 } else { 0 };
    if let Some(footprint) = model.footprint.as_ref().filter(|footprint| is_native(footprint.total)) {
        let is_uncapped = facts.java_that_counts_no_temporary().is_some()
            && facts.max_cached_buffer().is_none()
            && facts.dumps.is_empty();
        let caches = is_uncapped.then(|| {
            let cause = text!(
                "From JDK 24 on, that includes the temporary I/O buffers that each thread caches.",
                "自 JDK 24 起，其中包括每个线程缓存的临时 I/O 缓冲区。"
            );
            Explanation::new(cause, fixes::empty_caches(model, None))
        });
        // Add a caveat if the kernel did not log the process's resident memory at the OOM kill. The evidence then shows that
        // the container was full, but not that this process filled it.
        let doubt = (model.resident_at_kill.is_none() && !model.is_nearly_full()).then(|| {
            let cause = text!(
                "That assumes that these options were in effect and that no other process shares the container.",
                "前提是这些参数确已生效，且容器中没有其他进程。"
            );
            Explanation::says(cause)
        });
        let found = Explanation::says(footprint.describe()).and(doubt);
        return match owner {
            Some(_) => found.and(owner).and(caches),
            None => found.and(caches).and(Some(unknown_owner(model))),
        };
    }
    match owner {
        Some(owner) if sizes.heap < sizes.container && counted_owner(model).is_some() => {
            owner.and(Some(within_limits(model)))
        }
        _ if model.is_nearly_full() && model.heap_committed.is_some() => within_limits(model).and(owner),
        // Name the known owner of native memory as the first cause, because it certainly uses some memory. A default direct
        // memory limit is no evidence that direct memory was used.
        Some(owner)
            if !heap_is_too_large(model)
                && has_native_room(model.expected())
                && model.has_default_limit() =>
        {
            owner.and(Some(within_limits(model)))
        }
        // Report the JVM's memory limits only as an unconfirmed cause. They show what the JVM may use, not what it used, and
        // only the heap is certain to grow to its limit.
        _ if !heap_is_too_large(model) && sizes.heap.and(sizes.container).is_some() => {
            within_limits(model).unconfirmed().and(owner.or_else(|| Some(unknown_owner(model))))
        }
        _ => within_limits(model).and(owner),
    }
}

/// The explanation for when the JVM's own memory limits allow more than the container has, or the evidence lacks those
/// limits.
fn within_limits(model: &Model<'_>) -> Explanation {
    let (facts, sizes) = (model.facts, model.sizes);
    let percent = facts.heap_percentage().map(|percent| percent.value);
    let flag = if facts.flag_text("MaxRAMPercentage").is_some() {
        "-XX:MaxRAMPercentage"
    } else {
        "-XX:MaxRAMFraction"
    };
    let figures = sizes.heap.zip(sizes.container);
    let cause = match (percent, figures.map(|(heap, memory)| (human(heap), human(memory)))) {
        (Some(percent), _) if heap_is_too_large(model) => text!(
            "{flag} gives {percent:.0} % of the container to the heap, which leaves too little for the rest.",
            "{flag} 把容器的 {percent:.0} % 给了堆，留给其余部分的太少。"
        ),
        (_, Some((heap, memory))) if sizes.heap >= sizes.container => {
            text!(
                "The heap alone ({heap}) can fill the {memory} available.",
                "仅堆（{heap}）就能占满可用的 {memory}。"
            )
        }
        (_, Some((heap, memory))) => text!(
            "Of {memory}, the heap can take {heap}, direct memory {direct}, and the JVM itself about {rest}.",
            "在 {memory} 中，堆可占 {heap}，直接内存可占 {direct}，JVM 自身约占 {rest}。",
            direct = sizes.direct.map_or("?".to_owned(), human),
            rest = human(sizes.non_heap())
        ),
        (_, None) => text!(
            "The evidence lacks the heap size or the available memory, so it does not show what was too large.",
            "证据中缺少堆大小或可用内存，因此看不出哪一项过大。"
        ),
    };
    let rule = text!(
        "Heap, direct memory, thread stacks, code and metadata all count. Above the available memory an allocation fails, \
         or the kernel kills the process and nothing is logged.",
        "堆、直接内存、线程栈、代码与元数据都要计入。超出可用内存时分配会失败，或进程被内核直接杀死而不留日志。"
    );
    // No container size is recommended after an OOM kill at an unknown limit, because the process may already have had more.
    let is_known = sizes.container.is_some() || model.kills.is_none();
    let measured = model.heap_committed.map(|_| model.expected());
    let plans = measured
        .into_iter()
        .chain([sizes])
        .map(|plan| Sizes { direct: plan.direct.max(model.buffers()), ..plan });
    let needed =
        plans.filter_map(Sizes::container_needed).find(|needed| is_known && Some(*needed) > sizes.container);
    let more = match needed.map(human) {
        Some(size) => text!("give the container or machine at least {size}", "给容器或机器至少 {size} 内存"),
        None => {
            text!("raise the container's limit or add memory to the machine", "提高容器限额或增加机器内存")
        }
    };
    let remedies = smaller_limits(model, percent.is_some())
        .into_iter()
        .chain([Fix::new(more, true).moves(CONTAINER, needed.map_or(To::Higher, To::Value))]);
    Explanation::new(Text::join([&cause, &rule], " ", ""), remedies.collect())
}

/// Recommends the largest heap and direct memory limits that fit the container. Returns `None` if no limits fit, or if the
/// current ones already do.
fn smaller_limits(model: &Model<'_>, by_percentage: bool) -> Option<Fix> {
    let sizes = model.sizes;
    let caution = match model.facts.java_that_counts_no_temporary() {
        Some(_) => text!(
            "since JDK 24 this limit excludes the threads' temporary buffers: cap them with jdk.nio.maxCachedBufferSize",
            "自 JDK 24 起线程的临时缓冲区不受它约束，要另外计入：用 jdk.nio.maxCachedBufferSize 限制它们"
        ),
        None => text!(
            "a lower limit fails sooner if threads cache large buffers: cap those first",
            "若线程保留着大缓冲区，降低上限只会更早失败：请先限制它们"
        ),
    };
    let Some((heap, memory)) = sizes.heap.zip(sizes.container) else {
        let action = match by_percentage {
            true => text!("keep -XX:MaxRAMPercentage at or below 60", "使 -XX:MaxRAMPercentage 不超过 60"),
            false => text!(
                "compare the JVM's limits with the available memory; if they exceed it, lower -Xmx (and -Xms) and set \
                 -XX:MaxDirectMemorySize",
                "比较 JVM 的各项上限与可用内存；若超出，降低 -Xmx（及 -Xms）并设置 -XX:MaxDirectMemorySize"
            ),
        };
        return Some(Fix::new(action, true).moves(HEAP, To::Lower).caution(caution));
    };
    let whole_mib = |bytes: u64| (bytes >> 20).max(1) << 20;
    let direct = whole_mib(
        sizes
            .direct
            .unwrap_or(heap)
            .min((memory / 8).max(model.live_direct().unwrap_or(0).saturating_mul(2))),
    );
    let (percent, smaller) = [60, 50, 40, 30]
        .map(|percent| {
            let heap = whole_mib(memory.saturating_mul(percent) / 100).min(heap);
            (percent, Sizes { heap: Some(heap), direct: Some(direct), ..sizes })
        })
        .into_iter()
        .find(|(_, smaller)| smaller.fits() == Some(true))
        .filter(|_| sizes.claimed() > Some(usable(memory)))?;
    let (new_heap, direct) = (option_size(smaller.heap?), option_size(direct));
    let action = match by_percentage {
        _ if smaller.heap == sizes.heap => {
            text!("set -XX:MaxDirectMemorySize={direct}", "设置 -XX:MaxDirectMemorySize={direct}")
        }
        true => text!(
            "set -XX:MaxRAMPercentage={percent}.0 and -XX:MaxDirectMemorySize={direct}",
            "设置 -XX:MaxRAMPercentage={percent}.0 和 -XX:MaxDirectMemorySize={direct}"
        ),
        false => text!(
            "lower -Xmx (and -Xms) to {new_heap}, and set -XX:MaxDirectMemorySize={direct}",
            "把 -Xmx（及 -Xms）降到 {new_heap}，并设置 -XX:MaxDirectMemorySize={direct}"
        ),
    };
    let mut fix = Fix::new(action, true).caution(caution);
    if smaller.heap != sizes.heap {
        fix = fix.sets(HEAP, smaller.heap?);
    }
    Some(fix.sets(DIRECT, smaller.direct?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::findings::tests::one;

    fn memory(mib: u64) -> String {
        format!(
            "[0.005s][info][gc,init] Memory: {mib}M\n[0.1s][info][gc] GC(0) Pause Young (Normal) 1M->1M(2M) 1.000ms\n"
        )
    }
    const HEAP: &str = "-XX:MaxHeapSize=1073741824 -XX:+UseG1GC\n";

    #[test]
    fn limits_that_add_up_to_more_than_there_is_are_named() {
        let found = one("container-limit", &[&memory(1536), HEAP]).unwrap();
        assert_eq!(found.severity, Severity::Warning);
        assert!(found.title.en.contains("536,870,912 bytes) over the limit"), "{found:?}");
        let native = "Native Memory Tracking:\nTotal: reserved=9999999KB, committed=1000000KB\n\
                      - Java Heap (reserved=500000KB, committed=500000KB)\n- Other (reserved=300000KB, committed=300000KB)\n";
        let found = one("container-limit", &[&memory(1536), HEAP, native]).unwrap();
        assert!(found.title.en.contains(&exact((512 << 20) + (200_000 << 10))), "{found:?}");
    }

    #[test]
    fn the_groups_limit_outranks_what_the_machine_has() {
        let group = |limit: u64, kills: u64| {
            format!(
                "/sys/fs/cgroup/kafka/memory.max:{limit}\n/sys/fs/cgroup/kafka/memory.events:oom_kill {kills}\n\
                 MemTotal: 24683520 kB\n"
            )
        };
        let found = one("container-limit", &[&memory(24_000), HEAP, &group(1 << 30, 0)]).unwrap();
        assert!(found.title.en.contains("1,073,741,824 bytes) over the limit"), "{found:?}");
        assert_eq!(found.severity, Severity::Warning);
        assert!(one("container-limit", &[&memory(24_000), HEAP, &group(2 << 30, 0)]).is_none());
        let killed = one("container-limit", &[&group(2 << 30, 3)]).unwrap();
        assert!(killed.title.en.contains("3 so far") && killed.severity == Severity::Critical, "{killed:?}");
        assert!(one("container-limit", &[HEAP, "MemTotal: 24683520 kB\n"]).is_none());
    }

    #[test]
    fn a_broker_that_uses_little_of_its_limits_gets_a_note() {
        let group = "/sys/fs/cgroup/memory.max:1610612736\n";
        let status = |mib: u64| format!("Name:\tjava\nRssAnon:\t {} kB\n", mib << 10);
        let severity = |texts: &[&str]| one("container-limit", texts).unwrap().severity;
        assert_eq!(severity(&[group, HEAP, &status(600)]), Severity::Note);
        assert_eq!(severity(&[group, HEAP, &status(1300)]), Severity::Note);
        assert_eq!(severity(&[group, HEAP, &status(1400)]), Severity::Critical);
        assert_eq!(severity(&[group, HEAP]), Severity::Warning);
        let pool = |bytes: u64| format!("jvm_buffer_pool_used_bytes{{pool=\"direct\"}} {bytes}\n");
        assert_eq!(severity(&[group, HEAP, &pool(1 << 20)]), Severity::Note);
        assert_eq!(severity(&[group, HEAP, &pool(500 << 20)]), Severity::Warning);
        let killed = "/sys/fs/cgroup/memory.max:1610612736\n/sys/fs/cgroup/memory.events:oom_kill 1\n";
        assert_eq!(severity(&[killed, HEAP, &status(600)]), Severity::Critical);
        let newer = one("container-limit", &[group, HEAP, "java.version=25.0.3\n"]).unwrap();
        assert!(newer.remedies[0].caution.as_ref().unwrap().en.contains("this limit excludes"), "{newer:?}");
        assert_eq!(
            newer.remedies[0].action.en,
            "lower -Xmx (and -Xms) to 921m, and set -XX:MaxDirectMemorySize=192m"
        );
    }

    #[test]
    fn what_fits_is_fine_and_a_refusal_is_critical() {
        assert!(one("container-limit", &[&memory(2048), HEAP]).is_none());
        let refusal = "OpenJDK 64-Bit Server VM warning: INFO: os::commit_memory(0x1, 1073741824, 0) failed; error='Not enough space' (errno=12)\n";
        assert_eq!(one("container-limit", &[refusal]).unwrap().severity, Severity::Critical);
    }
}
