//! Fixes that several rules recommend, each worded once. Values are written so that they can be pasted.

use super::fix::{CAPTURE, DUMP, Fix, To};
use crate::catalog::{CACHE_CAP, DIRECT, Gauge, HEAP, MEMORY_OPTION, Side};
use crate::causes::fetches::{DEFAULT_FETCH_BYTES, DEFAULT_PARTITION_BYTES, Fetches};
use crate::causes::place::places;
use crate::evidence::{MemoryKind, ThreadRole};
use crate::format::human;
use crate::jvm_plan::{JvmPlan, JvmTerm};
use crate::language::{Text, text};
use crate::model::agent::{
    WINDOW_BYTES, WINDOW_PROPERTY, WINDOWS_PER_THREAD, has_memory_option, has_memory_size, heap_caution,
    holds_consumers, window,
};
use crate::model::{Facts, Model, Transfers, option_size};

/// Kafka's default of `remote.log.reader.threads`.
const DEFAULT_READERS: u64 = 10;
/// Up to this size, the direct memory that all transfers need is better allowed than reduced.
const SMALL_DEMAND_BYTES: u64 = 256 << 20;
/// The recommended value of `jdk.nio.maxCachedBufferSize`. It is small enough to avoid nearly all cached memory, and large
/// enough to keep the buffers of ordinary requests.
pub(crate) const CAP_BYTES: u64 = 1 << 20;
/// The recommended size limit for requests and fetches, which is still generous.
pub(crate) const TRANSFER_BYTES: u64 = 16 << 20;
/// The fetch size to recommend after an out-of-memory failure if the JVM's memory limit is unknown.
const SMALL_FETCH_BYTES: u64 = 4 << 20;
/// The default window is this fraction of the direct memory limit, up to `DEFAULT_WINDOW_BYTES`.
const WINDOWS_PER_LIMIT: u64 = 128;
const DEFAULT_WINDOW_BYTES: u64 = 1 << 20;
const REQUEST_SIZE: &str = "socket.request.max.bytes";
/// The most places that a fix names for one setting.
pub(super) const MAX_PLACES: usize = 3;

/// The fixes for the buffers that threads cache. The agent precedes the cap, which makes large transfers expensive. If the
/// agent's window is on, neither is needed.
pub(crate) fn empty_caches(model: &Model<'_>, cached: Option<u64>) -> Vec<Fix> {
    let Some(agent) = attach_agent(model) else { return Vec::new() };
    let action = text!("start the JVM with -D{CACHE_CAP}={CAP_BYTES}", "以 -D{CACHE_CAP}={CAP_BYTES} 启动");
    let cap = Fix::new(action, true).sets(CACHE_CAP, CAP_BYTES).caution(cost_of_capping());
    vec![if agent.needs_restart { agent.avoids(cached) } else { agent.frees(cached) }, cap.avoids(cached)]
}

/// The limit that holds the transfers of all clients' threads, if they exceed the present one but are small.
pub(crate) fn allow_transfers(model: &Model<'_>) -> Option<(Text, Fix)> {
    let (Transfers { threads, each_bytes, .. }, limit) = model.transfers().zip(model.sizes.direct)?;
    let demand = Some(threads.saturating_mul(each_bytes))
        .filter(|bytes| (limit..=SMALL_DEMAND_BYTES).contains(bytes))?;
    let (each, all) = (human(each_bytes), human(demand));
    let sentence = text!(
        "The limit is too low for at least {threads} threads of Kafka clients × {each} = {all}. If their number \
         keeps growing, clients leak and must be closed. Threads that have failed need a restart.",
        "上限容纳不下至少 {threads} 个 Kafka 客户端线程 × {each} = {all}。若其数量持续增长，则属于泄漏，必须关闭客户端。已失败的线程需要重启。"
    );
    let fix = raise_direct_limit(demand + limit + Fetches::of(model).fetch.min(SMALL_DEMAND_BYTES));
    let caution = text!(
        "the value includes the present limit, and one full fetch for a consumer that gets more partitions",
        "该值包含现有上限，并为分到更多分区的消费者预留一整次拉取"
    );
    Some((sentence, fix.caution(caution)))
}

