//! Fixes that several rules recommend, each worded once. Values are written so that they can be pasted.

use super::model::{Model, Sizes, option_size};
use super::{CAP_BYTES, Facts, Remedy, TRANSFER_BYTES, Text, decode_size, human, text};
use crate::evidence::{MemoryKind, ThreadRole};
use crate::jvm_plan::{JvmPlan, JvmTerm};
use crate::pattern::pattern;

/// Kafka's default of `remote.log.reader.threads`.
const DEFAULT_READERS: u64 = 10;

/// Returns the subject of a recommended fix, which is the first setting or command that it names. Fixes with the same
/// subject count as duplicates.
pub(crate) fn subject(remedy: &Remedy) -> &str {
    let action = &remedy.action.en;
    pattern!(r"-XX:\+?\w+|-Xmx|heap dump|[a-z]+(?:\.\w+)+")
        .find(action)
        .map_or(action, |found| found.as_str())
}

/// The size of the largest request for which a network thread failed to allocate direct memory. Sizes that are really
/// another protocol's first bytes are ignored.
pub(super) fn largest_request(facts: &Facts<'_>) -> Option<u64> {
    let failures =
        facts.failures(MemoryKind::Direct).filter(|(_, failure)| failure.role == ThreadRole::Network);
    failures.filter_map(|(_, failure)| failure.requested).filter(|size| decode_size(*size).is_none()).max()
}

pub(super) fn cap_thread_cache() -> Remedy {
    Remedy::new(
        text!(
            "start the JVM with -Djdk.nio.maxCachedBufferSize={CAP_BYTES}",
            "以 -Djdk.nio.maxCachedBufferSize={CAP_BYTES} 启动"
        ),
        true,
    )
    .caution(cost_of_capping())
}

/// The caution for every fix that puts `jdk.nio.maxCachedBufferSize` into effect. `bench/buffer_cache.py` measures the cost.
pub(super) fn cost_of_capping() -> Text {
    text!(
        "larger buffers are then freed after each transfer, but concurrent transfers still need them; this can stall large \
         requests: in a test, batches of 79 MiB took 70 times the CPU time, or 7 times with \
         socket.receive.buffer.bytes=1048576; use plain digits, because the JDK silently ignores 1m",
        "更大的缓冲区用完即释放，但传输中的峰值不变；大请求可能因此停滞：测试中 79 MiB 的批次耗用 70 倍的 CPU 时间，\
         设置 socket.receive.buffer.bytes=1048576 后为 7 倍；必须写纯数字，写成 1m 会被静默忽略"
    )
}

pub(super) fn take_dump() -> Remedy {
    Remedy::new(
        text!(
            "take a heap dump before restarting: weir doctor capture --pid PID -o evidence",
            "重启前先做堆转储：weir doctor capture --pid PID -o evidence"
        ),
        false,
    )
}

/// Advises analyzing a heap dump that the JVM writes at the next failure. Inspecting the heap with a command often comes too
/// late, because the process has exited or has freed the failed task's memory.
pub(super) fn inspect_heap() -> Remedy {
    Remedy::new(
        text!(
            "find what fills the heap: give weir doctor a heap dump, which -XX:+HeapDumpOnOutOfMemoryError writes at the next \
             failure; if it is all needed, raise -Xmx",
            "查明是什么占满了堆：把堆转储交给 weir doctor（-XX:+HeapDumpOnOutOfMemoryError 会在下次故障时写出）；若确实需要，再提高 -Xmx"
        ),
        false,
    )
}

pub(super) fn shrink_netty() -> Remedy {
    Remedy::new(text!("shrink Netty's pool with -Dio.netty.allocator.numDirectArenas=2 and limit concurrent transfers", "用 -Dio.netty.allocator.numDirectArenas=2 缩小 Netty 的内存池，并限制并发传输数"), true).caution(text!(
        "a shaded Netty prefixes its properties; if usage keeps growing, look for a leak with \
         -Dio.netty.leakDetection.level=advanced",
        "重定位（shade）过的 Netty 属性名带前缀；若用量持续增长，用 -Dio.netty.leakDetection.level=advanced 查找泄漏"
    ))
}

