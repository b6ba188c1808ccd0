//! Share sessions: the partitions that one member fetches from this broker. A session ends with its connection.
//!
//! Kafka chooses a fetch's first partition by the session epoch, which serves the partitions unevenly. In weir,
//! each partition with records comes first in a response once per round.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;
use weir_budget::Budget;
use weir_coordinator::share::{DeliverySettings, ShareKey};
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;

use super::memory::{Account, Accounts, Charge, Purpose};
use super::{PartitionId, ShareLeader, ShareLeaders};
use crate::telemetry::Telemetry;

/// The session epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The session epoch that closes a session.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// The memory for a share session, its member id and its entry in the map of sessions.
const SESSION_BYTES: usize = 512;

/// The key of a share session: the group id and the member id.
type SessionKey = (Arc<str>, Arc<str>);
type Entry = (PartitionId, Slot);

/// The state of one share partition within a share session.
#[derive(Clone)]
pub(crate) enum Slot {
    /// The share partition is not open. The next fetch that reaches it opens it.
    Closed,
    Open(Arc<ShareLeader>),
    /// The share partition was closed to free memory, and is opened again when the partition has a record at
    /// this offset.
    Evicted(i64),
}

impl Slot {
    fn refresh(&mut self) {
        if let Slot::Open(leader) = self
            && let Some(offset) = leader.evicted_at()
        {
            *self = Slot::Evicted(offset);
        }
    }
}

pub(crate) struct Session {
    key: SessionKey,
    /// The id under which the member holds its record locks. It stays the same in the member's next share session.
    pub(crate) owner: u64,
    pub(crate) connection_id: u64,
    pub(super) account: Arc<Account>,
    state: Mutex<State>,
}

struct State {
    next_epoch: i32,
    /// The session's partitions, sorted by id.
    partitions: Vec<Entry>,
    /// The first partition for which the share session's last response carried records or an error.
    last_served: Option<PartitionId>,
    charge: Charge,
}

impl Session {
    pub(crate) fn group_id(&self) -> &Arc<str> {
        &self.key.0
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.state.lock().partitions.len()
    }

    /// Returns the share session's partition at `index` modulo the number of partitions, or `None` if the session has none.
    pub(crate) fn partition(&self, index: usize) -> Option<Entry> {
        let partitions = &mut self.state.lock().partitions;
        let index = index.checked_rem(partitions.len())?;
        partitions[index].1.refresh();
        Some(partitions[index].clone())
    }

    /// The index of the partition that a share fetch begins with. It rotates, so that each partition with records is served
    /// first at some point.
    pub(crate) fn next_index(&self) -> usize {
        let state = self.state.lock();
        state.partitions.partition_point(|entry| Some(entry.0) <= state.last_served)
    }

    pub(crate) fn served_first(&self, id: PartitionId) {
        self.state.lock().last_served = Some(id);
    }

    pub(crate) fn is_evicted(&self, id: PartitionId) -> bool {
        let index = self.state.lock().partitions.binary_search_by_key(&id, |entry| entry.0);
        matches!(index.ok().and_then(|index| self.partition(index)), Some((_, Slot::Evicted(_))))
    }

    pub(crate) fn set_slot(&self, id: PartitionId, slot: Slot) {
        let partitions = &mut self.state.lock().partitions;
        if let Ok(index) = partitions.binary_search_by_key(&id, |entry| entry.0) {
            partitions[index].1 = slot;
        }
    }

    /// Frees the session's memory immediately, although a request may still refer to it, and returns its
    /// partitions.
    fn clear(&self) -> Vec<Entry> {
        let mut state = self.state.lock();
        state.charge.shrink_to(0);
        std::mem::take(&mut state.partitions)
    }
}

impl State {
    /// Adds and removes partitions. The charge must cover the added ones.
    fn apply(&mut self, group_id: &str, mut changes: PartitionChanges) {
        let State { partitions, charge, .. } = self;
        if changes.added.is_empty() && changes.forgotten.is_empty() {
            return;
        }
        changes.forgotten.sort_unstable();
        partitions.reserve_exact(changes.added.len());
        partitions.extend(changes.added.into_iter().map(|id| (id, Slot::Closed)));
        partitions.sort_unstable_by_key(|entry| entry.0);
        partitions.dedup_by_key(|entry| entry.0);
        partitions.retain(|entry| changes.forgotten.binary_search(&entry.0).is_err());
        partitions.shrink_to_fit();
        charge.shrink_to(session_bytes(group_id, partitions.len()));
    }
}

/// The partitions that a request adds to its share session, and those that it removes.
#[derive(Clone, Default)]
pub(crate) struct PartitionChanges {
    pub(crate) added: Vec<PartitionId>,
    pub(crate) forgotten: Vec<PartitionId>,
}

fn session_bytes(group_id: &str, partitions: usize) -> u64 {
    (SESSION_BYTES + (group_id.len() + partitions * size_of::<Entry>()) * 5 / 4) as u64
}

