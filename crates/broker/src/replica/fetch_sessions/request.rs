//! What a Fetch request asks of its session, and why that can be refused.

use super::partition::{Cached, TopicKey};

/// Longest name that a session keeps; no topic has a longer one.
pub(crate) const MAX_NAME_BYTES: usize = 249;

/// The fields of a Fetch request that concern its fetch session.
#[derive(Debug)]
pub(crate) struct SessionRequest {
    pub(crate) session_id: i32,
    pub(crate) epoch: i32,
    pub(crate) uses_topic_ids: bool,
    pub(crate) wanted: Vec<Cached>,
    pub(crate) forgotten: Vec<(TopicKey, i32)>,
    /// The number of topic names in the request for which no topic exists.
    pub(crate) own_names: usize,
    /// Identifies the principal that owns the fetch session. To any other principal, the session appears not
    /// to exist.
    pub(crate) owner: u64,
}

impl SessionRequest {
    /// Whether the request has a topic name that is too long for a fetch session to keep.
    pub(super) fn is_too_long(&self) -> bool {
        self.wanted.iter().any(|it| it.wanted.topic.name_bytes() > MAX_NAME_BYTES)
    }
}

/// Why a request cannot use the session it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionError {
    /// The fetch session does not exist: it was evicted, closed or never created.
    NotFound,
    /// The session would grow beyond `max.fetch.session.partitions` and has been closed.
    Full,
    /// The request's fetch session epoch is not the one that the session expects next.
    InvalidEpoch,
    /// The request is of a version that names topics by id where the session names them by name, or the
    /// reverse.
    TopicIdMode,
}