/// The caution for every fix that puts `jdk.nio.maxCachedBufferSize` into effect. The page of performance has
/// the measured cost.
pub(crate) fn cost_of_capping() -> Text {
    text!(
        "larger buffers are then freed after each transfer, but concurrent transfers still need them; this can stall large \
         requests: batches of 79 MiB take many times the CPU time, even with \
         socket.receive.buffer.bytes=1048576, which lowers that cost; use plain digits, because the JDK silently ignores 1m",
        "更大的缓冲区用完即释放，但传输中的峰值不变；大请求可能因此停滞：79 MiB 的批次会耗用数倍以上的 CPU 时间，\
         设置 socket.receive.buffer.bytes=1048576 只能降低这一开销；必须写纯数字，写成 1m 会被静默忽略"
    )
}

/// The caution for a lower `fetch.max.bytes` of a broker.
pub(crate) fn cost_of_smaller_reads() -> Text {
    text!(
        "a larger first batch is still returned whole; consumers of tiered data need more fetches",
        "首个批次若更大仍会整批返回；读取分层数据的消费者要用更多次拉取"
    )
}

pub(crate) fn take_dump(facts: &Facts<'_>) -> Fix {
    let cluster = if facts.has_broker() { " --bootstrap-server HOST:PORT" } else { "" };
    let action = text!(
        "take a heap dump before restarting: weir doctor capture --pid PID -o evidence{cluster}",
        "重启前先做堆转储：weir doctor capture --pid PID -o evidence{cluster}"
    );
    Fix::new(action, false).about(CAPTURE)
}

/// The capture of a process that was killed. A dump needs native memory, and could get it killed again.
pub(crate) fn measure_again() -> Fix {
    let action = text!(
        "measure the process once it has grown again: weir doctor capture --pid PID -o evidence --no-dump",
        "待进程再次增长后对其测量：weir doctor capture --pid PID -o evidence --no-dump"
    );
    Fix::new(action, false).about(CAPTURE)
}

/// The agent's options for what fills an application's heap, unless the process has them. That is the buffers of the clients
/// on one `side`, or else the records that the application keeps.
pub(crate) fn limit_clients(model: &Model<'_>, side: Option<Side>) -> Option<Fix> {
    let facts = model.facts;
    let (value, is_in_force, caution) = match side {
        Some(Side::Consumer) => (
            "auto".to_owned(),
            has_memory_option(facts),
            text!(
                "fetches and polls get smaller when the limit is reached",
                "达到上限时，拉取和 poll 会变小"
            ),
        ),
        Some(Side::Producer) => (
            format!("{}MiB", (model.max_heap()?.value / 4).div_ceil(1 << 20)),
            has_memory_size(facts),
            text!(
                "send blocks for up to max.block.ms when the limit is reached; callbacks and compressors are bounded only indirectly",
                "达到上限时，send 最多阻塞 max.block.ms；回调和压缩器只受到间接限制"
            ),
        ),
        None => (
            "auto,hold=5m".to_owned(),
            holds_consumers(facts),
            text!(
                "while the heap is nearly full, the agent forces full collections and polls return no records, for up to 5 minutes; \
                 a real leak is only delayed",
                "堆接近占满时，agent 会强制执行 Full GC，poll 最长 5 分钟不返回记录；真正的泄漏只会被推迟"
            ),
        ),
    };
    let has_failed =
        facts.failures(MemoryKind::Heap).next().is_some() || model.heap.is_some_and(|it| it.is_of_failure);
    // Attaching restarts no thread that has ended.
    let needs_restart = has_failed || model.has_lost_threads();
    let action = match needs_restart {
        true => text!("start the JVM with {MEMORY_OPTION}={value}", "以 {MEMORY_OPTION}={value} 启动 JVM"),
        false => text!(
            "run java -jar weir-agent.jar attach PID memory={value}",
            "运行 java -jar weir-agent.jar attach PID memory={value}"
        ),
    };
    (!is_in_force).then(|| Fix::new(action, needs_restart).moves(MEMORY_OPTION, To::Lower).caution(caution))
}

