//! Explains an exhausted heap by who holds the memory: a known owner, a client's responses, a plugin, fetches, or other
//! code.

use super::client_response::{protocol_fix, wrong_protocol};
use super::{Facts, Fix, TRANSFER_BYTES, Text, fixes, human, known_cause, text};
use crate::catalog::Area;
use crate::causes::fetches::Fetches;
use crate::causes::response::{Response, has_small_responses, response};
use crate::evidence::{MemoryKind, OutOfMemory, Sign, ThreadRole};
use crate::fixes::explanation::{Explanation, Share, weigh};
use crate::fixes::{To, inspect_heap};
use crate::model::Model;
use crate::model::owner::{Owner, involves, is_broker, is_client, is_consumer};
use crate::pattern::pattern;

/// The cause to which a heap failure is attributed. Other findings check it so that they do not contradict it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    /// The heap failure is attributed to a consumer's fetches, or to no particular cause.
    Open,
    /// The heap failure is attributed to a holder that a heap dump shows.
    Measured,
    Other,
}

/// Explains a heap failure and says what it is attributed to. Returns `None` if the evidence points at no cause.
pub(super) fn explain(model: &Model<'_>, failure: &OutOfMemory) -> Option<(Explanation, Blame)> {
    // Prefer evidence of what fills the heap to the stack trace, which shows only the thread that happened to allocate last.
    let measured = known_cause::by_count(model, Area::Heap, model.full_heap())
        .filter(|_| !model.details.signs.contains(&Sign::LeakSuspect))
        .or_else(|| known_cause::by_histogram(model, Some(failure)))
        .or_else(|| known_cause::by_warning(model));
    let known =
        || known_cause::by_stack(model, Area::Heap, failure).map(|found| found.and(chunk_cache(model)));
    let (mut found, blame) = match (measured, response(model, failure)) {
        (Some(measured), _) => (measured, Blame::Other),
        (None, Some(Response::WrongProtocol)) => (wrong_protocol(model, failure), Blame::Other),
        (None, response) => match (known().or_else(|| chunk_cache(model)), response) {
            (Some(known), _) => (known, Blame::Other),
            (None, Some(Response::Either)) => (either(model, failure), Blame::Other),
            (None, Some(_)) => (fetched(model), Blame::Open),
            (None, None) if is_broker(failure) => (by_stack(model, failure)?, Blame::Other),
            (None, None) => {
                let in_client =
                    is_client(failure) || (model.details.has_consumer && !model.facts.has_broker());
                let general =
                    || if in_client { Some(client(model, failure)) } else { by_stack(model, failure) };
                (known_cause::by_trace(model, Area::Heap).or_else(general)?, Blame::Open)
            }
        },
    };
    if !found.remedies.contains(&inspect_heap()) {
        found.remedies.push(inspect_heap());
    }
    Some((found, blame))
}

/// Explains a consumer's heap failure while it received a real response. Other code may still have filled the heap.
fn fetched(model: &Model<'_>) -> Explanation {
    let cause = text!(
        "A consumer failed at a real response. The evidence does not show whether its fetches or the application fill the heap.",
        "消费者在接收正常响应时失败。现有证据看不出占满堆的是它拉取的数据还是应用。"
    );
    with_fetches(model, cause)
}

/// Builds the explanation of a heap failure, and recommends smaller fetches only if the evidence shows that fetches can fill
/// the heap.
fn with_fetches(model: &Model<'_>, cause: Text) -> Explanation {
    let fetches = Fetches::of(model);
    // Fetch responses are byte arrays, so the class histogram's total for byte arrays is an upper bound of their memory.
    let arrays = known_cause::byte_arrays(model).map(|row| row.bytes);
    if !fetches.are_candidate(model) {
        return Explanation::says(cause);
    }
    let lower = fixes::smaller_fetches(model, None);
    let found = Explanation::new(cause, lower.into_iter().chain(fixes::limit_clients(model)).collect());
    let share = arrays
        .filter(|bytes| *bytes < fetches.worst)
        .map_or(Share::worst_case(fetches.worst, fetches.is_assumed), Share::Possible);
    weigh(model, MemoryKind::Heap, found, share)
}

