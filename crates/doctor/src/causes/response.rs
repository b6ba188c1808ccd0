//! Decides why a client could not allocate a response: its size was really a TLS alert, or the fetches are too large.

use super::fetches::Fetches;
use crate::evidence::{MemoryKind, OutOfMemory, Sign};
use crate::model::owner::{involves, is_client, is_consumer};
use crate::model::{Model, decode_size};
use crate::pattern::pattern;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// Plaintext was sent to a TLS listener.
    WrongProtocol,
    /// The size that the client failed to allocate was that of a real response.
    Fetched,
    /// The evidence does not show whether the size came from a TLS alert or from a real response.
    Either,
}

/// Whether the failure is in a producer or an admin client, whose responses are small.
pub(crate) fn has_small_responses(failure: &OutOfMemory) -> bool {
    let small = pattern!(
        r"kafka-(?:admin-client|producer-network)-thread|(?:Producer|AdminClient) clientId|\.internals\.Sender\.|\.clients\.admin\."
    );
    let in_all_threads =
        !failure.threads.is_empty() && failure.threads.iter().all(|name| small.is_match(name));
    in_all_threads || failure.stack.iter().any(|frame| small.is_match(frame))
}

pub(crate) fn is_task(failure: &OutOfMemory) -> bool {
    involves(
        failure,
        pattern!(r"connector-(?:dlq-)?(?:producer|consumer|adminclient)|Worker\w*Task|task-thread-"),
    )
}

/// Classifies the response that a client could not allocate. Returns `None` if the failure was not at a response that can
/// have caused it.
pub(crate) fn response(model: &Model<'_>, failure: &OutOfMemory) -> Option<Response> {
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