/// Advises analyzing a heap dump that the JVM writes at the next failure. Inspecting the heap with a command often comes too
/// late, because the process has exited or has freed the failed task's memory.
pub(crate) fn inspect_heap() -> Fix {
    Fix::new(
        text!(
            "find what fills the heap: give weir doctor a heap dump, which -XX:+HeapDumpOnOutOfMemoryError writes at the next \
             failure; if it is all needed, raise -Xmx",
            "查明是什么占满了堆：把堆转储交给 weir doctor（-XX:+HeapDumpOnOutOfMemoryError 会在下次故障时写出）；若确实需要，再提高 -Xmx"
        ),
        false,
    ).about(DUMP).moves(HEAP, To::Higher)
}

pub(crate) fn complete_dump() -> Fix {
    let action = text!(
        "get a complete heap dump: give -XX:HeapDumpPath enough space, and the JVM enough time before it is killed",
        "获取完整的堆转储：为 -XX:HeapDumpPath 留足空间，并在终止 JVM 之前留足时间"
    );
    Fix::new(action, false).about(DUMP)
}

pub(crate) fn shrink_netty() -> Fix {
    Fix::new(text!("shrink Netty's pool with -Dio.netty.allocator.numDirectArenas=2 and limit concurrent transfers", "用 -Dio.netty.allocator.numDirectArenas=2 缩小 Netty 的内存池，并限制并发传输数"), true).caution(text!(
        "a shaded Netty prefixes its properties; if usage keeps growing, look for a leak with \
         -Dio.netty.leakDetection.level=advanced",
        "重定位（shade）过的 Netty 属性名带前缀；若用量持续增长，用 -Dio.netty.leakDetection.level=advanced 查找泄漏"
    ))
}

pub(crate) fn shrink_plugin() -> Fix {
    Fix::new(
        text!(
            "shrink the tiered-storage plugin's cache, prefetch and upload buffers (Aiven's: \
         rsm.config.fetch.chunk.cache.size), or cache on disk",
            "缩小分层存储插件的缓存、预取和上传缓冲区（Aiven 插件：rsm.config.fetch.chunk.cache.size），或改用磁盘缓存"
        ),
        true,
    )
}

pub(crate) fn raise_direct_limit(bytes: u64) -> Fix {
    let (size, bytes) = (option_size(bytes), bytes.div_ceil(1 << 20).saturating_mul(1 << 20));
    within_container(text!("start the JVM with {DIRECT}={size}", "以 {DIRECT}={size} 启动"))
        .sets(DIRECT, bytes)
}

/// Recommends a higher direct memory limit by a rule, for when the evidence lacks a factor of its size.
pub(crate) fn raise_direct_limit_by(rule: &Text) -> Fix {
    within_container(
        text!("raise -XX:MaxDirectMemorySize by {rule}", "提高 -XX:MaxDirectMemorySize，增量为{rule}"; rule),
    )
    .moves(DIRECT, To::Higher)
}

fn within_container(action: Text) -> Fix {
    Fix::new(action, true).caution(text!(
        "heap and direct memory must fit the container together",
        "堆与直接内存之和必须小于容器限额"
    ))
}

/// A remark with the present value of a setting, unless the evidence describes a change after which it may be another.
pub(crate) fn now(model: &Model<'_>, value: Option<impl std::fmt::Display>) -> Text {
    value
        .filter(|_| !model.details.describes_change)
        .map_or("".into(), |value| text!(" (now {value})", "（现为 {value}）"))
}

/// Whether a setting's present value is below the new one or within a tenth of it, so that lowering it would not help.
pub(super) fn is_reached(now: u64, new: u64) -> bool {
    now - now / 10 <= new
}

