//! Reports the worst case of a consumer's fetches.

use super::heap_owner::Blame;
use super::{Finding, Model, Proof, Severity, decode_size, exact, fixes, human, text};
use crate::causes::fetches::Fetches;
use crate::evidence::MemoryKind;
use crate::model::owner::is_consumer;

/// Reports how much memory a consumer's fetches can hold. `blame` is what a heap failure was attributed to. The finding is a
/// warning only if the fetches can fill the heap, and is never stated as the cause.
pub(super) fn find(model: &Model<'_>, blame: Option<Blame>) -> Option<Finding> {
    let Model { facts, details, .. } = *model;
    let is_broker = facts.has_broker();
    let failures = facts.failures(MemoryKind::Heap).chain(facts.failures(MemoryKind::Direct));
    let failures: Vec<_> = failures
        .filter(|(_, failure)| {
            is_consumer(failure) || (details.has_consumer && !is_broker && failure.stack.is_empty())
        })
        .collect();
    let failed = !failures.is_empty();
    if !failed && (is_broker || !details.has_consumer) {
        return None;
    }
    let fetches = Fetches::of(model);
    let requested = failures.iter().filter_map(|(_, failure)| failure.requested).max();
    let is_excluded =
        matches!(blame, Some(Blame::Other | Blame::Measured)) || requested.and_then(decode_size).is_some();
    // If another cause is blamed for the failure, report the consumer's fetch settings only if they are above their
    // defaults.
    let is_large = !is_excluded
        && model.sizes.heap.is_some()
        && fetches.fill_the_heap(model)
        && (fetches.is_raised || blame.is_none());
    let is_guess = blame.is_some() && !fetches.are_candidate(model);
    // The agent lets a single batch through whole.
    let bounds = (is_large || blame.is_some()) && !fetches.is_one_batch(requested);
    let remedies = [fixes::smaller_fetches(model, requested), fixes::limit_clients(model).filter(|_| bounds)];
    let remedies = remedies.into_iter().flatten().filter(|_| !is_excluded && !is_guess).collect();
    let Fetches { worst, formula, evidence, is_assumed, .. } = fetches;
    let (worst, formula) = match requested.filter(|size| *size > worst && decode_size(*size).is_none()) {
        Some(size) => (
            size,
            text!("the response that failed, which is more than {formula}", "即失败的那个响应，超过了 {formula}"; formula),
        ),
        None => (worst, formula),
    };
    let mut evidence: Vec<_> =
        failures.iter().map(|(file, failure)| facts.failure_proof(*file, failure)).chain(evidence).collect();
    let (size, bytes) = (human(worst), exact(worst));
    let file = evidence.last()?.file.clone();
    let mut title = text!(
        "Each consumer can buffer {size} ({bytes} bytes): {formula}",
        "每个消费者最多缓冲 {size}（{bytes} 字节）：{formula}"; formula
    );
    // The title of a warning can become the headline.
    if is_large && is_assumed {
        evidence.push(Proof { file, line: 0, says: title });
        title = text!(
            "Each consumer can buffer fetch.max.bytes from every broker, which may fill the heap",
            "每个消费者可为每个 Broker 缓冲 fetch.max.bytes，可能占满堆"
        );
    }
    Some(Finding {
        id: "consumer-fetch-memory",
        severity: if is_large { Severity::Warning } else { Severity::Note },
        title,
        cause: text!(
            "A consumer fetches from all brokers in parallel. Decompression, an oversized first batch and other consumers \
             in the same JVM add to this; a broker's own fetch.max.bytes can lower it.",
            "消费者同时向所有 Broker 拉取。解压、超大的首个批次以及同一 JVM 中的其他消费者还要另算；Broker 自身的 fetch.max.bytes 可能使其更小。"
        ),
        evidence,
        remedies,
    })
}
