//! Creates, resumes and evicts fetch sessions within the broker's limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockWriteGuard};
use weir_budget::Budget;
use weir_metadata::properties::keys;

use super::request::{SessionError, SessionRequest};
use super::session::{Context, NAME_UNITS, Session};
use super::table::{Index, SessionStats, Table};

/// The epoch of a full fetch that wants a new session.
const INITIAL_EPOCH: i32 = 0;
/// The epoch of a full fetch that wants no session.
const FINAL_EPOCH: i32 = -1;
/// A fetch session that has been idle for this long may be evicted to make room for another, as in Kafka.
pub(super) const MIN_EVICTION: Duration = Duration::from_secs(120);
const UNSUBSCRIBE_AFTER: Duration = Duration::from_secs(10);

/// All fetch sessions of this broker, and the limits on them.
#[derive(Debug)]
pub(crate) struct FetchSessions {
    max_slots: usize,
    max_units: usize,
    table: RwLock<Table>,
    index: Index,
}

/// The fetch session mode in which a request is served, and the name of the broker property whose limit
/// denied it a session, if any.
pub(crate) type Begun = (Context, Option<&'static str>);

impl FetchSessions {
    /// Creates an empty session cache with the limits of the memory plan.
    pub(crate) fn new(max_slots: usize, max_units: usize, budget: &Budget) -> Self {
        let index = Index::default();
        let table = Table::new(budget, Arc::clone(&index));
        FetchSessions { max_slots, max_units, table: RwLock::new(table), index }
    }

    pub(crate) fn stats(&self) -> SessionStats {
        self.table.read().stats()
    }

    /// The limits on the number of fetch sessions and on their total size in accounting units.
    pub(crate) fn limits(&self) -> (usize, usize) {
        (self.max_slots, self.max_units)
    }

    /// Finds or creates the fetch session for a Fetch request. `new_id` generates random ids for new
    /// sessions.
    pub(crate) fn begin(
        &self,
        request: SessionRequest,
        now: Instant,
        new_id: impl FnMut() -> i32,
    ) -> Result<Begun, SessionError> {
        match request.epoch {
            INITIAL_EPOCH | FINAL_EPOCH => Ok(self.begin_full(request, now, new_id)),
            _ => self.resume(request, now).map(|context| (context, None)),
        }
    }

    /// Ends the session that a full fetch names, and caches a new one if the client wants that and it fits.
    fn begin_full(&self, request: SessionRequest, now: Instant, mut new_id: impl FnMut() -> i32) -> Begun {
        let (old_id, owner) = (request.session_id, request.owner);
        let is_kept = request.epoch == INITIAL_EPOCH && !request.is_too_long();
        let mut session = Session::new(request);
        let sessionless = |session| Context::Sessionless(Arc::new(Mutex::new(session)));
        if is_kept {
            session.sort();
        } else if old_id == 0 {
            return (sessionless(session), None);
        }
        let mut table = self.write();
        if table.get(old_id).is_some_and(|entry| entry.owner == owner) {
            table.remove(old_id);
        }
        if !is_kept {
            return (sessionless(session), None);
        }
        if let Err(property) = self.evict_for(&mut table, session.units(), now) {
            return (sessionless(session), Some(property));
        }
        while session.id == 0 || table.get(session.id).is_some() {
            session.id = new_id() & i32::MAX;
        }
        (Context::Full(table.insert(session, owner, now)), None)
    }

    /// Applies an incremental fetch to its session. The table is locked only to change the session's size,
    /// never for the merge.
    fn resume(&self, request: SessionRequest, now: Instant) -> Result<Context, SessionError> {
        let id = request.session_id;
        let entry = self.index.load().get(&id).filter(|it| it.owner == request.owner).cloned();
        let entry = entry.ok_or(SessionError::NotFound)?;
        let shared = Arc::clone(&entry.session);
        let mut session = shared.lock();
        session.check(&request)?;
        *entry.last_used.lock() = now;
        let added = session.count_new(&request);
        // A fetch session is charged for the unknown topic names that it stores. Add all such names in the
        // request, even those that the session already stores; the count is reset only with the session.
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
            let mut table = self.write();
            table.shrink(id, unused);
            table.set_partitions(id, partitions);
        }
        outdated.map(|_| Context::Incremental(shared))
    }

    /// Charges `more` units to the request's session, or else ends that session.
    fn grow(&self, request: &SessionRequest, more: usize, partitions: usize) -> Result<(), SessionError> {
        let is_too_long = request.is_too_long();
        let table = &mut *self.write();
        let is_over = !self.admits(table, more);
        if is_over || is_too_long {
            // The error NotFound makes the client start a new fetch session, which is then refused a place in
            // the session cache.
            table.remove(request.session_id);
            return Err(if is_over { SessionError::Full } else { SessionError::NotFound });
        }
        table.grow(request.session_id, more);
        table.set_partitions(request.session_id, partitions);
        Ok(())
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Table> {
        weir_budget::count_shared_lock();
        self.table.write()
    }

    /// Reserves `more` units. Returns false if they exceed the limit on cached partitions or the available
    /// memory.
    fn admits(&self, table: &mut Table, more: usize) -> bool {
        table.units() + more <= self.max_units && table.try_reserve(more)
    }

    /// Ends a session whose id was never sent to its client.
    pub(crate) fn close(&self, id: i32) {
        self.write().remove(id);
    }

    /// Stops notifying idle fetch sessions of partition changes, so that abandoned sessions do not slow down
    /// appends. A session subscribes again when it is next used.
    pub(crate) fn unsubscribe_idle(&self, now: Instant) {
        let table = self.table.read();
        let idle = table.entries().filter(|(_, entry)| entry.idle_time(now) >= UNSUBSCRIBE_AFTER);
        let sessions: Vec<_> = idle.map(|(_, entry)| Arc::clone(&entry.session)).collect();
        drop(table);
        sessions.iter().for_each(|session| session.lock().unsubscribe());
    }

    /// Evicts every session that has been idle long enough.
    pub(crate) fn evict_idle(&self, now: Instant) {
        let mut table = self.write();
        let idle = table.entries().filter(|(_, entry)| entry.idle_time(now) >= MIN_EVICTION);
        let ids: Vec<_> = idle.map(|(id, _)| id).collect();
        ids.into_iter().for_each(|id| table.evict(id));
    }

    /// Evicts idle fetch sessions until a new one of size `units` fits, or returns the name of the broker
    /// property whose limit prevents that.
    fn evict_for(&self, table: &mut Table, units: usize, now: Instant) -> Result<(), &'static str> {
        const SLOTS: &str = keys::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS.name;
        const PARTITIONS: &str = keys::MAX_FETCH_SESSION_PARTITIONS.name;
        if self.max_slots == 0 {
            return Err(SLOTS);
        }
        if units > self.max_units {
            return Err(PARTITIONS);
        }
        loop {
            let has_slot = table.stats().sessions < self.max_slots;
            if has_slot && self.admits(table, units) {
                return Ok(());
            }
            let longest_idle = table.entries().map(|(id, entry)| (entry.idle_time(now), id)).max();
            match longest_idle {
                Some((idle_time, id)) if idle_time >= MIN_EVICTION => table.evict(id),
                _ => return Err(if has_slot { PARTITIONS } else { SLOTS }),
            }
        }
    }
}
