//! Explains a heap failure by the allocation that failed, from the thread that a dump shows.

use super::client_response::{Response, check_protocol, has_small_responses, response, wrong_protocol};
use super::explanation::Explanation;
use super::heap_holders::Measured;
use super::owner::involves;
use super::{Remedy, Text, decode_size, exact, fixes, heap_fixes, human, known_owner, text};
use crate::evidence::{MemoryKind, OutOfMemory, Repeats, ThreadRole};
use crate::graph::{FailedThread, short_step};
use crate::known_holders::{KnownHolder, Process};
use crate::known_owners::Area;
use crate::pattern::pattern;
use crate::report::holders::named;

/// The failure as a log would report it, so that the rules for logs apply to a dump too.
fn as_logged(thread: &FailedThread) -> OutOfMemory {
    OutOfMemory {
        kind: MemoryKind::Heap,
        requested: thread.requested_bytes,
        allocated: None,
        limit: None,
        role: thread.stack.iter().find_map(|frame| ThreadRole::of_frame(frame)).unwrap_or(ThreadRole::Other),
        threads: thread.name.iter().cloned().collect(),
        repeats: Repeats::at(0),
        message: String::new(),
        stack: thread.stack.clone(),
    }
}

fn subject(thread: &FailedThread) -> Option<Explanation> {
    let name = named(thread.subject.as_ref()?);
    Some(Explanation::says(text!("The thread was working for the {name}.", "该线程当时在处理{name}。"; name)))
}

/// The known holder for which the thread was allocating.
pub(super) fn row(found: &Measured<'_>, thread: &FailedThread) -> Option<&'static KnownHolder> {
    KnownHolder::allocated_by(found.holders.configuration.process, &thread.callers().collect::<Vec<_>>())
        .filter(|_| !has_small_responses(&as_logged(thread)))
}

/// Explains a requested size that is really the start of another protocol. That is the cause however full the heap was.
pub(super) fn foreign(found: &Measured<'_>, thread: &FailedThread) -> Option<Explanation> {
    let (size, failure) = (thread.requested_bytes?, as_logged(thread));
    let what = decode_size(size)?;
    let cause = text!(
        "The size of {bytes} bytes ({size}) is really the start of {what}: the two ends of the connection use different protocols.",
        "{bytes} 字节（{size}）并不是长度，而是 {what}的开头：连接两端使用的协议不同。",
        bytes = exact(size), size = human(size); what
    );
    let fix = match found.holders.configuration.process {
        Process::Broker if involves(&failure, pattern!(r"NetworkClient\.poll")) => {
            Remedy::new(super::heap_owner::agree_on_protocols(), true)
        }
        Process::Broker => super::heap_exhausted::refuse_handshakes(),
        _ if what.en.contains("TLS") => check_protocol(&failure),
        _ => Remedy::new(
            text!(
                "correct the port in bootstrap.servers or advertised.listeners, which is not a Kafka listener; then check security.protocol",
                "更正 bootstrap.servers 或 advertised.listeners 中的端口（它不是 Kafka 监听器），再检查 security.protocol"
            ),
            true,
        ),
    };
    Some(Explanation::new(cause, vec![fix]).and(subject(thread)))
}

/// Says what an allocation that was too large for the free heap was for, and how to shrink it.
pub(super) fn too_large(found: &Measured<'_>, thread: &FailedThread) -> Explanation {
    let (model, failure) = (found.model, as_logged(thread));
    if response(model, &failure) == Some(Response::WrongProtocol) {
        return wrong_protocol(model, &failure);
    }
    if let Some(row) = row(found, thread) {
        let holder = found.holders.largest.iter().find(|holder| holder.key() == row.id);
        return heap_fixes::of(found, row, holder).and(subject(thread));
    }
    let mut callers: Vec<_> = thread.callers().map(short_step).collect();
    callers.dedup();
    let Some(method) = callers.first() else {
        return Explanation::new(
            text!("Its stack shows only the JDK.", "其堆栈中只有 JDK。"),
            vec![fixes::inspect_heap()],
        );
    };
    let check = text!(
        "check the size that {method} allocates; if it is right, raise -Xmx",
        "检查 {method} 申请的大小；若无误，则提高 -Xmx"
    );
    let mut remedies =
        known_owner::by_stack(model, Area::Heap, &failure).map_or(Vec::new(), |known| known.remedies);
    remedies.retain(|fix| *fix != fixes::inspect_heap());
    remedies.push(Remedy::new(check, true));
    let callers = Text::verbatim(callers[..callers.len().min(3)].join(" ← "));
    Explanation::new(text!("It was made in {callers}.", "该分配发生在 {callers}。"; callers), remedies)
        .and(subject(thread))
}
