//! One fetch session: its partitions, its epoch, and the order in which the partitions are served.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::partition::{Cached, TopicKey};
use super::request::{SessionError, SessionRequest};
use super::worklist::Worklist;
use crate::replica::subscription::Subscription;

/// The size charged for a fetch session itself and its slot, in units of one cached partition.
pub(super) const SESSION_UNITS: usize = 3;
/// The size charged for a topic name that a fetch session must store itself because no such topic exists, in
/// units of one cached partition.
pub(super) const NAME_UNITS: usize = 3;
/// Up to this many new partitions are inserted into a fetch session one by one; more are merged in one sort.
const FEW: usize = 16;

/// One session. Its lock is held while a response is put together, never across a wait.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: i32,
    pub(crate) uses_topic_ids: bool,
    /// It is 0 once the session has ended.
    next_epoch: i32,
    /// The fetch session's partitions, sorted by topic and index. A session that serves only one request
    /// keeps them in the client's order.
    pub(super) partitions: Vec<Cached>,
    /// The number of topic names that the fetch session stores itself, because no such topic exists.
    own_names: usize,
    start: usize,
    /// The partitions that the next fetch must check. Only a follower's session has this list, which is
    /// dropped when the partitions' positions in the session change.
    worklist: Option<Box<Worklist>>,
    /// For a consumer's session, tracks which partitions have changed. A follower's session uses `worklist`
    /// instead.
    subscription: Option<Subscription>,
}

impl Session {
    /// Creates a session with the partitions of a full fetch. It has no id yet.
    pub(super) fn new(request: SessionRequest) -> Self {
        Session {
            id: 0,
            uses_topic_ids: request.uses_topic_ids,
            next_epoch: 1,
            partitions: request.wanted,
            own_names: request.own_names,
            start: 0,
            worklist: None,
            subscription: None,
        }
    }

    /// Frees the partitions. A fetch that still waits on the session gets an empty response.
    pub(super) fn end(&mut self) {
        (self.partitions, self.worklist, self.subscription) = (Vec::new(), None, None);
        self.next_epoch = 0;
    }

    pub(super) fn unsubscribe(&mut self) {
        self.subscription = None;
    }

    /// The number of the request's partitions that the session does not have.
    pub(super) fn count_new(&self, request: &SessionRequest) -> usize {
        request.wanted.iter().filter(|it| self.find(&it.wanted.topic, it.wanted.partition).is_err()).count()
    }

    fn find(&self, topic: &TopicKey, partition: i32) -> Result<usize, usize> {
        self.partitions.binary_search_by(|cached| cached.key().cmp(&(topic, partition)))
    }

    pub(super) fn check(&self, request: &SessionRequest) -> Result<(), SessionError> {
        match self.next_epoch {
            0 => Err(SessionError::NotFound),
            epoch if epoch != request.epoch => Err(SessionError::InvalidEpoch),
            // A request must identify topics as its session does, by id or by name. That holds even if it
            // names no topic, because its response would.
            _ if self.uses_topic_ids != request.uses_topic_ids => Err(SessionError::TopicIdMode),
            _ => Ok(()),
        }
    }

    /// Applies an incremental fetch. Returns the subscription that this outdates, which the caller drops
    /// after unlocking, because that visits all of its partitions.
    pub(super) fn merge(&mut self, request: SessionRequest, added: usize) -> Option<Subscription> {
        self.own_names += request.own_names;
        let moves_positions = added > 0 || !request.forgotten.is_empty();
        let outdated = self.subscription.take_if(|_| moves_positions);
        // Java's consumer removes a partition while it has records of it. The next partition must still come
        // first.
        let last_served = moves_positions.then(|| self.last_served()).flatten();
        self.put(request.wanted, added);
        self.forget(request.forgotten);
        if let Some((topic, partition)) = last_served {
            self.start = self.find(&topic, partition).map_or_else(|next| next, |at| at + 1);
        }
        self.next_epoch = self.next_epoch.checked_add(1).unwrap_or(1);
        outdated
    }

    /// Adds or updates the partitions that a request names. If one is named twice, the last entry wins. Many
    /// new partitions are merged in one sort, because inserting each would move all that follow it.
    fn put(&mut self, wanted: Vec<Cached>, added: usize) {
        let mut new = Vec::with_capacity(added);
        for Cached { wanted, .. } in wanted {
            match self.find(&wanted.topic, wanted.partition) {
                Ok(at) => {
                    (self.partitions[at].wanted, self.partitions[at].is_checked) = (wanted, false);
                    if let Some(worklist) = &mut self.worklist {
                        Worklist::add(&mut worklist.due, &mut self.partitions, at as u32);
                    }
                    self.subscription.iter().for_each(|it| it.mark(at));
                }
                Err(_) => new.push(Cached::new(wanted)),
            }
        }
        if new.is_empty() {
            return;
        }
        self.worklist = None;
        sort(&mut new);
        let spare = self.partitions.capacity() - self.partitions.len();
        if new.len() > spare {
            self.partitions.reserve_exact(new.len().max(1 + self.partitions.len() / 8));
        }
        if new.len() > FEW {
            self.partitions.append(&mut new);
            self.partitions.sort_unstable_by(|a, b| a.key().cmp(&b.key()));
        }
        for cached in new {
            let (Ok(at) | Err(at)) = self.find(&cached.wanted.topic, cached.wanted.partition);
            self.partitions.insert(at, cached);
        }
    }