/// Words a client's setting for each of its places, and adds their prefixes to `fix`. `print` gets a prefix and the present value.
pub(super) fn in_places(
    model: &Model<'_>,
    side: Side,
    name: &'static str,
    fix: &mut Fix,
    print: impl Fn(&str, Option<u64>) -> Text,
) -> Text {
    let all = places(model, side, name);
    let more = all.len().saturating_sub(MAX_PLACES);
    let each = all.into_iter().take(MAX_PLACES).map(|place| {
        let (setting, file) = (print(&place.prefix, place.present), place.name);
        fix.prefixes.push((name, place.prefix));
        text!("{setting} in {file}", "{setting}（位于{file}中）"; setting, file)
    });
    let rest = (more > 0).then(|| text!("likewise in {more} more", "另外 {more} 处同理"));
    Text::join(&each.chain(rest).collect::<Vec<_>>(), " and ", "、")
}

/// The present value of a size. An excerpt of the settings that omits it shows only Kafka's default.
fn present_size(model: &Model<'_>, name: &str) -> Text {
    let facts = model.facts;
    let size = human(facts.setting(name));
    match facts.assumes(name) {
        true => text!(" (default {size})", "（默认为 {size}）"),
        false => now(model, Some(size)),
    }
}

/// A lower `socket.request.max.bytes`. `largest` is the largest request that the evidence shows.
pub(crate) fn limit_requests(model: &Model<'_>, size: u64, largest: Option<u64>) -> Fix {
    let facts = model.facts;
    let now = present_size(model, REQUEST_SIZE);
    // A request must have space for the largest batch and its own header.
    let batch = (facts.setting("message.max.bytes") > size).then_some(size - size / 16);
    let more = batch
        .map_or("".into(), |batch| text!(" and message.max.bytes={batch}", "和 message.max.bytes={batch}"));
    let set =
        text!("set {REQUEST_SIZE}={size}{now}{more}", "设置 {REQUEST_SIZE}={size}{now}{more}"; now, more);
    let fix = rejecting(set, largest.filter(|largest| *largest > size)).sets(REQUEST_SIZE, size);
    batch.into_iter().fold(fix, |fix, batch| fix.sets("message.max.bytes", batch))
}

/// The fix `set`, which limits requests. `rejected` is the size of a request in the evidence that exceeds the new limit.
pub(crate) fn rejecting(set: Text, rejected: Option<u64>) -> Fix {
    let fix = match rejected.map(human) {
        Some(seen) => Fix::new(
            text!(
                "find the client that sends requests of {seen}, which the agent's status lists, then {set}",
                "先找出发送 {seen} 请求的客户端（agent 的 status 会列出），再{set}"; set
            ),
            true,
        )
        .caution(text!(
            "its requests are rejected unless its max.request.size is lowered first",
            "若不先降低它的 max.request.size，其请求会被拒绝"
        )),
        None => Fix::new(set, true).caution(text!(
            "larger requests are rejected: lower the producers' max.request.size first",
            "更大的请求会被拒绝：请先降低生产者的 max.request.size"
        )),
    };
    Fix { rejects_traffic: true, ..fix.about(REQUEST_SIZE) }
}

/// Recommends as many remote log readers as fit in an eighth of the direct memory limit, but at least the default number.
fn fewer_readers(model: &Model<'_>, plan: &JvmPlan, readers: &JvmTerm) -> Fix {
    let facts = model.facts;
    let (name, now) = ("remote.log.reader.threads", now(model, Some(readers.threads)));
    let fewer = (plan.limit_bytes / 8 / readers.each_bytes.max(1)).max(DEFAULT_READERS);
    let (action, to) = if facts.assumes("fetch.max.bytes") {
        let action = text!("lower {name}{now} towards {DEFAULT_READERS}", "把 {name}{now}逐步降到 {DEFAULT_READERS}"; now);
        (action, To::Lower)
    } else {
        (text!("set {name}={fewer}{now}", "设置 {name}={fewer}{now}"; now), To::Value(fewer))
    };
    let avoided = readers.threads.saturating_sub(fewer).saturating_mul(readers.each_bytes);
    Fix::new(action, true)
        .moves(name, to)
        .avoids(Some(avoided))
        .caution(text!("consumers of tiered data wait longer", "读取分层数据的消费者要等更久"))
}

