//! A shard of the transaction coordinator: the transactional ids of one `__transaction_state` partition, with their pending
//! records, timeouts and memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use weir_protocol::messages::ErrorCode;

use super::eviction::{IdleIds, IdleKey, LastOwners};
use super::metadata::{decode_key, decode_value, encode};
use super::transitions::{self, Context, Decision};
use super::{
    Markers, Producer, TransactionCommand, TransactionConfig, TransactionEffects, TransactionMetadata,
    TransactionNotice, TransactionReply, TransactionState,
};
use crate::charge;
use crate::command::{Append, AppendId, Token};
use crate::config::{Growth, Usage};
use crate::error::{AppendError, ReplayError};
use crate::uncommitted::UncommittedIds;

/// The maximum number of transactional ids that one tick aborts or expires. If it is reached, the next tick follows within
/// 50 ms.
const IDS_PER_TICK: usize = 128;
/// The maximum total bytes of the transactional ids in one batch of tombstones.
const TOMBSTONE_BATCH_BYTES: usize = 8 << 10;

/// The transaction coordinator's counters since the shard was loaded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransactionCounters {
    /// Transactions committed.
    pub committed: u64,
    /// Transactions aborted, for any reason.
    pub aborted: u64,
    /// The number of transactions whose abort was started because they timed out.
    pub timed_out: u64,
    /// The number of transactional ids that have expired.
    pub expired: u64,
    /// Idle transactional ids evicted for lack of memory.
    pub evicted: u64,
}

#[derive(Debug)]
pub(super) struct Entry {
    /// The committed state; `None` until the first record is committed.
    pub(super) metadata: Option<TransactionMetadata>,
    /// When the open transaction times out, on the shard's clock.
    deadline_ms: i64,
    /// The timestamp by which this transactional id is ordered among the idle ids for eviction, if it is idle.
    pub(super) idle_since_ms: i64,
    /// Whether this transactional id has begun more than one transaction.
    pub(super) is_reused: bool,
    pub(super) is_appending: bool,
    pub(super) is_delivering: bool,
    /// Whether the last attempt to write the transaction's markers left some partitions without one.
    pub(super) is_retrying: bool,
    /// Transaction markers that repair a disagreement between the coordinator's log and the partitions. They must be written
    /// before the transactional id is used again.
    pub(super) repairs: Vec<Markers>,
    charged_bytes: usize,
}

impl Entry {
    pub(super) fn is_busy(&self) -> bool {
        self.is_appending || !self.repairs.is_empty()
    }
}

pub(super) fn entry_bytes(id: &str) -> usize {
    charge::shared(id.len())
        + charge::block(size_of::<Entry>())
        + charge::tree_entry(size_of::<(Arc<str>, Box<Entry>)>())
        // Account for only one index entry per transactional id: an id is in the set of idle ids or in that of unfinished
        // ones, never in both.
        + charge::tree_entry(size_of::<IdleKey>())
}

fn partitions_bytes(metadata: Option<&TransactionMetadata>) -> usize {
    metadata.map_or(0, |it| it.partitions.charge_bytes())
}

type Change = (Arc<str>, Option<TransactionMetadata>);

#[derive(Debug)]
struct PendingAppend {
    id: AppendId,
    changes: Vec<Change>,
    response: Option<(Token, TransactionReply)>,
    bytes: usize,
    /// The memory in bytes of the transactional ids that this append's tombstones evict.
    evicted_bytes: usize,
}

/// The coordinator of one partition's transactional ids. See the [module](super).
#[derive(Debug)]
pub struct TransactionShard {
    pub(super) config: Arc<TransactionConfig>,
    pub(super) usage: Arc<Usage>,
    /// The error with which all requests are refused while the shard is not serving; `None` while it is.
    unavailable: Option<ErrorCode>,
    /// The transactional ids that have records above the high watermark. It is set only while a loading shard serves reads
    /// of its committed state.
    uncommitted: Option<UncommittedIds>,
    transaction_version: i16,
    pub(super) entries: BTreeMap<Arc<str>, Box<Entry>>,
    /// The transactional ids with markers still to write: their transaction is prepared, or needs a repair after a power
    /// failure.
    pub(super) unfinished: BTreeSet<Arc<str>>,
    pub(super) idle: IdleIds,
    last_owners: LastOwners,
    pending: VecDeque<PendingAppend>,
    next_append: u64,
    next_timeout_check_ms: i64,
    next_expiration_check_ms: i64,
    pub(super) counters: TransactionCounters,
    bytes: usize,
}

