//! One partition of a fetch session.

use std::sync::Arc;

use weir_protocol::wire::Uuid;

/// How a request names a topic: by id from version 13 on, by name before.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKey {
    /// A topic identified by its id, as in Fetch v13 and newer.
    Id(Uuid),
    /// A topic identified by its name, as in Fetch v12 and older.
    Name(Arc<str>),
}

impl TopicKey {
    /// The length of the topic's name in bytes, or 0 if the topic is identified by id.
    pub(crate) fn name_bytes(&self) -> usize {
        match self {
            TopicKey::Id(_) => 0,
            TopicKey::Name(name) => name.len(),
        }
    }
}

/// The fetch parameters of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) topic: TopicKey,
    pub(crate) partition: i32,
    pub(crate) current_leader_epoch: i32,
    pub(crate) fetch_offset: i64,
    pub(crate) last_fetched_epoch: i32,
    pub(crate) max_bytes: i32,
    /// The follower's own log start offset.
    pub(crate) log_start_offset: i64,
}

/// A partition in a fetch session, with the offsets that were last sent to the client for it.
#[derive(Clone, Debug)]
pub(crate) struct Cached {
    pub(crate) wanted: Wanted,
    /// High watermark and log start offset of the last response that named the partition; `None` before the
    /// first.
    pub(crate) sent_offsets: Option<(i64, i64)>,
    /// Whether the partition is queued in the session's worklist, to be checked by the follower's next fetch.
    pub(crate) is_due: bool,
    /// Whether the follower's log is known not to diverge from the leader's, under the leader epoch that its
    /// fetch names.
    pub(crate) is_checked: bool,
    /// Whether the follower was outside the ISR when it was last sent records.
    pub(crate) is_catching_up: bool,
}

impl Cached {
    pub(crate) fn new(wanted: Wanted) -> Self {
        Cached { wanted, sent_offsets: None, is_due: false, is_checked: false, is_catching_up: false }
    }

    pub(super) fn key(&self) -> (&TopicKey, i32) {
        (&self.wanted.topic, self.wanted.partition)
    }
}