pub(super) fn shrink_plugin() -> Remedy {
    Remedy::new(
        text!(
            "shrink the tiered-storage plugin's cache, prefetch and upload buffers (Aiven's: \
         rsm.config.fetch.chunk.cache.size), or cache on disk",
            "缩小分层存储插件的缓存、预取和上传缓冲区（Aiven 插件：rsm.config.fetch.chunk.cache.size），或改用磁盘缓存"
        ),
        true,
    )
}

/// Recommends a higher direct memory limit, and a larger container if the present one is too small for it.
pub(super) fn raise_direct_limit(model: &Model<'_>, bytes: u64) -> Remedy {
    let (sizes, size) = (Sizes { direct: Some(bytes), ..model.sizes }, option_size(bytes));
    let action = match sizes.container_needed().filter(|_| sizes.fits() == Some(false)).map(human) {
        Some(container) => text!(
            "start the JVM with -XX:MaxDirectMemorySize={size}, and give the container {container}",
            "以 -XX:MaxDirectMemorySize={size} 启动，并把容器限额提高到 {container}"
        ),
        None => text!(
            "start the JVM with -XX:MaxDirectMemorySize={size}",
            "以 -XX:MaxDirectMemorySize={size} 启动"
        ),
    };
    within_container(action)
}

/// Recommends a higher direct memory limit by a rule, for when the evidence lacks a factor of its size.
pub(super) fn raise_direct_limit_by(rule: &Text) -> Remedy {
    within_container(
        text!("raise -XX:MaxDirectMemorySize by {rule}", "提高 -XX:MaxDirectMemorySize，增量为{rule}"; rule),
    )
}

fn within_container(action: Text) -> Remedy {
    Remedy::new(action, true).caution(text!(
        "heap and direct memory must fit the container together",
        "堆与直接内存之和必须小于容器限额"
    ))
}

/// Whether a fix rejects requests that the broker accepts now. Its caution belongs on the first screen.
pub(crate) fn rejects_traffic(remedy: &Remedy) -> bool {
    remedy.caution.as_ref().is_some_and(|caution| caution.en.contains(" are rejected"))
}

/// The present value of a size. An excerpt of the settings that omits it shows only Kafka's default.
fn present_size(facts: &Facts<'_>, name: &str) -> Text {
    let size = human(facts.setting(name));
    match facts.assumes(name) {
        true => text!("default {size}", "默认为 {size}"),
        false => text!("now {size}", "现为 {size}"),
    }
}

/// A lower `socket.request.max.bytes`. `largest` is the largest request that the evidence shows.
pub(super) fn limit_requests(facts: &Facts<'_>, size: u64, largest: Option<u64>) -> Remedy {
    let now = present_size(facts, "socket.request.max.bytes");
    // A request must have space for the largest batch and its own header.
    let set = match size - size / 16 {
        batch if facts.setting("message.max.bytes") > size => text!(
            "set socket.request.max.bytes={size} ({now}) and message.max.bytes={batch}",
            "设置 socket.request.max.bytes={size}（{now}）和 message.max.bytes={batch}"; now
        ),
        _ => text!(
            "set socket.request.max.bytes={size} ({now})",
            "设置 socket.request.max.bytes={size}（{now}）"; now
        ),
    };
    rejecting(set, largest.filter(|largest| *largest > size))
}

/// The fix `set`, which limits requests. `rejected` is the size of a request in the evidence that exceeds the new limit.
pub(super) fn rejecting(set: Text, rejected: Option<u64>) -> Remedy {
    match rejected.map(human) {
        Some(seen) => Remedy::new(
            text!("find the client that sends requests of {seen}, then {set}", "先找出发送 {seen} 请求的客户端，再{set}"; set),
            true,
        )
        .caution(text!(
            "its requests are rejected unless its max.request.size is lowered first",
            "若不先降低它的 max.request.size，其请求会被拒绝"
        )),
        None => Remedy::new(set, true).caution(text!(
            "larger requests are rejected: lower the producers' max.request.size first",
            "更大的请求会被拒绝：请先降低生产者的 max.request.size"
        )),
    }
}