impl TransactionShard {
    /// An empty shard that is loading. All transaction shards share `usage`, which counts only bytes.
    pub fn new(config: Arc<TransactionConfig>, usage: Arc<Usage>) -> Self {
        TransactionShard {
            config,
            usage,
            unavailable: Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            uncommitted: None,
            transaction_version: 0,
            entries: BTreeMap::new(),
            unfinished: BTreeSet::new(),
            idle: IdleIds::default(),
            last_owners: LastOwners::NONE,
            pending: VecDeque::new(),
            next_append: 0,
            next_timeout_check_ms: i64::MAX,
            next_expiration_check_ms: i64::MAX,
            counters: TransactionCounters::default(),
            bytes: 0,
        }
    }

    /// Sets the finalized `transaction.version`, which selects the record format.
    pub fn set_transaction_version(&mut self, level: i16) {
        self.transaction_version = level;
    }

    /// Replays one record, and returns whether its type is known. Input is untrusted.
    ///
    /// # Errors
    /// As [`crate::Shard::replay`].
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, ReplayError> {
        if !self.is_loading() {
            return Err(ReplayError::NotLoading);
        }
        let Some(id) = decode_key(key)? else { return Ok(false) };
        let metadata = value.map(decode_value).transpose()?.flatten();
        let id = self.intern(&id);
        self.set_metadata(&id, metadata);
        self.settle(&id);
        let admitted = self.usage.admit(0, usize::MAX, Growth::Replay);
        admitted.map_err(|limit| ReplayError::StateFull { used: self.usage.bytes(), limit })?;
        Ok(true)
    }

    /// Lets a loading shard describe transactions, verify them and send their markers, except for the transactional ids in
    /// `uncommitted`, which have records above the high watermark. Call it once all records below the high watermark are replayed.
    /// The replay may continue.
    pub fn serve_committed(&mut self, uncommitted: UncommittedIds) {
        if self.is_loading() && self.uncommitted.replace(uncommitted).is_none() {
            self.account(0, UncommittedIds::CHARGE_BYTES);
        }
    }

    /// Ends the replay. Prepared transactions are completed; open ones get the rest of their timeout.
    pub fn loaded(&mut self, now_ms: i64) -> TransactionEffects {
        if self.is_loading() {
            self.unavailable = None;
            if self.uncommitted.take().is_some() {
                self.account(UncommittedIds::CHARGE_BYTES, 0);
            }
            let wall_ms = self.usage.wall_ms(now_ms);
            for entry in self.entries.values_mut() {
                if let Some(metadata) = &entry.metadata {
                    let age_ms = wall_ms.saturating_sub(metadata.start_ms).max(0);
                    entry.deadline_ms =
                        now_ms.saturating_add(metadata.timeout_ms.into()).saturating_sub(age_ms);
                }
            }
            self.next_timeout_check_ms = now_ms;
            // Check for expired transactional ids right after loading. Otherwise a broker that restarts more often than the
            // check interval would never expire one.
            self.next_expiration_check_ms = now_ms;
        }
        TransactionEffects { has_markers: !self.unfinished.is_empty(), ..TransactionEffects::default() }
    }

    /// Handles a request to the transaction coordinator. Its response is returned exactly once, in the effects of this call
    /// or of a later one. After a response to `Init` or `End`, the caller should take the pending transaction markers of the
    /// transactional id.
    pub fn handle(
        &mut self,
        now_ms: i64,
        token: Token,
        transactional_id: &str,
        command: TransactionCommand,
        unused_producer_id: Option<i64>,
    ) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let context = Context { unused_producer_id, ..self.context(now_ms) };
        let decided = self.decide(transactional_id, command, context).and_then(|(next, response)| {
            // A request that ends a transaction is never refused for lack of memory.
            let (bytes, growth) = match self.entries.contains_key(transactional_id) {
                false => (entry_bytes(transactional_id) + next.partitions.charge_bytes(), Growth::NewGroup),
                true if next.state == TransactionState::Ongoing => {
                    (next.partitions.charge_bytes(), Growth::ExistingGroup)
                }
                true => return Ok((next, response)),
            };
            self.usage.admit(bytes, usize::MAX, growth).map(|()| (next, response)).map_err(|limit_bytes| {
                effects.notices.push(TransactionNotice::MemoryExhausted { limit_bytes });
                TransactionReply::Refused(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            })
        });
        match decided {
            Ok((next, response)) => {
                let change = (self.intern(transactional_id), Some(next));
                self.append(vec![change], Some((token, response)), &mut effects);
            }
            Err(response) => effects.replies.push((token, response)),
        }
        effects
    }

