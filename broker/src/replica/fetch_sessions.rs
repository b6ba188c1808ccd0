//! Incremental fetch sessions (KIP-227): what a client asked for is kept, so that later requests and responses name
//! only what changed.
//!
//! Method: a session is a sorted list of partitions with the offsets last sent for each. The list is visited from a rotating
//! start position, so that a small `max_bytes` starves no partition. Sessions are limited by slots
//! (`max.incremental.fetch.session.cache.slots`) and by total units (`max.fetch.session.partitions`). A partition is one
//! unit. The session itself, and each name of a topic that does not exist, are a few more. When either limit is reached, the
//! longest-idle session is evicted if it has been idle for two minutes. Otherwise the new client is served without a
//! session.
//!
//! Invariant: the units of all sessions together are covered by a lease. Lock order: the table, then a session.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use foldhash::HashMap;
use imbl::OrdMap;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};
use weir_budget::{Budget, Holder, Lease};
use weir_metadata::properties::keys;
use weir_protocol::wire::Uuid;

use super::leader::Inbox;
use super::subscription::{POSITION_BYTES, Subscription};
use crate::plan::SESSION_PARTITION_BYTES;

/// A fetch session that has been idle for this long may be evicted to make room for another, as in Kafka.
const MIN_EVICTION: Duration = Duration::from_secs(120);
const UNSUBSCRIBE_AFTER: Duration = Duration::from_secs(10);
/// The size charged for a fetch session itself and its slot, in units of one cached partition.
const SESSION_UNITS: usize = 3;
/// The size charged for a topic name that a fetch session must store itself because no such topic exists, in units of one
/// cached partition.
const NAME_UNITS: usize = 3;
/// Up to this many new partitions are inserted into a fetch session one by one; more are merged in one sort.
const FEW: usize = 16;
/// Longest name that a session keeps; no topic has a longer one.
pub(crate) const MAX_NAME_BYTES: usize = 249;
/// The memory for one partition in a follower session's list of partitions to check ([`Worklist`]) and in its list of
/// changed partitions.
pub(crate) const AGENDA_BYTES: usize = 2 * size_of::<u32>() + size_of::<bool>();
/// Fetch sessions keep the names of deleted topics in memory. A tenth of what the memory plan allows for sessions is for
/// those names.
const _: () = assert!(SESSION_PARTITION_BYTES as usize >= size_of::<Cached>() * 9 / 8 + 16 + POSITION_BYTES);
const _: () = assert!(AGENDA_BYTES <= POSITION_BYTES);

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
    /// High watermark and log start offset of the last response that named the partition; `None` before the first.
    pub(crate) sent_offsets: Option<(i64, i64)>,
    /// Whether the partition is queued in [`Worklist::due`] to be checked by the follower's next fetch.
    pub(crate) is_due: bool,
    /// Whether the follower's log is known not to diverge from the leader's, under the leader epoch that its fetch names.
    pub(crate) is_checked: bool,
    /// Whether the follower was outside the ISR when it was last sent records.
    pub(crate) is_catching_up: bool,
}

impl Cached {
    pub(crate) fn new(wanted: Wanted) -> Self {
        Cached { wanted, sent_offsets: None, is_due: false, is_checked: false, is_catching_up: false }
    }

    fn key(&self) -> (&TopicKey, i32) {
        (&self.wanted.topic, self.wanted.partition)
    }
}

/// The partitions that the next Fetch response to a follower may have to include, identified by their positions in the fetch
/// session.
#[derive(Debug)]
pub(crate) struct Worklist {
    pub(crate) inbox: Arc<Inbox>,
    /// The positions in the fetch session of the partitions that need to be read, in the order in which they are served.
    pub(crate) due: Vec<u32>,
    /// Whether the last response had no room for the next partition that is catching up.
    pub(crate) owes_catch_up: bool,
    swept: Option<Instant>,
}

impl Worklist {
    fn add(due: &mut Vec<u32>, partitions: &mut [Cached], slot: u32) {
        if !std::mem::replace(&mut partitions[slot as usize].is_due, true) {
            due.push(slot);
        }
    }