/// A fix that lowers a broker's worst case of direct memory.
pub(crate) struct Reduction {
    pub(crate) remedy: Fix,
    /// The size to which the fix limits a transfer; `None` if it removes threads instead.
    pub(crate) transfer_bytes: Option<u64>,
}

/// Recommends fewer remote log readers, smaller fetches and smaller requests, each with the worst-case direct memory that it
/// saves.
pub(crate) fn shrink_plan(model: &Model<'_>, plan: &JvmPlan) -> Vec<Reduction> {
    let facts = model.facts;
    let saved = |role: ThreadRole, size: u64| {
        let terms = plan.terms.iter().filter(|term| term.role == role);
        terms
            .map(|term| term.threads.saturating_mul(term.each_bytes.saturating_sub(size)))
            .fold(0, u64::saturating_add)
    };
    let mut reductions = Vec::new();
    let mut add = |transfer_bytes, remedy| reductions.push(Reduction { remedy, transfer_bytes });
    if let Some(readers) = plan.terms.iter().find(|term| term.role == ThreadRole::RemoteLogReader) {
        let fetch = present_size(model, "fetch.max.bytes");
        add(None, fewer_readers(model, plan, readers));
        add(
            Some(TRANSFER_BYTES),
            Fix::new(
                text!(
                    "set fetch.max.bytes={TRANSFER_BYTES}{fetch}",
                    "设置 fetch.max.bytes={TRANSFER_BYTES}{fetch}"; fetch
                ),
                true,
            )
            .sets("fetch.max.bytes", TRANSFER_BYTES)
            .avoids(Some(saved(ThreadRole::RemoteLogReader, TRANSFER_BYTES)))
            .caution(cost_of_smaller_reads()),
        );
    }
    let now = facts.setting(REQUEST_SIZE);
    let size = plan
        .safe_request_bytes()
        .filter(|safe| *safe < now && !facts.assumes_plan())
        .unwrap_or(TRANSFER_BYTES);
    let avoided = saved(ThreadRole::Network, size).saturating_add(saved(ThreadRole::RequestHandler, size));
    add(
        Some(size),
        limit_requests(model, size, facts.largest_request()).avoids((size < now).then_some(avoided)),
    );
    reductions.retain(|it| it.remedy.avoids_bytes.is_some());
    reductions.sort_by_key(|it| std::cmp::Reverse(it.remedy.avoids_bytes));
    reductions
}

/// The fix for transfers that are too large to cache, unless the window is already on.
pub(crate) fn attach_agent(model: &Model<'_>) -> Option<Fix> {
    let facts = model.facts;
    let mut frames = facts.failures(MemoryKind::Direct).flat_map(|(_, failure)| &failure.stack);
    if window(facts).is_some() || frames.any(|frame| frame.contains("sun.nio.ch.Weir")) {
        return None;
    }
    let window = |count: u64| -> u64 {
        let share =
            facts.limit.as_ref().map_or(u64::MAX, |limit| limit.value.0 / count.max(WINDOWS_PER_LIMIT));
        1 << share.clamp(*WINDOW_BYTES.start(), DEFAULT_WINDOW_BYTES).ilog2()
    };
    // The windows of all threads must fit in the limit at once, as `--verify` requires.
    let terms = facts.plan(None).map_or(Vec::new(), |plan| plan.terms);
    let threads = terms.iter().map(|term| term.threads).fold(0, u64::saturating_add);
    let bytes = window(threads.saturating_mul(WINDOWS_PER_THREAD));
    let option = |separator| {
        if bytes < window(0) { format!("{separator}window={}KiB", bytes >> 10) } else { String::new() }
    };
    if model.has_lost_threads() {
        let action = text!(
            "restart the JVM with -javaagent:weir-agent.jar{option}",
            "以 -javaagent:weir-agent.jar{option} 重启 JVM",
            option = option('=')
        );
        let caution =
            text!("attaching the agent restarts no thread that has ended", "attach 不会重启已经结束的线程");
        return Some(Fix::new(action, true).sets(WINDOW_PROPERTY, bytes).caution(caution));
    }
    let heap = heap_caution();
    let action = text!(
        "run java -jar weir-agent.jar attach PID{option}",
        "运行 java -jar weir-agent.jar attach PID{option}",
        option = option(' ')
    );
    let caution = text!(
        "the agent frees the cached buffers, and each thread then uses a small window; on JDK 8 to 21, the first attach \
         discards the JVM's compiled code, which multiplies its CPU time until it is warm again, so attach to one \
         broker at a time; add -javaagent:weir-agent.jar{option} for the next startup; {heap}",
        "agent 会释放缓存的缓冲区，此后每个线程改用一个小窗口；在 JDK 8 至 21 上，首次 attach 会丢弃 JVM 已编译的代码，\
         重新预热前 CPU 时间会成倍增加，因此请逐台 Broker 执行；下次启动时请加上 -javaagent:weir-agent.jar{option}；{heap}", option = option('='); heap
    );
    Some(Fix::new(action, false).sets(WINDOW_PROPERTY, bytes).caution(caution))
}