    fn decide(&self, id: &str, command: TransactionCommand, context: Context) -> Decision {
        let refuse = |code| Err(TransactionReply::Refused(code));
        if id.is_empty() || id.len() > i16::MAX as usize {
            return refuse(ErrorCode::INVALID_REQUEST);
        }
        if let TransactionCommand::Init { timeout_ms, .. } = command
            && !(1..=self.config.max_timeout_ms).contains(&timeout_ms)
        {
            return refuse(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        self.check_serving().map_err(TransactionReply::Refused)?;
        let entry = self.entries.get(id);
        if entry.is_some_and(|entry| entry.is_busy()) {
            return refuse(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        match (entry.and_then(|entry| entry.metadata.as_ref()), command) {
            (None, TransactionCommand::Init { expected: Some(producer), .. })
                if !self.last_owners.contains(id, producer) =>
            {
                refuse(ErrorCode::PRODUCER_FENCED)
            }
            (None, TransactionCommand::Init { timeout_ms, .. }) => transitions::create(timeout_ms, context),
            (None, _) => refuse(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
            (Some(it), TransactionCommand::Init { timeout_ms, expected }) => {
                it.init(timeout_ms, expected, context)
            }
            (Some(it), TransactionCommand::Add { producer, partitions, bumps_epoch }) => {
                it.add(producer, partitions, bumps_epoch, context)
            }
            (Some(it), TransactionCommand::End { producer, commit, bumps_epoch: false }) => {
                it.end(producer, commit, context)
            }
            (Some(it), TransactionCommand::End { producer, commit, bumps_epoch: true }) => {
                it.end_with_bump(producer, commit, context)
            }
        }
    }

    /// Checks that the partition is in the producer's open transaction, and so is going to get a marker.
    ///
    /// # Errors
    /// TRANSACTION_ABORTABLE if it is not; otherwise as AddPartitionsToTxn.
    pub fn verify(&self, id: &str, producer: Producer, topic: &str, index: i32) -> Result<(), ErrorCode> {
        self.check_current(id)?;
        let entry = self.entries.get(id).ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        let metadata = entry.metadata.as_ref().ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        metadata.check_writer(producer)?;
        if !entry.repairs.is_empty() {
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        if metadata.partitions.contains(topic, index) {
            Ok(())
        } else {
            Err(ErrorCode::TRANSACTION_ABORTABLE)
        }
    }

    /// Reports the result of an append, once it is committed or has failed. Unknown ids are ignored.
    pub fn append_done(
        &mut self,
        now_ms: i64,
        id: AppendId,
        result: Result<i64, AppendError>,
    ) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let position = self.pending.iter().position(|append| append.id == id);
        let Some(append) = position.and_then(|at| self.pending.remove(at)) else { return effects };
        if self.pending.is_empty() {
            self.pending.shrink_to(4);
        }
        self.account(append.bytes, 0);
        for (id, next) in append.changes {
            self.entry(&id).is_appending = false;
            if result.is_ok() {
                effects.has_markers |=
                    append.response.is_none() && next.as_ref().is_some_and(|it| it.state.is_prepared());
                self.apply(now_ms, &id, next, append.evicted_bytes > 0);
            }
            self.settle(&id);
        }
        effects.replies.extend(append.response.map(|(token, response)| {
            let code = match result {
                Ok(_) => return (token, response),
                Err(AppendError::NotAvailable) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
                Err(AppendError::NotLeader) => ErrorCode::NOT_COORDINATOR,
                Err(AppendError::TooLarge | AppendError::Other) => ErrorCode::UNKNOWN_SERVER_ERROR,
            };
            (token, TransactionReply::Refused(code))
        }));
        effects
    }

    fn apply(&mut self, now_ms: i64, id: &Arc<str>, next: Option<TransactionMetadata>, is_eviction: bool) {
        match next.as_ref().map(|it| it.state) {
            None if is_eviction => self.counters.evicted += 1,
            None => self.counters.expired += 1,
            Some(TransactionState::PrepareCommit) => self.counters.committed += 1,
            Some(TransactionState::PrepareAbort) => self.counters.aborted += 1,
            Some(_) => {}
        }
        let entry = self.entry(id);
        if let Some(idle) = entry.metadata.as_ref().filter(|it| it.state.is_idle()) {
            entry.deadline_ms = now_ms.saturating_add(idle.timeout_ms.into());
        }
        self.set_metadata(id, next);
    }

    pub(super) fn set_metadata(&mut self, id: &Arc<str>, next: Option<TransactionMetadata>) {
        let entry = self.entry(id);
        let before = std::mem::replace(&mut entry.metadata, next);
        match (before, &entry.metadata) {
            (Some(before), Some(next)) => {
                let was_used = before.state.is_idle() && before.state != TransactionState::Empty;
                entry.is_reused |= was_used && next.state == TransactionState::Ongoing;
            }
            (before, None) => self.last_owners.add(id, before.as_ref()),
            (None, Some(_)) => {}
        }
    }

    /// Aborts transactions that have timed out, and expires idle ids.
    pub fn tick(&mut self, now_ms: i64) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        if self.unavailable.is_some() {
            return effects;
        }
        let next_ms = |count: usize, interval_ms: i64| {
            now_ms.saturating_add(if count == IDS_PER_TICK { interval_ms.min(50) } else { interval_ms })
        };
        let context = self.context(now_ms);
        if now_ms >= self.next_timeout_check_ms {
            let late =
                self.select(|entry, it| it.state == TransactionState::Ongoing && now_ms > entry.deadline_ms);
            self.next_timeout_check_ms = next_ms(late.len(), self.config.timeout_check_interval_ms);
            for (id, metadata) in late {
                self.counters.timed_out += 1;
                let (transactional_id, timeout_ms) = (Arc::clone(&id), metadata.timeout_ms);
                effects.notices.push(TransactionNotice::TimedOut { transactional_id, timeout_ms });
                self.append(vec![(id, Some(metadata.fenced(context)))], None, &mut effects);
            }
        }
        if now_ms >= self.next_expiration_check_ms {
            let oldest_ms = context.wall_ms.saturating_sub(self.config.id_expiration_ms);
            let expired = self.select(|_, it| it.state.is_idle() && it.update_ms <= oldest_ms);
            self.next_expiration_check_ms = next_ms(expired.len(), self.config.expiration_check_interval_ms);
            let ids: Vec<Arc<str>> = expired.into_iter().map(|(id, _)| id).collect();
            self.append_tombstones(&ids, false, &mut effects);
        }
        effects
    }

    pub(super) fn append_tombstones(
        &mut self,
        ids: &[Arc<str>],
        is_eviction: bool,
        effects: &mut TransactionEffects,
    ) {
        let longest = ids.iter().map(|id| id.len()).max().unwrap_or(0);
        for batch in ids.chunks(1 + TOMBSTONE_BATCH_BYTES / (longest + 16)) {
            let position = self.pending.len();
            self.append(batch.iter().map(|id| (Arc::clone(id), None)).collect(), None, effects);
            if let Some(append) = self.pending.get_mut(position).filter(|_| is_eviction) {
                let entries = batch.iter().filter_map(|id| self.entries.get(id));
                append.evicted_bytes = append.bytes + entries.map(|it| it.charged_bytes).sum::<usize>();
            }
        }
    }

    /// Bytes that will be free once the tombstones of [`Self::evict`] are committed.
    pub fn evicting_bytes(&self) -> usize {
        self.pending.iter().map(|append| append.evicted_bytes).sum()
    }

    fn select(
        &self,
        is_due: impl Fn(&Entry, &TransactionMetadata) -> bool,
    ) -> Vec<(Arc<str>, TransactionMetadata)> {
        let due = self.entries.iter().filter(|(_, entry)| !entry.is_busy()).filter_map(|(id, entry)| {
            let metadata = entry.metadata.as_ref().filter(|it| is_due(entry, it))?;
            Some((Arc::clone(id), metadata.clone()))
        });
        due.take(IDS_PER_TICK).collect()
    }

    /// When [`Self::tick`] must be called at the latest.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        self.unavailable.is_none().then(|| self.next_timeout_check_ms.min(self.next_expiration_check_ms))
    }

    /// Unloads the shard when this broker stops leading the partition. Waiting requests get NOT_COORDINATOR,
    /// and all state is dropped.
    pub fn unload(&mut self) -> TransactionEffects {
        self.unavailable = Some(ErrorCode::NOT_COORDINATOR);
        self.entries.clear();
        self.unfinished.clear();
        self.idle = IdleIds::default();
        self.uncommitted = None;
        self.account(self.bytes, 0);
        let refused = |(token, _)| (token, TransactionReply::Refused(ErrorCode::NOT_COORDINATOR));
        let replies = self.pending.drain(..).filter_map(|append| append.response).map(refused).collect();
        TransactionEffects { replies, ..TransactionEffects::default() }
    }

    /// The committed state of an id.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_NOT_FOUND, or why the shard is not serving.
    pub fn describe(&self, id: &str) -> Result<&TransactionMetadata, ErrorCode> {
        self.check_current(id)?;
        self.entries.get(id).and_then(|it| it.metadata.as_ref()).ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
    }

    /// All ids in order, with their committed state.
    ///
    /// # Errors
    /// Why the shard is not serving.
    pub fn list(&self) -> Result<impl Iterator<Item = (&str, &TransactionMetadata)>, ErrorCode> {
        self.check_serving()?;
        Ok(self.committed())
    }

    /// Lists the transactional ids with their committed state, for metrics. Unlike [`Self::list`], it also works while the
    /// replay is paused at the high watermark, when acknowledged changes may be missing.
    pub fn committed(&self) -> impl Iterator<Item = (&str, &TransactionMetadata)> {
        let is_readable = self.uncommitted.is_some() || self.unavailable.is_none();
        let entries = self.entries.iter().take_while(move |_| is_readable);
        entries.filter_map(|(id, entry)| Some((&**id, entry.metadata.as_ref()?)))
    }

    /// The transaction coordinator's counters, for metrics.
    pub fn counters(&self) -> TransactionCounters {
        self.counters
    }

    pub(super) fn check_serving(&self) -> Result<(), ErrorCode> {
        self.unavailable.map_or(Ok(()), Err)
    }

    pub(super) fn is_loading(&self) -> bool {
        self.unavailable == Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// Checks that a transactional id's state is up to date: the shard is serving, or has no record of that id left to
    /// replay.
    pub(super) fn check_current(&self, id: &str) -> Result<(), ErrorCode> {
        if self.uncommitted.as_ref().is_some_and(|ids| !ids.contains(id)) {
            Ok(())
        } else {
            self.check_serving()
        }
    }

    fn context(&self, now_ms: i64) -> Context {
        let (wall_ms, transaction_version) = (self.usage.wall_ms(now_ms), self.transaction_version);
        Context { wall_ms, transaction_version, unused_producer_id: None }
    }

    fn intern(&self, id: &str) -> Arc<str> {
        self.entries.get_key_value(id).map_or_else(|| id.into(), |(id, _)| Arc::clone(id))
    }

    fn entry(&mut self, id: &Arc<str>) -> &mut Entry {
        self.entries.entry(Arc::clone(id)).or_insert_with(|| {
            Box::new(Entry {
                metadata: None,
                deadline_ms: i64::MAX,
                idle_since_ms: 0,
                is_reused: false,
                is_appending: false,
                is_delivering: false,
                is_retrying: false,
                repairs: Vec::new(),
                charged_bytes: 0,
            })
        })
    }

    pub(super) fn append(
        &mut self,
        changes: Vec<Change>,
        response: Option<(Token, TransactionReply)>,
        effects: &mut TransactionEffects,
    ) {
        let records = changes.iter().map(|(id, next)| encode(id, next.as_ref(), self.transaction_version));
        let Ok(records) = records.collect() else {
            // Encoding the transaction's record fails only for a topic name of more than 32767 bytes.
            let refused = TransactionReply::Refused(ErrorCode::INVALID_REQUEST);
            return effects.replies.extend(response.map(|(token, _)| (token, refused)));
        };
        let mut bytes = size_of::<PendingAppend>();
        for (id, next) in &changes {
            bytes += size_of::<Change>() + partitions_bytes(next.as_ref());
            self.entry(id).is_appending = true;
            self.settle(id);
        }
        self.account(0, bytes);
        let id = AppendId(self.next_append);
        self.next_append += 1;
        self.pending.push_back(PendingAppend { id, changes, response, bytes, evicted_bytes: 0 });
        effects.appends.push(Append { id, records });
    }

    /// Updates the indexes and memory accounting after a transactional id has changed, and drops the id if it has no state
    /// left.
    pub(super) fn settle(&mut self, id: &Arc<str>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if !entry.repairs.is_empty() || entry.metadata.as_ref().is_some_and(|it| it.state.is_prepared()) {
            self.unfinished.insert(Arc::clone(id));
        } else {
            self.unfinished.remove(id);
        }
        self.idle.update(id, entry);
        let is_vacant = entry.metadata.is_none() && !entry.is_appending;
        let repairs: usize = entry.repairs.iter().map(Markers::charge_bytes).sum();
        let bytes =
            if is_vacant { 0 } else { entry_bytes(id) + partitions_bytes(entry.metadata.as_ref()) + repairs };
        let before = std::mem::replace(&mut entry.charged_bytes, bytes);
        if is_vacant {
            self.entries.remove(id);
        }
        self.account(before, bytes);
    }

    fn account(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        Usage::shift(&self.usage.bytes, before, after);
    }
}

impl Drop for TransactionShard {
    fn drop(&mut self) {
        self.account(self.bytes, 0);
    }
}