    fn forget(&mut self, mut forgotten: Vec<(TopicKey, i32)>) {
        if forgotten.is_empty() {
            return;
        }
        self.worklist = None;
        forgotten.sort_unstable();
        let is_forgotten = |cached: &Cached| {
            forgotten.binary_search_by(|(topic, partition)| (topic, *partition).cmp(&cached.key())).is_ok()
        };
        self.partitions.retain(|cached| !is_forgotten(cached));
        // Shrink the session's partition list, because the memory of the removed partitions is no longer
        // charged.
        let most = self.partitions.len() + self.partitions.len() / 8 + 1;
        if self.partitions.capacity() > most {
            self.partitions.shrink_to_fit();
        }
    }

    /// Sorts the partitions. If one is named twice, the last entry wins.
    pub(super) fn sort(&mut self) {
        sort(&mut self.partitions);
        self.partitions.shrink_to_fit();
    }

    pub(crate) fn len(&self) -> usize {
        self.partitions.len()
    }

    pub(super) fn units(&self) -> usize {
        SESSION_UNITS + self.partitions.len() + self.own_names * NAME_UNITS
    }

    /// The total bytes of the topic names in a response that covers all partitions of this fetch session.
    pub(crate) fn name_bytes(&self) -> usize {
        if self.uses_topic_ids {
            return 0;
        }
        self.partitions
            .chunk_by(|a, b| a.wanted.topic == b.wanted.topic)
            .filter_map(<[Cached]>::first)
            .map(|first| first.wanted.topic.name_bytes())
            .sum()
    }

    /// Returns the partitions of a consumer's fetch session, their indexes in the order in which this
    /// response should serve them, and the tracker of which ones have changed.
    pub(in crate::replica) fn visit(&mut self) -> (&[Cached], [Range<usize>; 2], &mut Subscription) {
        let count = self.partitions.len();
        let start = self.start.checked_rem(count).unwrap_or(0);
        (
            &self.partitions,
            [start..count, 0..start],
            self.subscription.get_or_insert_with(|| Subscription::new(count)),
        )
    }

    /// Returns the partitions of a follower's session, and its list of those that need checking. A new list
    /// begins with all partitions.
    pub(crate) fn worklist(&mut self) -> (&mut [Cached], &mut Worklist) {
        let worklist = self.worklist.get_or_insert_with(|| Box::new(Worklist::new(&mut self.partitions)));
        (&mut self.partitions, worklist)
    }

    /// Starts the next response after the partition at `position`, which is the last that returned data in
    /// this response or that fitted into it.
    pub(crate) fn rotate_after(&mut self, position: usize) {
        self.start = position + 1;
    }

    fn last_served(&self) -> Option<(TopicKey, i32)> {
        let Cached { wanted, .. } = self.partitions.get(self.start.checked_sub(1)?)?;
        Some((wanted.topic.clone(), wanted.partition))
    }

    /// Records in the fetch session which offsets were sent to the client for a partition. With `None`, the
    /// next response includes the partition again.
    pub(crate) fn note_sent(&mut self, topic: &TopicKey, partition: i32, sent_offsets: Option<(i64, i64)>) {
        if let Ok(at) = self.find(topic, partition) {
            self.partitions[at].sent_offsets = sent_offsets;
        }
    }
}

/// Sorts a fetch session's partitions. If a partition is listed twice, its last entry is kept.
fn sort(partitions: &mut Vec<Cached>) {
    partitions.reverse();
    // The sort is stable, so the entry that was named last is now first among its duplicates, and it is the
    // one that is kept.
    partitions.sort_by(|a, b| a.key().cmp(&b.key()));
    partitions.dedup_by(|a, b| a.key() == b.key());
}

/// How a Fetch request is to be served with respect to fetch sessions.
#[derive(Clone, Debug)]
pub(crate) enum Context {
    /// The fetch uses no session, so the response lists every requested partition. A temporary session holds
    /// the partitions for this request only.
    Sessionless(Arc<Mutex<Session>>),
    /// A new fetch session. Every requested partition is in the response and is stored in the session.
    Full(Arc<Mutex<Session>>),
    /// The request continues an existing fetch session, so the response has only the partitions that changed.
    Incremental(Arc<Mutex<Session>>),
}

impl Context {
    /// The fetch session that holds the partitions to serve.
    pub(crate) fn session(&self) -> &Arc<Mutex<Session>> {
        match self {
            Context::Sessionless(session) | Context::Full(session) | Context::Incremental(session) => session,
        }
    }

    /// The session id to put into the response; 0 for none.
    pub(crate) fn session_id(&self) -> i32 {
        match self {
            Context::Sessionless(_) => 0,
            Context::Full(session) | Context::Incremental(session) => session.lock().id,
        }
    }
}