    /// Whether it is time for the follower's fetch to check all partitions of its session again, and not only the changed
    /// ones.
    pub(crate) fn begins_sweep(&mut self, now: Instant, every: Duration) -> bool {
        let is_time = self.swept.is_none_or(|swept| now.duration_since(swept) >= every);
        if is_time {
            self.swept = Some(now);
        }
        is_time
    }

    /// Queues the fetch session's changed partitions for the next response to the follower, or every partition if `all` is
    /// set.
    pub(crate) fn collect(&mut self, partitions: &mut [Cached], all: bool) {
        self.inbox.drain(|slot| Self::add(&mut self.due, partitions, slot));
        if all {
            (0..partitions.len() as u32).for_each(|slot| Self::add(&mut self.due, partitions, slot));
        }
    }
}

/// One session. Its lock is held while a response is put together, never across a wait.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: i32,
    pub(crate) uses_topic_ids: bool,
    /// It is 0 once the session has ended.
    next_epoch: i32,
    /// The fetch session's partitions, sorted by topic and index. A session that serves only one request keeps them in the
    /// client's order.
    partitions: Vec<Cached>,
    /// The number of topic names that the fetch session stores itself, because no such topic exists.
    own_names: usize,
    start: usize,
    /// The partitions that the next fetch must check. Only a follower's session has this list, which is dropped when the
    /// partitions' positions in the session change.
    worklist: Option<Box<Worklist>>,
    /// For a consumer's session, tracks which partitions have changed. A follower's session uses `worklist` instead.
    subscription: Option<Subscription>,
}

impl Session {
    fn find(&self, topic: &TopicKey, partition: i32) -> Result<usize, usize> {
        self.partitions.binary_search_by(|cached| cached.key().cmp(&(topic, partition)))
    }

    fn check(&self, request: &SessionRequest) -> Result<(), SessionError> {
        match self.next_epoch {
            0 => Err(SessionError::NotFound),
            epoch if epoch != request.epoch => Err(SessionError::InvalidEpoch),
            // A request must identify topics as its session does, by id or by name. That holds even if it names no topic,
            // because its response would.
            _ if self.uses_topic_ids != request.uses_topic_ids => Err(SessionError::TopicIdMode),
            _ => Ok(()),
        }
    }

    /// Applies an incremental fetch. Returns the subscription that this outdates, which the caller drops after unlocking,
    /// because that visits all of its partitions.
    fn merge(&mut self, request: SessionRequest, added: usize) -> Option<Subscription> {
        self.own_names += request.own_names;
        let moves_positions = added > 0 || !request.forgotten.is_empty();
        let outdated = self.subscription.take_if(|_| moves_positions);
        // Java's consumer removes a partition while it has records of it. The next partition must still come first.
        let last_served = moves_positions.then(|| self.last_served()).flatten();
        self.put(request.wanted, added);
        self.forget(request.forgotten);
        if let Some((topic, partition)) = last_served {
            self.start = self.find(&topic, partition).map_or_else(|next| next, |at| at + 1);
        }
        self.next_epoch = self.next_epoch.checked_add(1).unwrap_or(1);
        outdated
    }

