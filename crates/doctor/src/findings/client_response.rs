//! The explanation and the fix for a client that reads a TLS alert as the size of a response.

use super::{Fix, Model, text};
use crate::causes::response::is_task;
use crate::evidence::{MemoryKind, OutOfMemory, Sign};
use crate::fixes::explanation::{Explanation, Share, weigh};

/// The first four bytes of a TLS alert, read as a size.
const TLS_ALERT_BYTES: u64 = 0x1503_0300;

pub(super) fn check_protocol(failure: Option<&OutOfMemory>) -> Fix {
    let action = match failure.is_some_and(is_task) {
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
    (!is_guess).then(|| check_protocol(Some(failure)))
}

pub(super) fn wrong_protocol(model: &Model<'_>, failure: &OutOfMemory) -> Explanation {
    let cause = text!(
        "The usual cause is plaintext sent to a TLS listener. The client then reads the TLS alert as the size of a response, \
         336 MiB (KAFKA-4090).",
        "常见原因是用明文连接 TLS 监听器。客户端随后把 TLS 告警当成 336 MiB 的响应长度（KAFKA-4090）。"
    );
    let found = Explanation::new(cause, protocol_fix(model, failure).into_iter().collect());
    // A TLS alert misread as a size is the cause if the error message gives that size, or if that size alone is half of the
    // heap.
    let is_sized = failure.kind == MemoryKind::Heap && !failure.stack.is_empty();
    let is_shown = failure.requested.is_some()
        || (is_sized && model.sizes.heap.is_some_and(|heap| heap <= 2 * TLS_ALERT_BYTES));
    if is_shown { found } else { weigh(model, failure.kind, found, Share::Unknown) }
}
