//! The heap ran out. [`super::heap_holders`] says why if there is a dump, and otherwise [`super::heap_owner`].

use super::{Finding, Proof, Severity, cleaner_map, fixes, heap_holders, heap_owner, human, text};
use crate::causes::describe::describe;
use crate::evidence::{MemoryKind, OutOfMemory, ThreadRole};
use crate::fixes::explanation::{Explanation, Share, weigh};
use crate::graph::Holder;
use crate::model::{Model, owner};

/// The first four bytes of a TLS ClientHello, read as a request size.
const TLS_HELLO_BYTES: u64 = 0x1603_0100;

/// Whether the JVM could not print this OutOfMemoryError's stack trace, because the uncaught exception handler itself ran
/// out of memory.
fn is_unprinted(failure: &OutOfMemory) -> bool {
    failure.stack.is_empty() && failure.message.contains("thrown from the Uncaught")
}

/// Also returns the holder of the heap, if one is the cause.
pub(super) fn find<'a>(model: &'a Model<'a>) -> Option<(Finding, Option<&'a Holder>)> {
    let facts = model.facts;
    // An error that the JVM could not print is only a consequence, if another error says which memory ran out.
    let mut all = facts.evidence.broker_logs.iter().flat_map(|log| &log.value.out_of_memory);
    let is_named = all.any(|failure| !is_unprinted(failure));
    let is_cleaner =
        |failure: &OutOfMemory| cleaner_map::explains(facts, failure) && !cleaner_map::yields_to_dump(model);
    let failures: Vec<_> = facts
        .failures(MemoryKind::Heap)
        .filter(|(_, failure)| !(is_cleaner(failure) || is_named && is_unprinted(failure)))
        .collect();
    // A heap dump does not say which kind of memory its OutOfMemoryError was about, so a failure in the log decides that.
    let is_other = failures.is_empty()
        && [MemoryKind::Heap, MemoryKind::Metaspace]
            .into_iter()
            .any(|kind| facts.failures(kind).next().is_some());
    let dumped = heap_holders::failure(model).filter(|_| !is_other);
    let failure = failures.iter().max_by_key(|&&(file, failure)| {
        (
            owner::is_broker(failure),
            !failure.stack.is_empty(),
            model.date((file, failure)),
            failure.repeats.count,
        )
    });
    let logged = failure.map(|(_, failure)| *failure);
    if logged.is_none() && dumped.is_none() {
        return None;
    }
    let (measured, holder) = heap_holders::explain(model, logged).unzip();
    let found = match (measured, heap_holders::without_holder(model), logged) {
        (Some(found), ..) => found,
        (None, Some(of_dump), Some(failure)) => {
            of_dump.and(Some(by_text(model, &failures, failure, is_named)))
        }
        (None, None, Some(failure)) => by_text(model, &failures, failure, is_named),
        (None, of_dump, None) => of_dump?,
    };
    let found = found.and(outage(model));
    let mut evidence = facts.cite(&failures);
    evidence.extend(dumped.into_iter().chain(model.repeated("")));
    let max_heap = model.max_heap();
    evidence.extend(max_heap.iter().flat_map(|heap| heap.proofs.clone()).chain(found.evidence));
    let size = max_heap.map_or(String::new(), |heap| format!(" ({})", human(heap.value)));
    let failed = match heap_holders::failed_in(model) {
        Some(failed) if failures.iter().all(|(_, failure)| failure.role == ThreadRole::Other) => failed,
        _ if logged.is_some() => super::failures::failed_in(model, &failures),
        _ => text!("an allocation failed", "分配失败"),
    };
    evidence.dedup();
    // The thread that failed is only a bystander if a holder is the cause.
    let subject = match holder.flatten().zip(model.heap) {
        Some((holder, heap)) => {
            evidence.push(Proof { file: heap.path.clone(), line: 0, says: failed });
            describe(holder, model.holders()?.live_bytes)
        }
        None => failed,
    };
    let title = text!("The heap{size} is exhausted: {subject}", "堆{size}耗尽：{subject}"; subject);
    let Explanation { cause, remedies, .. } = found;
    Some((
        Finding { id: "heap-exhausted", severity: Severity::Critical, title, cause, evidence, remedies },
        holder.flatten(),
    ))
}