    /// Adds or updates the partitions that a request names. If one is named twice, the last entry wins. Many new partitions
    /// are merged in one sort, because inserting each would move all that follow it.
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
        // Shrink the session's partition list, because the memory of the removed partitions is no longer charged.
        let most = self.partitions.len() + self.partitions.len() / 8 + 1;
        if self.partitions.capacity() > most {
            self.partitions.shrink_to_fit();
        }
    }

    /// Sorts the partitions. If one is named twice, the last entry wins.
    fn sort(&mut self) {
        sort(&mut self.partitions);
        self.partitions.shrink_to_fit();
    }

    pub(crate) fn len(&self) -> usize {
        self.partitions.len()
    }

    fn units(&self) -> usize {
        units(self.partitions.len(), self.own_names)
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

    /// Returns the partitions of a consumer's fetch session, their indexes in the order in which this response should serve
    /// them, and the tracker of which ones have changed.
    pub(super) fn visit(&mut self) -> (&[Cached], [Range<usize>; 2], &mut Subscription) {
        let count = self.partitions.len();
        let start = self.start.checked_rem(count).unwrap_or(0);
        (
            &self.partitions,
            [start..count, 0..start],
            self.subscription.get_or_insert_with(|| Subscription::new(count)),
        )
    }

    /// Returns the partitions of a follower's session, and its list of those that need checking. A new list begins with all
    /// partitions.
    pub(crate) fn worklist(&mut self) -> (&mut [Cached], &mut Worklist) {
        let worklist = self.worklist.get_or_insert_with(|| {
            let count = self.partitions.len();
            self.partitions.iter_mut().for_each(|cached| cached.is_due = false);
            Box::new(Worklist {
                inbox: Arc::new(Inbox::new(count)),
                due: Vec::with_capacity(count),
                owes_catch_up: false,
                swept: None,
            })
        });
        (&mut self.partitions, worklist)
    }

    /// Starts the next response after the partition at `position`, which is the last that returned data in this response or
    /// that fitted into it.
    pub(crate) fn rotate_after(&mut self, position: usize) {
        self.start = position + 1;
    }

    fn last_served(&self) -> Option<(TopicKey, i32)> {
        let Cached { wanted, .. } = self.partitions.get(self.start.checked_sub(1)?)?;
        Some((wanted.topic.clone(), wanted.partition))
    }

    /// Records in the fetch session which offsets were sent to the client for a partition. With `None`, the next response
    /// includes the partition again.
    pub(crate) fn note_sent(&mut self, topic: &TopicKey, partition: i32, sent_offsets: Option<(i64, i64)>) {
        if let Ok(at) = self.find(topic, partition) {
            self.partitions[at].sent_offsets = sent_offsets;
        }
    }
}

/// Sorts a fetch session's partitions. If a partition is listed twice, its last entry is kept.
fn sort(partitions: &mut Vec<Cached>) {
    partitions.reverse();
    // The sort is stable, so the entry that was named last is now first among its duplicates, and it is the one that is
    // kept.
    partitions.sort_by(|a, b| a.key().cmp(&b.key()));
    partitions.dedup_by(|a, b| a.key() == b.key());
}

fn units(partitions: usize, own_names: usize) -> usize {
    SESSION_UNITS + partitions + own_names * NAME_UNITS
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
    /// The request is of a version that names topics by id where the session names them by name, or the reverse.
    TopicIdMode,
}

/// How a Fetch request is to be served with respect to fetch sessions.
#[derive(Clone, Debug)]
pub(crate) enum Context {
    /// The fetch uses no session, so the response lists every requested partition. A temporary session holds the partitions
    /// for this request only.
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

#[derive(Debug)]
struct Entry {
    session: Arc<Mutex<Session>>,
    owner: u64,
    last_used: Mutex<Instant>,
}

/// The sessions by id, for requests to find without a lock. It changes only under the table's lock.
type Index = Arc<ArcSwap<OrdMap<i32, Arc<Entry>>>>;

#[derive(Debug)]
struct Slot {
    entry: Arc<Entry>,
    partitions: usize,
    units: usize,
}

#[derive(Debug)]
struct Table {
    /// The memory lease that covers all fetch sessions. Their total size is counted in `units`.
    lease: Lease,
    slots: HashMap<i32, Slot>,
    index: Index,
    partitions: usize,
    units: usize,
    evictions: u64,
}

/// All fetch sessions of this broker, and the limits on them.
#[derive(Debug)]
pub(crate) struct FetchSessions {
    max_slots: usize,
    max_units: usize,
    table: RwLock<Table>,
    index: Index,
}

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
    /// Identifies the principal that owns the fetch session. To any other principal, the session appears not to exist.
    pub(crate) owner: u64,
}

impl SessionRequest {
    /// Whether the request has a topic name that is too long for a fetch session to keep.
    fn is_too_long(&self) -> bool {
        self.wanted.iter().any(|it| it.wanted.topic.name_bytes() > MAX_NAME_BYTES)
    }
}

/// The number of cached sessions, the number of their partitions, and the number of evictions since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionStats {
    pub(crate) sessions: usize,
    pub(crate) partitions: usize,
    pub(crate) evictions: u64,
}