fn either(model: &Model<'_>, failure: &OutOfMemory) -> Explanation {
    let cause = text!(
        "A client failed at a response, and the evidence does not show whether it ever connected. If not, it \
         sent plaintext to a TLS listener and read the TLS alert as a size of 336 MiB (KAFKA-4090). If it did, a heap dump \
         shows what fills the heap.",
        "客户端在为响应分配内存时失败，而证据看不出它是否连通过。若从未连通，是用明文连接了 TLS 监听器，把 TLS 告警当成 336 MiB 的长度（KAFKA-4090）；若连通过，堆转储能看出是什么占满了堆。"
    );
    Explanation::new(cause, protocol_fix(model, failure).into_iter().collect()).unconfirmed()
}

fn client(model: &Model<'_>, failure: &OutOfMemory) -> Explanation {
    let cause = connector(failure).unwrap_or(text!(
        "The failure is in a client, so no broker setting helps. The evidence does not show what fills the heap, which the \
         client shares with the application.",
        "故障发生在客户端，Broker 的配置无济于事。客户端与应用共用堆，现有证据看不出是什么占满了它。"
    ));
    if is_consumer(failure) || (model.details.has_consumer && !has_small_responses(failure)) {
        return with_fetches(model, cause);
    }
    // A network thread without a stack may have been reading a response.
    let protocol =
        protocol_fix(model, failure).filter(|_| failure.stack.is_empty() && has_small_responses(failure));
    Explanation::new(cause, [inspect_heap()].into_iter().chain(protocol).collect())
}

/// Describes a failure in a Connect task, unless Kafka's client was allocating.
fn connector(failure: &OutOfMemory) -> Option<Text> {
    let Owner::Code(frame) = Owner::of(failure) else { return None };
    let is_in_task = involves(failure, pattern!(r"kafka\.connect\.runtime\.Worker\w*Task"))
        && !pattern!(r"^org\.apache\.kafka\.(?:clients|common)\.").is_match(frame);
    is_in_task.then(|| {
        text!(
            "A Kafka Connect task failed in {frame}, so no broker setting helps. All tasks of a worker share its heap, and \
             the evidence does not show which of them fills it.",
            "Kafka Connect 任务在 {frame} 中失败，Broker 的配置无济于事。同一 Worker 的所有任务共用堆，现有证据看不出是哪个占满了它。"
        )
    })
}

fn chunk_cache(model: &Model<'_>) -> Option<Explanation> {
    let Model { facts, details, .. } = *model;
    let cache = details.foreign_settings.get("chunk.cache.size").filter(|_| !details.caches_on_disk)?;
    model.sizes.heap.filter(|heap| cache.value >= heap / 4)?;
    let found = Explanation {
        cause: text!(
            "The tiered-storage plugin's chunk cache may take {size} of the heap.",
            "分层存储插件的块缓存最多可占用 {size} 的堆。",
            size = human(cache.value)
        ),
        remedies: vec![fixes::shrink_plugin()],
        evidence: vec![facts.proof(cache.file, cache.line, format!("chunk.cache.size={}", cache.value))],
    };
    Some(weigh(model, MemoryKind::Heap, found, Share::Possible(cache.value)))
}

/// Whether the allocation was for a request or response. A network thread also runs other code.
fn allocates_transfer(failure: &OutOfMemory) -> bool {
    involves(failure, pattern!(r"Receive\.|MemoryPool|\.parseRequest"))
        || matches!(Owner::of(failure), Owner::Code(frame) if pattern!(r"kafka\.(?:common\.)?network\.").is_match(frame))
}

/// What `pools` thread pools can hold, by the settings for their threads and for the size of a transfer, and the product for
/// one pool as text. An assumed factor appears by its name.
fn pool(facts: &Facts<'_>, [threads, size]: [&str; 2], pools: u64) -> (Share, Text) {
    let (count, each) = (facts.setting(threads), facts.setting(size));
    let sum = count.saturating_mul(each);
    let product = match (facts.assumes(threads), facts.assumes(size)) {
        (false, false) => format!("{count} × {} = {}", human(each), human(sum)).into(),
        (false, true) => format!("{count} × {size}").into(),
        (true, false) => format!("{threads} × {}", human(each)).into(),
        (true, true) => text!("one per thread", "每线程一个"),
    };
    // The evidence does not give the number of source brokers, each of which has a pool of replica fetchers.
    let is_assumed = facts.assumes(threads) || facts.assumes(size) || pools > 1;
    (
        facts.settings().map_or(Share::Unknown, |_| Share::worst_case(sum.saturating_mul(pools), is_assumed)),
        product,
    )
}