/// A `fetch.max.bytes` that fits the heap and the direct memory limit, unless it would not shrink the `failed` response.
pub(crate) fn smaller_fetches(model: &Model<'_>, failed: Option<u64>) -> Option<Fix> {
    let fetches = Fetches::of(model);
    // Limit a consumer's fetches to an eighth of the heap, to leave space for decompression and for the prefetched
    // response.
    let has_brokers = model.details.gauges.contains_key(&Gauge::Brokers);
    let in_heap =
        model.sizes.heap.map(|heap| heap / 8 / fetches.brokers / model.instances("KafkaConsumer").max(1));
    let threads = model.transfers().map_or(2, |transfers| transfers.threads);
    let in_direct = model.sizes.direct.map(|limit| limit / 2 / threads);
    let fitting = in_heap.into_iter().chain(in_direct).min().unwrap_or(SMALL_FETCH_BYTES);
    let most = if fetches.is_given { fetches.fetch / 4 } else { 2 * SMALL_FETCH_BYTES };
    let smaller = fitting.min(most).clamp(DEFAULT_PARTITION_BYTES, DEFAULT_FETCH_BYTES);
    let name = "fetch.max.bytes";
    if smaller >= fetches.fetch
        || model.present(name).is_some_and(|now| is_reached(now, smaller))
        || fetches.is_one_batch(failed)
        || in_direct.is_some_and(|room| room < smaller / 2)
    {
        return None;
    }
    let mut fix = Fix::new("".into(), true).sets(name, smaller);
    let print = |prefix: &str, _: Option<u64>| Text::verbatim(format!("{prefix}{name}={smaller}"));
    let placed = in_places(model, Side::Consumer, name, &mut fix, print);
    let action = text!("set {placed}", "设置 {placed}"; placed);
    // Without the number of brokers, the fix states for how many its value is right.
    fix.action = match model.sizes.heap.filter(|_| !has_brokers).map(|heap| heap / 8 / smaller) {
        Some(brokers @ 2..) => {
            text!("{action}, which suits up to {brokers} brokers", "{action}，适用于至多 {brokers} 个 Broker"; action)
        }
        _ => action,
    };
    Some(fix.caution(text!(
        "max.poll.records does not limit what is fetched, and a larger batch is still returned whole",
        "max.poll.records 不限制拉取的数据量，更大的批次仍会整批返回"
    )))
}

pub(crate) fn refuse_handshakes() -> Fix {
    let action = text!(
        "set socket.request.max.bytes=104857600, and check the clients' security.protocol",
        "设置 socket.request.max.bytes=104857600，并检查客户端的 security.protocol"
    );
    Fix::new(action, true).sets("socket.request.max.bytes", 100 << 20)
}

pub(crate) fn agree_on_protocols() -> Text {
    text!(
        "make listener.security.protocol.map and advertised.listeners agree on all nodes",
        "使所有节点的 listener.security.protocol.map 与 advertised.listeners 保持一致"
    )
}
