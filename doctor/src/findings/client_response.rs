//! Why a client could not allocate a response: its size was really a TLS alert, or the fetches are too large.

use super::consumer_fetch::{Fetches, is_consumer};
use super::explanation::{Explanation, Share};
use super::model::Model;
use super::owner::{involves, is_client};
use super::{Fix, decode_size, text};
use crate::evidence::{MemoryKind, OutOfMemory, Sign};
use crate::pattern::pattern;

/// The first four bytes of a TLS alert, read as a size.
const TLS_ALERT_BYTES: u64 = 0x1503_0300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    /// Plaintext was sent to a TLS listener.
    WrongProtocol,
    /// The size that the client failed to allocate was that of a real response.
    Fetched,
    /// The evidence does not show whether the size came from a TLS alert or from a real response.
    Either,
}

/// Whether the failure is in a producer or an admin client, whose responses are small.
pub(super) fn has_small_responses(failure: &OutOfMemory) -> bool {
    let small = pattern!(
        r"kafka-(?:admin-client|producer-network)-thread|(?:Producer|AdminClient) clientId|\.internals\.Sender\.|\.clients\.admin\."
    );
    let in_all_threads =
        !failure.threads.is_empty() && failure.threads.iter().all(|name| small.is_match(name));
    in_all_threads || failure.stack.iter().any(|frame| small.is_match(frame))
}

fn is_task(failure: &OutOfMemory) -> bool {
    involves(
        failure,
        pattern!(r"connector-(?:dlq-)?(?:producer|consumer|adminclient)|Worker\w*Task|task-thread-"),
    )
}

/// Classifies the response that a client could not allocate. Returns `None` if the failure was not at a response that can
/// have caused it.
pub(super) fn response(model: &Model<'_>, failure: &OutOfMemory) -> Option<Response> {
    let is_small = has_small_responses(failure);
    // If the failure has no stack, only a bogus response size explains why a producer's or admin client's thread also runs
    // out of direct memory.
    let is_reading = match failure.stack.is_empty() {
        true if is_small => {
            involves(failure, pattern!("admin-client"))
                || model.facts.failures(MemoryKind::Direct).any(|(_, other)| has_small_responses(other))
        }
        _ => involves(failure, pattern!(r"NetworkReceive\.read")),
    };
    if !is_reading || !is_client(failure) {
        return None;
    }
    let has = |sign| model.details.signs.contains(&sign);
    // A Connect worker's own clients have other settings than those of its tasks.
    let of_task = is_task(failure);
    let is_admin = involves(failure, pattern!(r"admin-client|\.admin\."));
    let works = match failure.requested {
        Some(size) if decode_size(size).is_some() => return Some(Response::WrongProtocol),
        Some(_) => true,
        None => {
            (has(Sign::Tls { of_task }) && !has(Sign::Plaintext))
                || involves(failure, pattern!("SslTransportLayer"))
                || (!is_admin && has(Sign::Connected { of_task, is_producer: is_small }))
        }
    };
    let is_first_contact = involves(
        failure,
        pattern!("SaslClientAuthenticator|ensureCoordinatorReady|awaitMetadataUpdate|TopicMetadata"),
    );
    match (works, is_small) {
        (true, true) => None,
        (true, false) => Some(Response::Fetched),
        (false, _) if is_small || is_first_contact => Some(Response::WrongProtocol),
        _ if is_consumer(failure) && Fetches::of(model).fill_the_heap(model) => Some(Response::Fetched),
        _ => Some(Response::Either),
    }
}

pub(super) fn check_protocol(failure: &OutOfMemory) -> Fix {
    let action = match is_task(failure) {
        true => text!(
            "make security.protocol match the listener for the tasks' clients too: producer.security.protocol, \
             consumer.security.protocol and admin.security.protocol in the worker's settings",
            "使任务所用客户端的 security.protocol 也与监听器一致：Worker 配置中的 producer.security.protocol、consumer.security.protocol 和 admin.security.protocol"
        ),
        false => text!(
            "make the client's security.protocol (SSL or SASL_SSL) and port match the listener",
            "使客户端的 security.protocol（SSL 或 SASL_SSL）和端口与监听器一致"
        ),
    };
    Fix::new(action, true).about("security.protocol")
}

/// The fix for a client that may have read a TLS alert as a response size, although the error does not prove it. Returns
/// `None` if that size is too small to exhaust this heap, unless the client is known to use plaintext or also ran out of
/// direct memory.
pub(super) fn protocol_fix(model: &Model<'_>, failure: &OutOfMemory) -> Option<Fix> {
    let is_guess = model.sizes.heap.is_some_and(|heap| heap > 4 * TLS_ALERT_BYTES)
        && !model.details.signs.contains(&Sign::Plaintext)
        && model.facts.failures(MemoryKind::Direct).next().is_none();
    (!is_guess).then(|| check_protocol(failure))
}

pub(super) fn wrong_protocol(model: &Model<'_>, failure: &OutOfMemory) -> Explanation {
    let cause = text!(
        "A client failed at a response that should be small, so no broker setting helps. The usual cause is plaintext sent \
         to a TLS listener: the client reads the TLS alert as a size of 336 MiB (KAFKA-4090).",
        "客户端在接收本应很小的响应时失败，Broker 的配置无济于事。常见原因是用明文连接 TLS 监听器：客户端把 TLS 告警当成 336 MiB 的长度（KAFKA-4090）。"
    );
    let found = Explanation::new(cause, protocol_fix(model, failure).into_iter().collect());
    // A TLS alert misread as a size is the cause if the error message gives that size, or if that size alone is half of the
    // heap.
    let is_sized = failure.kind == MemoryKind::Heap && !failure.stack.is_empty();
    let is_shown = failure.requested.is_some()
        || (is_sized && model.sizes.heap.is_some_and(|heap| heap <= 2 * TLS_ALERT_BYTES));
    if is_shown { found } else { model.weigh(failure.kind, found, Share::Unknown) }
}