/// Recommends as many remote log readers as fit in an eighth of the direct memory limit, but at least the default number.
fn fewer_readers(facts: &Facts<'_>, plan: &JvmPlan, readers: &JvmTerm) -> Remedy {
    let now = readers.threads;
    let fewer = (plan.limit_bytes / 8 / readers.each_bytes.max(1)).max(DEFAULT_READERS);
    let (action, each) = if facts.assumes("fetch.max.bytes") {
        let action = text!(
            "lower remote.log.reader.threads (now {now}) towards {DEFAULT_READERS}",
            "把 remote.log.reader.threads（现为 {now}）逐步降到 {DEFAULT_READERS}"
        );
        (action, "fetch.max.bytes".to_owned())
    } else {
        let action = text!(
            "set remote.log.reader.threads={fewer} (now {now})",
            "设置 remote.log.reader.threads={fewer}（现为 {now}）"
        );
        (action, human(readers.each_bytes))
    };
    let frees = now.saturating_sub(fewer).saturating_mul(readers.each_bytes);
    Remedy::new(action, true).frees(Some(frees)).caution(text!(
        "each thread removed frees up to {each}; consumers of tiered data wait longer",
        "每减少一个线程最多释放 {each}；读取分层数据的消费者要等更久"
    ))
}

/// A fix that lowers a broker's worst case of direct memory.
pub(super) struct Reduction {
    pub(super) remedy: Remedy,
    /// The size to which the fix limits a transfer; `None` if it removes threads instead.
    pub(super) transfer_bytes: Option<u64>,
}

/// Recommends fewer remote log readers, smaller fetches and smaller requests, each with the worst-case direct memory that it
/// saves.
pub(super) fn shrink_plan(facts: &Facts<'_>, plan: &JvmPlan) -> Vec<Reduction> {
    let saved = |role: ThreadRole, size: u64| {
        let terms = plan.terms.iter().filter(|term| term.role == role);
        terms
            .map(|term| term.threads.saturating_mul(term.each_bytes.saturating_sub(size)))
            .fold(0, u64::saturating_add)
    };
    let mut reductions = Vec::new();
    let mut add = |transfer_bytes, remedy| reductions.push(Reduction { remedy, transfer_bytes });
    if let Some(readers) = plan.terms.iter().find(|term| term.role == ThreadRole::RemoteLogReader) {
        let fetch = present_size(facts, "fetch.max.bytes");
        add(None, fewer_readers(facts, plan, readers));
        add(
            Some(TRANSFER_BYTES),
            Remedy::new(
                text!(
                    "set fetch.max.bytes={TRANSFER_BYTES} ({fetch})",
                    "设置 fetch.max.bytes={TRANSFER_BYTES}（{fetch}）"; fetch
                ),
                true,
            )
            .frees(Some(saved(ThreadRole::RemoteLogReader, TRANSFER_BYTES))),
        );
    }
    let now = facts.setting("socket.request.max.bytes");
    let size = plan
        .safe_request_bytes()
        .filter(|safe| *safe < now && !facts.assumes_plan())
        .unwrap_or(TRANSFER_BYTES);
    let freed = saved(ThreadRole::Network, size).saturating_add(saved(ThreadRole::RequestHandler, size));
    add(
        Some(size),
        limit_requests(facts, size, largest_request(facts)).frees(Some(freed).filter(|_| size < now)),
    );
    reductions.retain(|it| it.remedy.frees_bytes.is_some());
    reductions.sort_by_key(|it| std::cmp::Reverse(it.remedy.frees_bytes));
    reductions
}
