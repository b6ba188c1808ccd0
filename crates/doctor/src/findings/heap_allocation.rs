//! Explains a heap failure by the allocation that failed, from the thread that a dump shows.

use super::client_response::{check_protocol, wrong_protocol};
use super::{Fix, Text, decode_size, exact, fixes, human, known_cause, text};
use crate::catalog::{Area, Process, is_kafka};
use crate::causes::describe::working_on;
use crate::causes::heap::{Measured, as_logged};
use crate::causes::response::{Response, response};
use crate::fixes::explanation::Explanation;
use crate::fixes::{HEAP, To, sizing};
use crate::graph::{FailedThread, Holder, short_step};
use crate::model::owner::involves;
use crate::pattern::pattern;

/// Any text, read as a size, gives at least this much.
const LEAST_TEXT_BYTES: u64 = u32::from_be_bytes([b' ', 0, 0, 0]) as u64;

fn subject(thread: &FailedThread) -> Option<Explanation> {
    let name = working_on(thread)?;
    Some(Explanation::says(text!("The thread was working for {name}.", "该线程当时在处理{name}。"; name)))
}

/// Explains a requested size that is really the start of another protocol. That is the cause however full the heap was.
pub(super) fn foreign(found: &Measured<'_>, thread: &FailedThread) -> Option<Explanation> {
    let (size, failure) = (thread.requested_bytes?, as_logged(thread));
    let Some(what) = decode_size(size) else { return implausible(found, size) };
    let cause = text!(
        "The size of {bytes} bytes ({size}) is really the start of {what}: the two ends of the connection use different protocols.",
        "{bytes} 字节（{size}）并不是长度，而是 {what}的开头：连接两端使用的协议不同。",
        bytes = exact(size), size = human(size); what
    );
    let fix = match found.holders.configuration.process {
        Process::Broker if involves(&failure, pattern!(r"NetworkClient\.poll")) => {
            Fix::new(fixes::agree_on_protocols(), true)
        }
        Process::Broker => fixes::refuse_handshakes(),
        _ if what.en.contains("TLS") => check_protocol(Some(&failure)),
        _ => correct_port(),
    };
    Some(Explanation::new(cause, vec![fix]).and(subject(thread)))
}

fn correct_port() -> Fix {
    let action = text!(
        "correct the port in bootstrap.servers or advertised.listeners, which is not a Kafka listener; then check security.protocol",
        "更正 bootstrap.servers 或 advertised.listeners 中的端口（它不是 Kafka 监听器），再检查 security.protocol"
    );
    Fix::new(action, true)
}

/// Explains the size of a response that matches no known protocol, but is far above what the client asked for.
fn implausible(found: &Measured<'_>, size: u64) -> Option<Explanation> {
    let configuration = &found.holders.configuration;
    let asked = configuration.number("fetch.max.bytes").map_or(0, i64::unsigned_abs);
    (configuration.process != Process::Broker && size >= LEAST_TEXT_BYTES && size / 2 > asked).then(|| {
        let cause = text!(
            "The client asked for no response of that size, so {size:#010x} is probably the start of another protocol.",
            "客户端没有请求过这么大的响应，因此 {size:#010x} 很可能是另一种协议的开头。"
        );
        Explanation::new(cause, vec![correct_port()])
    })
}

/// Says which code needs a holder that is not in the table, if the holder's own class was allocating at the failure.
pub(super) fn filler(found: &Measured<'_>, holder: &Holder) -> Option<Explanation> {
    let (class, _) = holder.field.rsplit_once('.').filter(|_| holder.known.is_none())?;
    let is_own = |frame: &&str| frame.rsplit_once('.').is_some_and(|(declaring, _)| declaring == class);
    let callers = found.holders.failed_thread.as_ref()?.callers().skip_while(|frame| !is_own(frame));
    let callers: Vec<_> = callers.take(3).map(short_step).collect();
    (is_kafka(class) && !callers.is_empty()).then(|| {
        let callers = callers.join(" ← ");
        Explanation::says(text!("The failed thread was in {callers}.", "失败的线程当时位于 {callers}。"))
    })
}

pub(super) fn check_size(method: &str) -> Fix {
    let check = text!(
        "check the size that {method} allocates; if it is right, raise -Xmx",
        "检查 {method} 申请的大小；若无误，则提高 -Xmx"
    );
    Fix::new(check, true).moves(HEAP, To::Higher)
}

/// Says what an allocation that was too large for the free heap was for, and how to shrink it.
pub(super) fn too_large(found: &Measured<'_>, thread: &FailedThread) -> Explanation {
    let (model, failure) = (found.model, as_logged(thread));
    if response(model, &failure) == Some(Response::WrongProtocol) {
        return wrong_protocol(model, &failure);
    }
    let of_broker = || known_cause::of_stack(Area::Heap, &failure).filter(|row| row.is_of_broker());
    if let Some(row) = found.allocated_for(thread).or_else(of_broker) {
        let holder = found.holders.largest.iter().find(|holder| holder.key() == row.id);
        return sizing::of(found, row, holder).and(subject(thread));
    }
    let mut callers: Vec<_> = thread.callers().map(short_step).collect();
    callers.dedup();
    let Some(method) = callers.first() else {
        return Explanation::new(
            text!("Its stack shows only the JDK.", "其堆栈中只有 JDK。"),
            vec![fixes::inspect_heap()],
        );
    };
    let mut remedies =
        known_cause::by_stack(model, Area::Heap, &failure).map_or(Vec::new(), |known| known.remedies);
    remedies.retain(|fix| *fix != fixes::inspect_heap());
    remedies.push(check_size(method));
    let callers = Text::verbatim(callers[..callers.len().min(3)].join(" ← "));
    Explanation::new(text!("It was made in {callers}.", "该分配发生在 {callers}。"; callers), remedies)
        .and(subject(thread))
}