fn by_stack(model: &Model<'_>, failure: &OutOfMemory) -> Option<Explanation> {
    let Model { facts, details, .. } = *model;
    let owner = Owner::of(failure);
    let is_remote_read =
        failure.role == ThreadRole::RemoteLogReader || involves(failure, pattern!(r"RemoteLogManager\.read"));
    let mut share = Share::Unknown;
    let (cause, fix) = if let Owner::TieredPlugin(frame) = owner {
        let cause = text!(
            "A tiered-storage plugin allocated in {frame}. No Kafka setting limits its caches and buffers.",
            "分层存储插件在 {frame} 中分配内存。Kafka 的配置限制不了它的缓存和缓冲区。"
        );
        (cause, fixes::shrink_plugin())
    } else if failure.role == ThreadRole::ReplicaFetcher {
        let held;
        (share, held) = pool(facts, ["num.replica.fetchers", "replica.fetch.response.max.bytes"], 2);
        (
            text!(
                "Every replica fetcher holds a whole response: {held} for each source broker.",
                "每个副本拉取线程都持有一个完整的响应：对每个源 Broker 为 {held}。"; held
            ),
            Fix::new(
                text!(
                    "lower replica.fetch.response.max.bytes, replica.fetch.max.bytes or num.replica.fetchers",
                    "降低 replica.fetch.response.max.bytes、replica.fetch.max.bytes 或 num.replica.fetchers"
                ),
                true,
            )
            .moves("replica.fetch.response.max.bytes", To::Lower),
        )
    } else if is_remote_read {
        let held;
        (share, held) = pool(facts, ["remote.log.reader.threads", "fetch.max.bytes"], 1);
        let smaller = (facts.setting("fetch.max.bytes") / 2).clamp(1024, TRANSFER_BYTES);
        (
            text!(
                "Every remote read allocates a whole fetch: {held}, plus unsent responses.",
                "每次远程读取都按整次拉取分配：{held}，另加尚未发出的响应。"; held
            ),
            Fix::new(
                text!(
                    "set fetch.max.bytes={smaller}, or lower remote.log.reader.threads",
                    "设置 fetch.max.bytes={smaller}，或降低 remote.log.reader.threads"
                ),
                true,
            )
            .sets("fetch.max.bytes", smaller),
        )
    } else if details.failed_in_fetch || involves(failure, pattern!(r"[dD]ownConver")) {
        let cause = text!(
            "The broker failed in a Fetch, whose records use the heap if they are down-converted for old clients. That does \
             not show what fills the heap.",
            "Broker 在处理 Fetch 时失败；为旧客户端做向下转换时，记录会占用堆。这并不能说明是什么占满了堆。"
        );
        return Some(Explanation::says(cause));
    } else if let (Owner::Code(frame), false) = (owner, allocates_transfer(failure)) {
        let cause = text!(
            "The last allocation was in {frame}; that does not show what fills the heap.",
            "最后一次分配发生在 {frame}；这并不能说明是什么占满了堆。"
        );
        return Some(Explanation::new(cause, vec![inspect_heap()]));
    } else if involves(failure, pattern!(r"NetworkClient\.poll")) {
        (
            text!(
                "The broker failed while allocating another node's response; usually it sent plaintext to a TLS listener.",
                "Broker 在为另一节点的响应分配内存时失败；通常是用明文连接了 TLS 监听器。"
            ),
            Fix::new(fixes::agree_on_protocols(), true),
        )
    } else {
        return None;
    };
    // A broker thread may fail because other code filled the heap. Recommend changing that thread's settings only if the
    // evidence shows how much memory it uses.
    let is_guess = matches!(share, Share::Unknown)
        && !matches!(owner, Owner::TieredPlugin(_))
        && (failure.role == ThreadRole::ReplicaFetcher || is_remote_read);
    let remedies = if is_guess { Vec::new() } else { vec![fix] };
    Some(weigh(model, MemoryKind::Heap, Explanation::new(cause, remedies), share))
}