pub(crate) struct ShareSessions {
    table: Mutex<BTreeMap<SessionKey, Arc<Session>>>,
    max_sessions: usize,
    hasher: RandomState,
    pub(crate) accounts: Accounts,
    telemetry: Arc<Telemetry>,
}

impl ShareSessions {
    pub(crate) fn new(max_sessions: usize, budget: &Budget, telemetry: &Arc<Telemetry>) -> Self {
        ShareSessions {
            table: Mutex::default(),
            max_sessions,
            hasher: RandomState::new(),
            accounts: Accounts::new(budget),
            telemetry: Arc::clone(telemetry),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.table.lock().len()
    }

    pub(crate) fn find(&self, group_id: &str, member_id: &str) -> Option<Arc<Session>> {
        self.table.lock().get(&(group_id.into(), member_id.into())).cloned()
    }

    pub(crate) fn select(&self, is_selected: impl Fn(&Session) -> bool) -> Vec<Arc<Session>> {
        self.table.lock().values().filter(|it| is_selected(it)).cloned().collect()
    }

    /// Opens a share session, which replaces the member's earlier session without releasing its record locks. A refusal leaves
    /// that session as it is. A group may exceed the limit on share sessions to reopen as many as it had recently.
    pub(crate) fn open(
        &self,
        group_id: &str,
        member_id: &str,
        connection_id: u64,
        changes: PartitionChanges,
    ) -> Result<Arc<Session>, ErrorCode> {
        let key: SessionKey = (group_id.into(), member_id.into());
        let bytes = session_bytes(group_id, changes.added.len());
        let mut table = self.table.lock();
        let (charge, last_served) = match table.get(&key) {
            Some(former) => {
                let mut former = former.state.lock();
                self.cover(&mut former.charge, bytes)?;
                former.partitions = Vec::new();
                (former.charge.take(bytes), former.last_served)
            }
            None if table.len() >= self.max_sessions
                && !self.accounts.find(group_id).is_some_and(|it| it.lacks_a_session()) =>
            {
                let what = format_args!("cannot open more than {} share sessions", self.max_sessions);
                self.telemetry.limit_reached(keys::GROUP_SHARE_MAX_SHARE_SESSIONS.name, &what);
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
            None => (self.accounts.charge_session(&key.0, bytes).ok_or_else(|| self.refuse(bytes))?, None),
        };
        let account = Arc::clone(&charge.account);
        let mut state = State { next_epoch: 1, partitions: Vec::new(), last_served, charge };
        state.apply(group_id, changes);
        let session = Arc::new(Session {
            key: key.clone(),
            owner: self.hasher.hash_one(member_id),
            connection_id,
            account,
            state: Mutex::new(state),
        });
        table.insert(key, Arc::clone(&session));
        Ok(session)
    }

    /// Checks that a request has the epoch that the share session expects, advances the epoch, and changes the session's
    /// partitions. A refusal changes neither.
    pub(crate) fn advance(
        &self,
        session: &Session,
        epoch: i32,
        mut changes: PartitionChanges,
    ) -> Result<(), ErrorCode> {
        let mut state = session.state.lock();
        if epoch != FINAL_EPOCH && epoch != state.next_epoch {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        changes.added.retain(|id| state.partitions.binary_search_by_key(id, |it| it.0).is_err());
        if !changes.added.is_empty() {
            let bytes = session_bytes(session.group_id(), state.partitions.len() + changes.added.len());
            self.cover(&mut state.charge, bytes)?;
        }
        state.next_epoch = state.next_epoch.checked_add(1).unwrap_or(1);
        state.apply(session.group_id(), changes);
        Ok(())
    }

    fn cover(&self, charge: &mut Charge, bytes: u64) -> Result<(), ErrorCode> {
        if charge.cover(Purpose::Session, bytes) { Ok(()) } else { Err(self.refuse(bytes)) }
    }

    fn refuse(&self, bytes: u64) -> ErrorCode {
        self.telemetry.state_refused(
            "memory.budget.bytes",
            &format_args!("no memory for a share session of {bytes} bytes"),
        );
        ErrorCode::SHARE_SESSION_LIMIT_REACHED
    }

    /// Drops the sessions' references to evicted share partitions, which frees their memory.
    pub(crate) fn drop_evicted(&self) {
        for session in self.select(|_| true) {
            session.state.lock().partitions.iter_mut().for_each(|entry| entry.1.refresh());
        }
    }

    /// Ends a session and releases its member's records.
    pub(crate) fn close(&self, session: &Arc<Session>, leaders: &ShareLeaders, settings: &DeliverySettings) {
        let mut table = self.table.lock();
        if table.get(&session.key).is_some_and(|it| Arc::ptr_eq(it, session)) {
            table.remove(&session.key);
        }
        for (id, _slot) in session.clear() {
            // Look the share partition up even if the share session does not have it open. The member may still hold record
            // locks there, from a failed fetch or an earlier session.
            let Some(leader) = leaders.get(&ShareKey::new(session.group_id(), id)) else { continue };
            // The error is ignored, because a closed share partition has no record locks to release.
            let _ = leader.change(settings, |records, _| records.release(session.owner, settings));
        }
    }
}
