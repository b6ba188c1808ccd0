//! Explains an exhausted heap without a dump: by counted objects, by a client's responses, or not at all.

use super::client_response::{protocol_fix, wrong_protocol};
use super::{Fix, Text, fixes, known_cause, text};
use crate::catalog::{Area, Side};
use crate::causes::fetches::Fetches;
use crate::causes::response::{Response, has_small_responses, response};
use crate::evidence::{MemoryKind, OutOfMemory, Sign, ThreadRole};
use crate::fixes::explanation::{Explanation, Share, weigh};
use crate::fixes::inspect_heap;
use crate::model::Model;
use crate::model::owner::{Owner, involves, is_broker, is_client, is_consumer};
use crate::pattern::pattern;

/// Explains a heap failure. Returns `None` if the evidence points at no cause.
pub(super) fn explain(model: &Model<'_>, failure: &OutOfMemory) -> Option<Explanation> {
    // Prefer evidence of what fills the heap to the stack trace, which shows only the thread that happened to allocate last.
    let measured = known_cause::by_count(model, Area::Heap, model.full_heap())
        .filter(|_| !model.details.signs.contains(&Sign::LeakSuspect))
        .or_else(|| known_cause::by_histogram(model, Some(failure)))
        .or_else(|| known_cause::by_warning(model));
    let is_in_client = is_client(failure) || (model.details.has_consumer && !model.facts.has_broker());
    let mut found = match (measured, response(model, failure)) {
        (Some(measured), _) => measured,
        (None, Some(Response::WrongProtocol)) => wrong_protocol(model, failure),
        (None, response) => match (known_cause::by_stack(model, Area::Heap, failure), response) {
            (Some(known), _) => known,
            (None, Some(Response::Either)) => either(model, failure),
            (None, Some(_)) => fetched(model),
            (None, None) if is_in_client && !is_broker(failure) => client(model, failure),
            (None, None) => by_stack(model, failure)?,
        },
    };
    if !found.remedies.contains(&inspect_heap()) {
        found.remedies.push(inspect_heap());
    }
    Some(found)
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
    let found = Explanation::new(
        cause,
        lower.into_iter().chain(fixes::limit_clients(model, Some(Side::Consumer))).collect(),
    );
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
    let cause = text!(
        "The failure is in a client, so no broker setting helps. The evidence does not show what fills the heap, which the \
         client shares with the application.",
        "故障发生在客户端，Broker 的配置无济于事。客户端与应用共用堆，现有证据看不出是什么占满了它。"
    );
    if is_consumer(failure) || (model.details.has_consumer && !has_small_responses(failure)) {
        return with_fetches(model, cause);
    }
    // A network thread without a stack may have been reading a response.
    let protocol =
        protocol_fix(model, failure).filter(|_| failure.stack.is_empty() && has_small_responses(failure));
    Explanation::new(cause, [inspect_heap()].into_iter().chain(protocol).collect())
}

/// Whether the allocation was for a request or response. A network thread also runs other code.
fn allocates_transfer(failure: &OutOfMemory) -> bool {
    involves(failure, pattern!(r"Receive\.|MemoryPool|\.parseRequest"))
        || matches!(Owner::of(failure), Owner::Code(frame) if pattern!(r"kafka\.(?:common\.)?network\.").is_match(frame))
}

fn by_stack(model: &Model<'_>, failure: &OutOfMemory) -> Option<Explanation> {
    if let (Owner::Code(frame) | Owner::TieredPlugin(frame), false) =
        (Owner::of(failure), allocates_transfer(failure))
    {
        let cause = text!(
            "The last allocation was in {frame}; that does not show what fills the heap.",
            "最后一次分配发生在 {frame}；这并不能说明是什么占满了堆。"
        );
        return Some(Explanation::says(cause));
    }
    let cause = text!(
        "The broker failed while allocating another node's response; usually it sent plaintext to a TLS listener.",
        "Broker 在为另一节点的响应分配内存时失败；通常是用明文连接了 TLS 监听器。"
    );
    let found = Explanation::new(cause, vec![Fix::new(fixes::agree_on_protocols(), true)]);
    (failure.role != ThreadRole::ReplicaFetcher && involves(failure, pattern!(r"NetworkClient\.poll")))
        .then(|| weigh(model, MemoryKind::Heap, found, Share::Unknown))
}