/// Names a broker that a client could not reach, because unsent records then accumulate.
fn outage(model: &Model<'_>) -> Option<Explanation> {
    let first = model.details.unreachable.as_ref().filter(|_| !model.is_broker())?;
    let (address, count) = &first.value;
    let cause = text!(
        "The broker at {address} was unreachable (failed connections in the log: {count}).",
        "位于 {address} 的 Broker 曾不可达（日志中有 {count} 次连接失败）。"
    );
    Some(Explanation {
        evidence: vec![model.facts.proof(first.file, first.line, address.as_str())],
        ..Explanation::says(cause)
    })
}

/// Explains a heap failure when there is no dump of the full heap. `is_named` tells whether the JVM was able to print at
/// least one error.
fn by_text(
    model: &Model<'_>,
    failures: &[(usize, &OutOfMemory)],
    failure: &OutOfMemory,
    is_named: bool,
) -> Explanation {
    // Only a failure in a network thread points at incoming requests, because no other thread allocates them. An error that
    // the JVM could not print can hit any thread.
    let receives = is_named && failures.iter().any(|(_, failure)| failure.role == ThreadRole::Network);
    let found = heap_owner::explain(model, failure).unwrap_or_else(|| requests(model, receives));
    if is_named {
        return found;
    }
    let cause = text!(
        "The JVM could not even print the error, which almost always means a full heap.",
        "JVM 连错误都无法打印，这几乎总是意味着堆已满。"
    );
    Explanation::says(cause).and(Some(found))
}

/// Blames a full heap on incoming requests only if `socket.request.max.bytes` is high enough to accept a TLS handshake as a
/// request size. A failure in a network thread is not enough.
fn requests(model: &Model<'_>, receives: bool) -> Explanation {
    let request = model.facts.setting("socket.request.max.bytes");
    if !receives || request < TLS_HELLO_BYTES {
        let cause =
            text!("The evidence does not show what fills the heap.", "现有证据看不出是什么占满了堆。");
        return Explanation::new(cause, vec![fixes::inspect_heap()]);
    }
    let cause = text!(
        "socket.request.max.bytes={request} is so high that a TLS handshake on a plaintext port allocates 352 MiB.",
        "socket.request.max.bytes={request} 过大：明文端口上的一次 TLS 握手就会分配 352 MiB。"
    );
    let found = Explanation::new(cause, vec![fixes::refuse_handshakes()]);
    weigh(model, MemoryKind::Heap, found, Share::Unknown)
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    #[test]
    fn heap_failures_are_found_unless_the_cleaners_map_explains_them() {
        let log = "[2026-11-30 11:57:23,100] ERROR x (kafka.server.KafkaRequestHandler)\njava.lang.OutOfMemoryError: Java heap space\n";
        let found = one("heap-exhausted", &[log]).unwrap();
        assert!(found.title.en.contains("request handlers"), "{found:?}");
        assert!(found.remedies[0].action.en.contains("HeapDumpOnOutOfMemoryError"), "{found:?}");
        let log = &log.replace("kafka.server.KafkaRequestHandler", "kafka.network.Processor");
        let found = one("heap-exhausted", &[log]).unwrap();
        assert!(found.remedies.iter().all(|remedy| !remedy.action.en.contains("queued.max")), "{found:?}");
        let cleaner = "java.lang.OutOfMemoryError: Java heap space\n\tat org.apache.kafka.storage.internals.log.SkimpyOffsetMap.<init>(S.java:1)\n";
        assert!(one("heap-exhausted", &[cleaner]).is_none());
        assert!(one("heap-exhausted", &["java.lang.OutOfMemoryError: Direct buffer memory\n"]).is_none());
    }
}
