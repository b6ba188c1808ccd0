//! Share sessions: the partitions that one member fetches from this broker. A session ends with its connection.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};
use weir_coordinator::share::DeliverySettings;
use weir_metadata::properties::keys;
use weir_protocol::messages::ErrorCode;

use super::{PartitionId, ShareLeader};
use crate::telemetry::Telemetry;

/// The session epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The session epoch that closes it.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// A session with its member id and its entry in the table.
const SESSION_BYTES: usize = 512;

/// Group id and member id.
type SessionKey = (Arc<str>, Arc<str>);
type Entry = (PartitionId, Option<Arc<ShareLeader>>);

pub(crate) struct Session {
    key: SessionKey,
    /// The owner of the member's record locks, in this session and in its next one.
    pub(crate) owner: u64,
    pub(crate) connection_id: u64,
    state: Mutex<State>,
}

struct State {
    next_epoch: i32,
    /// Sorted. A share partition is opened by the first fetch that needs it.
    partitions: Vec<Entry>,
    lease: Lease,
}

impl Session {
    pub(crate) fn group_id(&self) -> &Arc<str> {
        &self.key.0
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.state.lock().partitions.len()
    }

    /// The partition at `index`, which wraps around.
    pub(crate) fn partition(&self, index: usize) -> Option<Entry> {
        let partitions = &self.state.lock().partitions;
        partitions.get(index.checked_rem(partitions.len())?).cloned()
    }

    pub(crate) fn set_leader(&self, id: PartitionId, leader: Option<Arc<ShareLeader>>) {
        let partitions = &mut self.state.lock().partitions;
        if let Ok(index) = partitions.binary_search_by_key(&id, |entry| entry.0) {
            partitions[index].1 = leader;
        }
    }

    /// Checks a request's epoch.
    pub(crate) fn advance(&self, epoch: i32) -> Result<(), ErrorCode> {
        let mut state = self.state.lock();
        if epoch != FINAL_EPOCH && epoch != state.next_epoch {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        state.next_epoch = state.next_epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }
}

pub(crate) struct ShareSessions {
    table: Mutex<BTreeMap<SessionKey, Arc<Session>>>,
    max_sessions: usize,
    hasher: RandomState,
    budget: Budget,
    telemetry: Arc<Telemetry>,
}

impl ShareSessions {
    pub(crate) fn new(max_sessions: usize, budget: &Budget, telemetry: &Arc<Telemetry>) -> Self {
        ShareSessions {
            table: Mutex::default(),
            max_sessions,
            hasher: RandomState::new(),
            budget: budget.clone(),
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

    /// Opens a session without partitions. It replaces the member's earlier one, whose records stay locked.
    pub(crate) fn open(
        &self,
        group_id: &str,
        member_id: &str,
        connection_id: u64,
    ) -> Result<Arc<Session>, ErrorCode> {
        let (key, mut table) = ((group_id.into(), member_id.into()), self.table.lock());
        if let Some(former) = table.remove(&key) {
            former.state.lock().partitions = Vec::new();
        }
        if table.len() >= self.max_sessions {
            let what = format_args!("cannot open more than {} share sessions", self.max_sessions);
            self.telemetry.limit_reached(keys::GROUP_SHARE_MAX_SHARE_SESSIONS.name, &what);
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }
        let mut lease = self.budget.empty_lease(Holder::new("share session", connection_id));
        self.resize(&mut lease, group_id, 0)?;
        let state = Mutex::new(State { next_epoch: 1, partitions: Vec::new(), lease });
        let session = Arc::new(Session {
            key: key.clone(),
            owner: self.hasher.hash_one(member_id),
            connection_id,
            state,
        });
        table.insert(key, Arc::clone(&session));
        Ok(session)
    }

    /// Adds and removes partitions.
    pub(crate) fn update(
        &self,
        session: &Session,
        added: impl Iterator<Item = PartitionId>,
        mut forgotten: Vec<PartitionId>,
    ) -> Result<(), ErrorCode> {
        let State { partitions, lease, .. } = &mut *session.state.lock();
        let new: Vec<PartitionId> =
            added.filter(|id| partitions.binary_search_by_key(id, |it| it.0).is_err()).collect();
        if new.is_empty() && forgotten.is_empty() {
            return Ok(());
        }
        self.resize(lease, session.group_id(), partitions.len() + new.len())?;
        forgotten.sort_unstable();
        partitions.reserve_exact(new.len());
        partitions.extend(new.into_iter().map(|id| (id, None)));
        partitions.sort_unstable_by_key(|entry| entry.0);
        partitions.dedup_by_key(|entry| entry.0);
        partitions.retain(|entry| forgotten.binary_search(&entry.0).is_err());
        partitions.shrink_to_fit();
        self.resize(lease, session.group_id(), partitions.len())
    }

    /// Sessions leave a quarter of the budget to the share partitions that they need.
    fn resize(&self, lease: &mut Lease, group_id: &str, partitions: usize) -> Result<(), ErrorCode> {
        let bytes = (SESSION_BYTES + (group_id.len() + partitions * size_of::<Entry>()) * 5 / 4) as u64;
        let fits = bytes <= lease.bytes()
            || self.budget.used() + bytes - lease.bytes() <= self.budget.limit() / 4 * 3;
        if fits && lease.try_resize(bytes).is_ok() {
            return Ok(());
        }
        self.telemetry.state_refused(
            "memory.budget.bytes",
            &format_args!("no memory for a share session of {bytes} bytes"),
        );
        Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED)
    }

    /// Ends a session and releases its member's records.
    pub(crate) fn close(&self, session: &Arc<Session>, settings: &DeliverySettings) {
        let mut table = self.table.lock();
        if table.get(&session.key).is_some_and(|it| Arc::ptr_eq(it, session)) {
            table.remove(&session.key);
        }
        let partitions = std::mem::take(&mut session.state.lock().partitions);
        for leader in partitions.into_iter().filter_map(|entry| entry.1) {
            // One that is closed has no locks.
            let _ = leader.change(settings, |records, _| records.release(session.owner, settings));
        }
    }
}