/// The fetch session mode in which a request is served, and the name of the broker property whose limit denied it a session,
/// if any.
pub(crate) type Begun = (Context, Option<&'static str>);

impl FetchSessions {
    /// Creates an empty session cache with the limits of the memory plan.
    pub(crate) fn new(max_slots: usize, max_units: usize, budget: &Budget) -> Self {
        let lease = budget.empty_lease(Holder::new("fetch sessions", 0));
        let index = Index::default();
        let table = Table {
            lease,
            index: Arc::clone(&index),
            slots: HashMap::default(),
            partitions: 0,
            units: 0,
            evictions: 0,
        };
        FetchSessions { max_slots, max_units, table: RwLock::new(table), index }
    }

    pub(crate) fn stats(&self) -> SessionStats {
        let table = self.table.read();
        SessionStats { sessions: table.slots.len(), partitions: table.partitions, evictions: table.evictions }
    }

    /// The limits on the number of fetch sessions and on their total size in accounting units.
    pub(crate) fn limits(&self) -> (usize, usize) {
        (self.max_slots, self.max_units)
    }

    /// Finds or creates the fetch session for a Fetch request. `new_id` generates random ids for new sessions.
    pub(crate) fn begin(
        &self,
        request: SessionRequest,
        now: Instant,
        mut new_id: impl FnMut() -> i32,
    ) -> Result<Begun, SessionError> {
        const FINAL_EPOCH: i32 = -1;
        const INITIAL_EPOCH: i32 = 0;
        if request.epoch == FINAL_EPOCH || request.epoch == INITIAL_EPOCH {
            let cannot_be_kept = request.is_too_long();
            let mut session = Session {
                id: 0,
                uses_topic_ids: request.uses_topic_ids,
                next_epoch: 1,
                partitions: request.wanted,
                own_names: request.own_names,
                start: 0,
                worklist: None,
                subscription: None,
            };
            let sessionless = |session| Context::Sessionless(Arc::new(Mutex::new(session)));
            let is_kept = request.epoch == INITIAL_EPOCH && !cannot_be_kept;
            if is_kept {
                session.sort();
            } else if request.session_id == 0 {
                return Ok((sessionless(session), None));
            }
            let mut table = self.write();
            if table.slots.get(&request.session_id).is_some_and(|slot| slot.entry.owner == request.owner) {
                table.remove(request.session_id);
            }
            if !is_kept {
                return Ok((sessionless(session), None));
            }
            if let Err(property) = self.evict_for(&mut table, session.units(), now) {
                return Ok((sessionless(session), Some(property)));
            }
            let id = std::iter::repeat_with(|| new_id() & i32::MAX)
                .find(|id| *id != 0 && !table.slots.contains_key(id))
                .unwrap_or(0);
            session.id = id;
            let (partitions, units) = (session.len(), session.units());
            let session = Arc::new(Mutex::new(session));
            table.partitions += partitions;
            table.units += units;
            let entry = Arc::new(Entry {
                session: Arc::clone(&session),
                owner: request.owner,
                last_used: Mutex::new(now),
            });
            self.index.store(Arc::new(self.index.load().update(id, Arc::clone(&entry))));
            table.slots.insert(id, Slot { entry, partitions, units });
            return Ok((Context::Full(session), None));
        }
        self.resume(request, now).map(|context| (context, None))
    }

    /// Applies an incremental fetch to its session. The table is locked only to change the session's size, never for the merge.
    fn resume(&self, request: SessionRequest, now: Instant) -> Result<Context, SessionError> {
        let id = request.session_id;
        let entry = self.index.load().get(&id).filter(|it| it.owner == request.owner).cloned();
        let entry = entry.ok_or(SessionError::NotFound)?;
        let shared = Arc::clone(&entry.session);
        let mut session = shared.lock();
        session.check(&request)?;
        *entry.last_used.lock() = now;
        let is_new = |Cached { wanted, .. }: &&Cached| session.find(&wanted.topic, wanted.partition).is_err();
        let added = request.wanted.iter().filter(is_new).count();
        // A fetch session is charged for the unknown topic names that it stores. Add all such names in the request, even
        // those that the session already stores; the count is reset only with the session.
        let more = added + request.own_names * NAME_UNITS;
        if more > 0 {
            let partitions = session.len() + added;
            MutexGuard::unlocked(&mut session, || self.grow(&request, more, partitions))?;
        }
        let charged = session.units() + more;
        // Another request may have used the same epoch meanwhile.
        let outdated = session.check(&request).map(|()| session.merge(request, added));
        let (partitions, unused) = (session.len(), charged - session.units());
        if outdated.is_ok() && partitions == 0 {
            // The fetch session has no partitions left, so it ends with this response.
            session.id = 0;
            drop(session);
            self.close(id);
            return Ok(Context::Sessionless(shared));
        }
        drop(session);
        if unused > 0 {
            self.write().resize(id, partitions, |units| units.saturating_sub(unused));
        }
        outdated.map(|_| Context::Incremental(shared))
    }

    /// Charges `more` units to the request's session, or else ends that session.
    fn grow(&self, request: &SessionRequest, more: usize, partitions: usize) -> Result<(), SessionError> {
        let is_too_long = request.is_too_long();
        let table = &mut *self.write();
        let is_over = !self.admits(table, table.units + more);
        if is_over || is_too_long {
            // The error NotFound makes the client start a new fetch session, which is then refused a place in the session
            // cache.
            table.remove(request.session_id);
            return Err(if is_over { SessionError::Full } else { SessionError::NotFound });
        }
        table.resize(request.session_id, partitions, |units| units + more);
        Ok(())
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        weir_budget::count_shared_lock();
        self.table.write()
    }

    /// Leases enough memory for all fetch sessions together to hold `units` partitions. Returns false if that exceeds the
    /// limit on cached partitions or the available memory.
    fn admits(&self, table: &mut Table, units: usize) -> bool {
        units <= self.max_units && table.lease.try_cover(units as u64 * SESSION_PARTITION_BYTES).is_ok()
    }

    /// Ends a session whose id was never sent to its client.
    pub(crate) fn close(&self, id: i32) {
        self.write().remove(id);
    }

    /// Stops notifying idle fetch sessions of partition changes, so that abandoned sessions do not slow down appends. A
    /// session subscribes again when it is next used.
    pub(crate) fn unsubscribe_idle(&self, now: Instant) {
        let is_idle = |slot: &&Slot| now.duration_since(*slot.entry.last_used.lock()) >= UNSUBSCRIBE_AFTER;
        let idle: Vec<_> = self
            .table
            .read()
            .slots
            .values()
            .filter(is_idle)
            .map(|it| Arc::clone(&it.entry.session))
            .collect();
        idle.iter().for_each(|session| session.lock().subscription = None);
    }

    /// Evicts every session that has been idle long enough.
    pub(crate) fn evict_idle(&self, now: Instant) {
        let mut table = self.write();
        let idle = table
            .slots
            .iter()
            .filter(|(_, slot)| now.duration_since(*slot.entry.last_used.lock()) >= MIN_EVICTION);
        for id in idle.map(|(id, _)| *id).collect::<Vec<_>>() {
            table.remove(id);
            table.evictions += 1;
        }
    }

    /// Evicts idle fetch sessions until a new one of size `units` fits, or returns the name of the broker property whose
    /// limit prevents that.
    fn evict_for(&self, table: &mut Table, units: usize, now: Instant) -> Result<(), &'static str> {
        const SLOTS: &str = keys::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS.name;
        const PARTITIONS: &str = keys::MAX_FETCH_SESSION_PARTITIONS.name;
        if self.max_slots == 0 {
            return Err(SLOTS);
        }
        if units > self.max_units {
            return Err(PARTITIONS);
        }
        while table.slots.len() >= self.max_slots || !self.admits(table, table.units + units) {
            let full = if table.slots.len() >= self.max_slots { SLOTS } else { PARTITIONS };
            let oldest = table
                .slots
                .iter()
                .min_by_key(|(_, slot)| *slot.entry.last_used.lock())
                .map(|(id, slot)| (*id, *slot.entry.last_used.lock()));
            match oldest {
                Some((id, last_used)) if now.duration_since(last_used) >= MIN_EVICTION => {
                    table.remove(id);
                    table.evictions += 1;
                }
                _ => return Err(full),
            }
        }
        Ok(())
    }
}

impl Table {
    /// Removes a session and frees its partitions, which are no longer charged. A fetch that still waits on the session gets
    /// an empty response.
    fn remove(&mut self, id: i32) {
        if let Some(slot) = self.slots.remove(&id) {
            self.index.store(Arc::new(self.index.load().without(&id)));
            let mut session = slot.entry.session.lock();
            (session.partitions, session.worklist, session.subscription) = (Vec::new(), None, None);
            session.next_epoch = 0;
            self.partitions -= slot.partitions;
            self.set_units(self.units - slot.units);
        }
    }

    fn resize(&mut self, id: i32, partitions: usize, units: impl FnOnce(usize) -> usize) {
        if let Some(slot) = self.slots.get_mut(&id) {
            let units = units(slot.units);
            self.partitions =
                self.partitions + partitions - std::mem::replace(&mut slot.partitions, partitions);
            self.units = self.units + units - std::mem::replace(&mut slot.units, units);
        }
        self.set_units(self.units);
    }

    fn set_units(&mut self, units: usize) {
        self.units = units;
        self.lease.shrink_to(units as u64 * SESSION_PARTITION_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions_of(slots: usize, units: usize) -> FetchSessions {
        FetchSessions::new(slots, units, &Budget::root("sessions", u64::MAX))
    }

    #[test]
    fn sessions_are_limited_by_memory_and_idle_ones_give_it_back() {
        let budget = Budget::root("sessions", SESSION_UNITS as u64 * SESSION_PARTITION_BYTES);
        let (sessions, now) = (FetchSessions::new(10, 1000, &budget), Instant::now());
        let begin = |id| {
            let request = SessionRequest {
                session_id: 0,
                epoch: 0,
                uses_topic_ids: false,
                wanted: Vec::new(),
                forgotten: Vec::new(),
                own_names: 0,
                owner: 0,
            };
            sessions.begin(request, now, || id).unwrap().0.session_id()
        };
        assert_eq!((begin(1), begin(2)), (1, 0));
        sessions.evict_idle(now);
        assert_eq!(budget.used(), budget.limit());
        sessions.evict_idle(now + MIN_EVICTION);
        assert_eq!((budget.used(), begin(3)), (0, 3));
    }

    fn wanted(partition: i32, fetch_offset: i64) -> Wanted {
        Wanted {
            topic: TopicKey::Name(Arc::from("t")),
            partition,
            current_leader_epoch: -1,
            fetch_offset,
            last_fetched_epoch: -1,
            max_bytes: 1,
            log_start_offset: -1,
        }
    }

    fn request(session_id: i32, epoch: i32, wanted: Vec<Wanted>) -> SessionRequest {
        let wanted = wanted.into_iter().map(Cached::new).collect();
        SessionRequest {
            session_id,
            epoch,
            uses_topic_ids: false,
            wanted,
            forgotten: Vec::new(),
            own_names: 0,
            owner: 0,
        }
    }

    fn positions(context: &Context) -> Vec<(i32, i64)> {
        let mut session = context.session().lock();
        let (partitions, order, _) = session.visit();
        order
            .into_iter()
            .flatten()
            .map(|at| &partitions[at].wanted)
            .map(|it| (it.partition, it.fetch_offset))
            .collect()
    }

    #[test]
    fn a_session_remembers_updates_forgets_and_counts_epochs() {
        let sessions = sessions_of(10, 100);
        let now = Instant::now();
        let (full, _) = sessions.begin(request(0, 0, vec![wanted(0, 5), wanted(1, 6)]), now, || 42).unwrap();
        assert_eq!(full.session_id(), 42);
        let mut second = request(42, 1, vec![wanted(1, 9), wanted(2, 0)]);
        second.forgotten.push((TopicKey::Name(Arc::from("t")), 0));
        let (context, _) = sessions.begin(second, now, || 0).unwrap();
        let mut seen = positions(&context);
        seen.sort_unstable();
        assert_eq!(seen, [(1, 9), (2, 0)]);
        assert_eq!(
            sessions.begin(request(42, 1, vec![]), now, || 0).unwrap_err(),
            SessionError::InvalidEpoch
        );
        assert!(matches!(
            sessions.begin(request(42, 2, vec![]), now, || 0),
            Ok((Context::Incremental(_), None))
        ));
        assert_eq!(sessions.begin(request(43, 2, vec![]), now, || 0).unwrap_err(), SessionError::NotFound);
        assert_eq!(sessions.stats(), SessionStats { sessions: 1, partitions: 2, evictions: 0 });
    }

    #[test]
    fn a_session_without_partitions_can_begin_and_ends_when_it_loses_its_last() {
        let sessions = sessions_of(10, 100);
        let now = Instant::now();
        assert_eq!(sessions.begin(request(0, 0, vec![]), now, || 9).unwrap().0.session_id(), 9);
        let mut forgets = request(9, 1, vec![wanted(0, 0)]);
        forgets.forgotten.push((TopicKey::Name(Arc::from("t")), 0));
        let context = sessions.begin(forgets, now, || 0).unwrap().0;
        assert_eq!((context.session_id(), positions(&context)), (0, vec![]));
        assert_eq!(sessions.begin(request(9, 2, vec![]), now, || 0).unwrap_err(), SessionError::NotFound);
        assert_eq!(sessions.stats(), SessionStats::default());
    }

    #[test]
    fn the_final_epoch_closes_and_a_changed_topic_mode_is_refused() {
        let sessions = sessions_of(10, 100);
        let now = Instant::now();
        sessions.begin(request(0, 0, vec![wanted(0, 0)]), now, || 7).unwrap();
        for list in [vec![wanted(0, 0)], vec![]] {
            let by_id = SessionRequest { uses_topic_ids: true, ..request(7, 1, list) };
            assert_eq!(sessions.begin(by_id, now, || 0).unwrap_err(), SessionError::TopicIdMode);
        }
        assert!(matches!(
            sessions.begin(request(7, -1, vec![]), now, || 0),
            Ok((Context::Sessionless(_), None))
        ));
        assert_eq!(sessions.stats(), SessionStats::default());
    }

    #[test]
    fn slots_and_partitions_are_limited_and_only_long_idle_sessions_give_way() {
        let sessions = sessions_of(2, 5 + 2 * SESSION_UNITS);
        let start = Instant::now();
        let mut id = 0;
        let mut open = |count: i32, now| {
            id += 1;
            let list = (0..count).map(|partition| wanted(partition, 0)).collect();
            let (context, limit) = sessions.begin(request(0, 0, list), now, || id).unwrap();
            (context.session_id(), limit)
        };
        let slots = Some("max.incremental.fetch.session.cache.slots");
        let partitions = Some("max.fetch.session.partitions");
        assert_eq!((open(2, start), open(2, start)), ((1, None), (2, None)));
        assert_eq!(open(1, start), (0, slots), "both slots are taken");
        assert_eq!(open(100, start), (0, partitions), "it never fits");
        let later = start + MIN_EVICTION;
        assert_eq!(open(3, later), (5, None), "an idle one gives way");
        assert_eq!(sessions.stats().partitions, 5);
        let grow = request(5, 1, (0..4).map(|partition| wanted(partition, 0)).collect());
        assert_eq!(
            sessions.begin(grow, later, || 0).unwrap_err(),
            SessionError::Full,
            "beyond the partitions"
        );
        assert_eq!(sessions.stats().partitions, 2);
        assert_eq!(sessions.write().units, 2 + SESSION_UNITS);
    }

    #[test]
    fn names_of_unknown_topics_are_charged_and_those_that_no_topic_can_have_are_not_kept() {
        let sessions = sessions_of(9, SESSION_UNITS + 1 + NAME_UNITS);
        let named = |name: &str| {
            let list = vec![Wanted { topic: TopicKey::Name(Arc::from(name)), ..wanted(0, 0) }];
            SessionRequest { own_names: 1, ..request(0, 0, list) }
        };
        let begin = |request| sessions.begin(request, Instant::now(), || 1).unwrap().0.session_id();
        assert_eq!(begin(named(&"x".repeat(MAX_NAME_BYTES + 1))), 0);
        assert_eq!(begin(named("nowhere")), 1);
        assert_eq!(sessions.write().units, SESSION_UNITS + 1 + NAME_UNITS);
        assert_eq!(begin(named("elsewhere")), 0, "the units are used up");
    }

    #[test]
    fn the_next_response_starts_after_the_last_partition_that_gave_data() {
        let sessions = sessions_of(2, 50);
        let (context, _) = sessions
            .begin(request(0, 0, (0..3).map(|p| wanted(p, 0)).collect()), Instant::now(), || 1)
            .unwrap();
        context.session().lock().rotate_after(0);
        assert_eq!(positions(&context).iter().map(|(p, _)| *p).collect::<Vec<_>>(), [1, 2, 0]);
        context.session().lock().rotate_after(2);
        assert_eq!(positions(&context).iter().map(|(p, _)| *p).collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn all_partitions_take_turns_although_the_client_removes_those_that_it_has_records_of() {
        for buffered in 1..4 {
            let (sessions, now) = (sessions_of(2, 50), Instant::now());
            let (context, _) =
                sessions.begin(request(0, 0, (0..8).map(|p| wanted(p, 0)).collect()), now, || 1).unwrap();
            let mut served = Vec::new();
            for epoch in 1..=24 {
                let (position, partition) = {
                    let mut session = context.session().lock();
                    let (partitions, [first, _], _) = session.visit();
                    (first.start, partitions[first.start].wanted.partition)
                };
                context.session().lock().rotate_after(position);
                served.push(partition);
                let drained = served.iter().rev().nth(buffered).map(|it| wanted(*it, 0));
                let forgotten = vec![(wanted(partition, 0).topic, partition)];
                let next = SessionRequest { forgotten, ..request(1, epoch, drained.into_iter().collect()) };
                sessions.begin(next, now, || 2).unwrap();
            }
            assert_eq!(served, Vec::from_iter((0..24).map(|turn| turn % 8)), "{buffered}");
        }
    }

    #[test]
    fn a_session_that_ended_holds_nothing_also_where_a_fetch_still_waits_for_it() {
        let sessions = sessions_of(2, 100);
        let now = Instant::now();
        let (waits, _) = sessions.begin(request(0, 0, vec![wanted(0, 0)]), now, || 7).unwrap();
        assert!(matches!(
            sessions.begin(request(7, -1, vec![]), now, || 0),
            Ok((Context::Sessionless(_), _))
        ));
        assert_eq!((waits.session_id(), waits.session().lock().partitions.capacity()), (7, 0));
    }

    #[test]
    fn many_partitions_come_and_go_at_once_as_one_by_one() {
        let sessions = sessions_of(2, 5000);
        let now = Instant::now();
        let each = |range: std::ops::Range<i32>| range.map(|partition| wanted(partition, 1)).rev();
        let list = each(0..1000).filter(|it| it.partition % 3 == 0).collect();
        sessions.begin(request(0, 0, list), now, || 1).unwrap();
        // The next request names the partitions already in the fetch session, and new ones before, between and after them.
        // It names some partitions twice.
        let mut list: Vec<Wanted> = each(0..1200).collect();
        list.extend((0..1200).filter(|partition| partition % 2 == 0).map(|partition| wanted(partition, 2)));
        let (context, _) = sessions.begin(request(1, 1, list), now, || 0).unwrap();
        let expected = |partition: i32| (partition, if partition % 2 == 0 { 2 } else { 1 });
        assert_eq!(positions(&context), (0..1200).map(expected).collect::<Vec<_>>());
        let mut forgets = request(1, 2, vec![wanted(5000, 3), wanted(-1, 3)]);
        forgets.forgotten = (1..3000).rev().map(|number| (TopicKey::Name(Arc::from("t")), number)).collect();
        let (context, _) = sessions.begin(forgets, now, || 0).unwrap();
        assert_eq!(positions(&context), [(-1, 3), (0, 2), (5000, 3)]);
        assert_eq!(sessions.stats().partitions, 3);
        // The fetch session is no longer charged for the removed partitions, so its vector must have freed their capacity.
        assert!(context.session().lock().partitions.capacity() <= 4);
    }

    #[test]
    fn of_a_partition_that_is_named_twice_the_last_counts() {
        let sessions = sessions_of(2, 50);
        let list = vec![wanted(1, 1), wanted(0, 2), wanted(1, 3)];
        let (context, _) = sessions.begin(request(0, 0, list), Instant::now(), || 1).unwrap();
        assert_eq!(positions(&context), [(0, 2), (1, 3)]);
    }
}
