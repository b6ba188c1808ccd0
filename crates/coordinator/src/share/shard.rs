//! The share coordinator of one partition of `__share_group_state`.
//!
//! A command changes the state at once and responds when its own record is committed. If the append fails, the caller does
//! not learn the outcome, and the share partition's next record is a snapshot. A read writes a snapshot too, so a partition
//! leader never starts from state that the log lacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;

use super::records::{self, Change};
use super::state::{combine, combine_into};
use super::{ShareKey, ShareState};
use crate::charge;
use crate::command::{Append, AppendId, CoordinatorRecord, Token};
use crate::config::{Growth, Usage};
use crate::error::{AppendError, ReplayError};
use crate::records::MAX_STRING_BYTES;

/// The share coordinator periodically writes snapshots and tombstones. This is the most bytes that those writes may have in
/// pending appends.
const PASS_BYTES: usize = 16 * 1024;
const PASS_STEP_MS: i64 = 50;

/// A request to the share coordinator, for one share partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateCommand {
    /// Creates or resets the share partition's state, with a state epoch and a start offset.
    Initialize(i32, i64),
    /// Reads the share partition's state for the partition leader with this leader epoch, and fences earlier leaders.
    Read(i32),
    /// Merges an update into the share partition's state.
    Write(ShareState),
    /// Deletes the share partition's state.
    Delete,
    /// Reads the share partition's state without its state batches.
    Summarize,
}

/// The results of one call to a [`ShareShard`].
#[derive(Debug, Default)]
#[must_use = "replies must be sent and appends written"]
pub struct ShareEffects {
    /// Responses to send now. Only `Read` and `Summarize` return a state other than the default.
    pub replies: Vec<(Token, Result<ShareState, ErrorCode>)>,
    /// The batches that the broker must append to the share coordinator's log, in this order.
    pub appends: Vec<Append>,
    /// Whether a command was refused for lack of memory.
    pub lacked_memory: bool,
}

#[derive(Debug, Default)]
struct Entry {
    state: ShareState,
    snapshot_epoch: i32,
    /// The log offset of this share partition's latest snapshot record. Its earlier records are no longer needed.
    snapshot_offset: i64,
    updates: u32,
    needs_snapshot: bool,
    /// The start offset with which this share partition was last initialized. It is `None` after the replay of a snapshot
    /// that does not have it.
    initial_offset: Option<i64>,
}

#[derive(Debug)]
struct Pending {
    key: ShareKey,
    is_snapshot: bool,
    reply: Option<(Token, ShareState)>,
    bytes: usize,
}

fn entry_bytes(key: &ShareKey, state: &ShareState) -> usize {
    charge::tree_entry(size_of::<(ShareKey, Box<Entry>)>())
        + charge::block(size_of::<Entry>())
        + charge::shared(key.group_id.len())
        + charge::block(size_of_val(&*state.batches))
}

/// The memory in bytes that a share partition takes once this snapshot or tombstone record is applied. Returns `None` for
/// any other record.
pub(crate) fn snapshot_charge_bytes(key: &[u8], value: Option<&[u8]>) -> Option<usize> {
    match records::decode(key, value).ok()?? {
        (key, Change::Snapshot(state, ..)) => Some(entry_bytes(&key, &state)),
        (_, Change::Delete) => Some(0),
        (_, Change::Update(_)) => None,
    }
}

/// A share coordinator shard, which holds the state of the share partitions that map to one partition of
/// `__share_group_state`. It has the same lifecycle as a [`crate::Shard`].
#[derive(Debug)]
pub struct ShareShard {
    usage: Arc<Usage>,
    updates_per_snapshot: u32,
    snapshot_interval_ms: i64,
    /// The error for all requests while the shard is not serving.
    refusal: Option<ErrorCode>,
    entries: BTreeMap<ShareKey, Box<Entry>>,
    pending: BTreeMap<AppendId, Box<Pending>>,
    next_append: u64,
    /// The offset of the last committed batch in this shard's partition of `__share_group_state`.
    last_offset: i64,
    /// Whether any command has written a record since the last periodic snapshot pass began.
    has_grown: bool,
    is_in_pass: bool,
    next_tick_ms: i64,
    bytes: usize,
}

impl ShareShard {
    /// Creates an empty share coordinator shard in the loading state. While the log grows, idle share partitions get a
    /// snapshot every `snapshot_interval_ms`.
    pub fn new(usage: Arc<Usage>, updates_per_snapshot: u32, snapshot_interval_ms: i64) -> Self {
        ShareShard {
            usage,
            updates_per_snapshot,
            snapshot_interval_ms,
            refusal: Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            entries: BTreeMap::new(),
            pending: BTreeMap::new(),
            next_append: 0,
            last_offset: 0,
            has_grown: true,
            is_in_pass: false,
            next_tick_ms: i64::MAX,
            bytes: 0,
        }
    }

    /// Replays a record of the batch at `offset`, and returns whether its type is known. Input is untrusted.
    ///
    /// # Errors
    /// As [`crate::Shard::replay`].
    pub fn replay(&mut self, offset: i64, key: &[u8], value: Option<&[u8]>) -> Result<bool, ReplayError> {
        if self.refusal != Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) {
            return Err(ReplayError::NotLoading);
        }
        let Some((key, change)) = records::decode(key, value)? else { return Ok(false) };
        self.last_offset = offset;
        match change {
            Change::Snapshot(state, epoch, initial_offset) => {
                let batches = combine(&state.batches, state.start_offset);
                let entry = self.put(&key, ShareState { batches, ..state });
                entry.initial_offset = initial_offset;
                (entry.snapshot_epoch, entry.snapshot_offset, entry.updates) = (epoch, offset, 0);
            }
            Change::Update(update) => {
                let state =
                    merged(self.entries.get(&key).map_or(&ShareState::default(), |it| &it.state), &update);
                let entry = self.put(&key, state);
                entry.updates = entry.updates.saturating_add(1);
            }
            Change::Delete => self.remove(&key),
        }
        let admitted = self.usage.admit(0, usize::MAX, Growth::Replay);
        admitted.map(|()| true).map_err(|limit| ReplayError::StateFull { used: self.usage.bytes(), limit })
    }

    /// Ends the replay and starts serving requests.
    pub fn loaded(&mut self, now_ms: i64) {
        (self.refusal, self.next_tick_ms) = (None, now_ms.saturating_add(self.snapshot_interval_ms));
    }

    /// Forgets the state of the records that a crash has lost, so that the records which get their offsets are delivered.
    /// `recovered_end` gives the first such offset of a partition. It applies to the state whose snapshot is below
    /// `startup_offset`, and so was not used since the crash.
    pub fn forget_lost(
        &mut self,
        now_ms: i64,
        startup_offset: i64,
        recovered_end: impl Fn(&ShareKey) -> Option<i64>,
    ) -> ShareEffects {
        let truncate =
            |key: &ShareKey, entry: &Entry| Some((key.clone(), entry.state.truncated(recovered_end(key)?)?));
        let truncated: Vec<_> = self
            .entries
            .iter()
            .filter(|(_, it)| it.snapshot_offset < startup_offset)
            .filter_map(|(key, entry)| truncate(key, entry))
            .collect();
        let (mut effects, wall_ms) = (ShareEffects::default(), self.usage.wall_ms(now_ms));
        for (key, state) in truncated {
            let record = self.put(&key, state).snapshot(&key, wall_ms);
            self.append(&key, (record, true), None, &mut effects);
        }
        effects
    }

    /// Handles a command. Its response is in the effects of this call or of a later one.
    pub fn handle(
        &mut self,
        now_ms: i64,
        token: Token,
        key: &ShareKey,
        command: &StateCommand,
    ) -> ShareEffects {
        let mut effects = ShareEffects::default();
        if let Err(code) = self.run(now_ms, token, key, command, &mut effects) {
            effects.replies.push((token, Err(code)));
        }
        effects
    }

    fn run(
        &mut self,
        now_ms: i64,
        token: Token,
        key: &ShareKey,
        command: &StateCommand,
        effects: &mut ShareEffects,
    ) -> Result<(), ErrorCode> {
        self.refusal.map_or(Ok(()), Err)?;
        if key.group_id.len() > MAX_STRING_BYTES {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let entry = self.entries.get(key);
        let known = entry.map(|entry| &entry.state);
        let (mut reply, mut update) = (ShareState::default(), None);
        let state = match (command, known) {
            (StateCommand::Summarize, _) => {
                effects
                    .replies
                    .push((token, Ok(known.map_or(reply, |it| ShareState { batches: Vec::new(), ..*it }))));
                return Ok(());
            }
            (StateCommand::Delete, _) => {
                self.remove(key);
                self.append(key, (records::tombstone(key), false), Some((token, reply)), effects);
                return Ok(());
            }
            // Do not reset the share partition for a repeated initialization request, because it may be in use by now.
            (&StateCommand::Initialize(epoch, offset), Some(known))
                if entry.is_some_and(|entry| entry.is_initialized_with(epoch, offset)) =>
            {
                known.clone()
            }
            (&StateCommand::Initialize(state_epoch, start_offset), _) => {
                known.map_or(Ok(()), |known| check_epochs(known, -1, state_epoch))?;
                let delivery_complete_count = if start_offset == -1 { -1 } else { 0 };
                ShareState { state_epoch, start_offset, delivery_complete_count, ..Default::default() }
            }
            (_, None) => return Err(ErrorCode::INVALID_REQUEST),
            (&StateCommand::Read(leader_epoch), Some(known)) => {
                check_epochs(known, leader_epoch, -1)?;
                reply = ShareState { leader_epoch: leader_epoch.max(known.leader_epoch), ..known.clone() };
                reply.clone()
            }
            (StateCommand::Write(sent), Some(known)) => {
                check_epochs(known, sent.leader_epoch, sent.state_epoch)?;
                // A state epoch above the stored one means that the sending partition leader has the state of a deleted
                // group of the same name.
                if sent.state_epoch > known.state_epoch {
                    return Err(ErrorCode::FENCED_STATE_EPOCH);
                }
                // An update that arrives after a newer one must not lower the share partition's start offset or its count of
                // finished records.
                let progress = |it: &ShareState| (it.start_offset, it.delivery_complete_count);
                let newer = if progress(sent) < progress(known) { known } else { sent };
                let batches = combine(&sent.batches, newer.start_offset);
                merged(
                    known,
                    update.insert(ShareState { leader_epoch: known.leader_epoch, batches, ..*newer }),
                )
            }
        };
        let more_bytes = entry_bytes(key, &state).saturating_sub(known.map_or(0, |it| entry_bytes(key, it)));
        let growth = if known.is_some() { Growth::ExistingGroup } else { Growth::NewGroup };
        if more_bytes > 0 && self.usage.admit(2 * more_bytes, usize::MAX, growth).is_err() {
            effects.lacked_memory = true;
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        let (limit, wall_ms) = (self.updates_per_snapshot, self.usage.wall_ms(now_ms));
        let entry = self.put(key, state);
        if let StateCommand::Initialize(_, offset) = *command {
            entry.initial_offset = Some(offset);
        }
        let record = match update.filter(|_| entry.updates < limit && !entry.needs_snapshot) {
            Some(update) => {
                entry.updates += 1;
                (records::update(key, &update, entry.snapshot_epoch), false)
            }
            None => (entry.snapshot(key, wall_ms), true),
        };
        self.append(key, record, Some((token, reply)), effects);
        Ok(())
    }

    /// Reports the result of an append: its offset, or why it is not in the log.
    pub fn append_done(&mut self, id: AppendId, result: Result<i64, AppendError>) -> ShareEffects {
        let mut effects = ShareEffects::default();
        let Some(pending) = self.pending.remove(&id) else { return effects };
        self.account(pending.bytes, 0);
        self.last_offset = result.unwrap_or(self.last_offset);
        match (self.entries.get_mut(&pending.key), result) {
            (Some(entry), Ok(offset)) if pending.is_snapshot => entry.snapshot_offset = offset,
            (Some(entry), Err(_)) => entry.needs_snapshot = true,
            _ => {}
        }
        let result = result.map_err(|error| match error {
            AppendError::NotAvailable => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            AppendError::NotLeader => ErrorCode::NOT_COORDINATOR,
            AppendError::TooLarge | AppendError::Other => ErrorCode::UNKNOWN_SERVER_ERROR,
        });
        // A failed append ends the current periodic snapshot pass. The next pass repeats the work.
        self.is_in_pass &= result.is_ok();
        effects.replies.extend(pending.reply.map(|(token, state)| (token, result.map(|_| state))));
        effects
    }

    /// When [`ShareShard::tick`] is due.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        self.refusal.is_none().then_some(self.next_tick_ms)
    }

    /// Runs one step of the share coordinator's periodic maintenance, which deletes the state of deleted topics and writes
    /// snapshots of the other share partitions.
    pub fn tick(&mut self, now_ms: i64, topic_exists: impl Fn(Uuid) -> bool) -> ShareEffects {
        let mut effects = ShareEffects::default();
        if !self.is_in_pass && std::mem::take(&mut self.has_grown) {
            self.entries.values_mut().for_each(|entry| entry.needs_snapshot = true);
        }
        let mut bytes: usize = self.pending.values().filter(|it| it.reply.is_none()).map(|it| it.bytes).sum();
        let (mut due, wall_ms) = (Vec::new(), self.usage.wall_ms(now_ms));
        for (key, entry) in &mut self.entries {
            let exists = topic_exists(key.topic_id);
            if bytes < PASS_BYTES && (entry.needs_snapshot || !exists) {
                bytes += entry_bytes(key, &entry.state);
                due.push((
                    key.clone(),
                    if exists { entry.snapshot(key, wall_ms) } else { records::tombstone(key) },
                    exists,
                ));
            }
        }
        for (key, record, exists) in due {
            if !exists {
                self.remove(&key);
            }
            self.append(&key, (record, exists), None, &mut effects);
        }
        self.is_in_pass = bytes >= PASS_BYTES;
        self.next_tick_ms =
            now_ms.saturating_add(if self.is_in_pass { PASS_STEP_MS } else { self.snapshot_interval_ms });
        effects
    }

    /// The offset before which this partition of the share state topic can be deleted. That topic is not compacted, because
    /// several updates share one key.
    pub fn first_needed_offset(&self) -> Option<i64> {
        self.refusal
            .is_none()
            .then(|| self.entries.values().map(|it| it.snapshot_offset).fold(self.last_offset, i64::min))
    }

    /// Unloads the shard when this broker stops leading the partition. Every waiting request gets
    /// NOT_COORDINATOR, and all state is dropped.
    pub fn unload(&mut self) -> ShareEffects {
        self.refusal = Some(ErrorCode::NOT_COORDINATOR);
        self.entries.clear();
        self.account(self.bytes, 0);
        let waiting = std::mem::take(&mut self.pending).into_values().filter_map(|it| it.reply);
        ShareEffects {
            replies: waiting.map(|(token, _)| (token, Err(ErrorCode::NOT_COORDINATOR))).collect(),
            ..Default::default()
        }
    }

    fn account(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        Usage::shift(&self.usage.bytes, before, after);
    }

    fn put(&mut self, key: &ShareKey, state: ShareState) -> &mut Entry {
        self.account(
            self.entries.get(key).map_or(0, |it| entry_bytes(key, &it.state)),
            entry_bytes(key, &state),
        );
        let new = || {
            Box::new(Entry { snapshot_epoch: -1, snapshot_offset: self.last_offset, ..Default::default() })
        };
        let entry = self.entries.entry(key.clone()).or_insert_with(new);
        entry.state = state;
        entry
    }

    fn remove(&mut self, key: &ShareKey) {
        if let Some(entry) = self.entries.remove(key) {
            self.account(entry_bytes(key, &entry.state), 0);
        }
    }

    fn append(
        &mut self,
        key: &ShareKey,
        (record, is_snapshot): (CoordinatorRecord, bool),
        reply: Option<(Token, ShareState)>,
        effects: &mut ShareEffects,
    ) {
        let id = AppendId(self.next_append);
        self.next_append += 1;
        self.has_grown |= reply.is_some();
        // The memory accounted for a pending append includes its entry in the broker's queue, and the record's copies in the
        // batch and in the response.
        let bytes = 3 * charge::block(size_of::<Pending>() + record.size_bytes());
        self.account(0, bytes);
        self.pending.insert(id, Box::new(Pending { key: key.clone(), is_snapshot, reply, bytes }));
        effects.appends.push(Append { id, records: vec![record] });
    }
}

impl Drop for ShareShard {
    fn drop(&mut self) {
        self.account(self.bytes, 0);
    }
}

impl Entry {
    /// Whether an initialization repeats the last one. The epoch alone does not show that, because Kafka's group
    /// coordinator sends every AlterShareGroupOffsets of an empty group with the same epoch. Only members use a share
    /// partition, and they change the group's epoch, so a partition that is in use is never reset within its state epoch.
    fn is_initialized_with(&self, state_epoch: i32, start_offset: i64) -> bool {
        let is_in_use = self.updates > 0 || self.state.leader_epoch > 0 || !self.state.batches.is_empty();
        state_epoch == self.state.state_epoch
            && (start_offset == -1 || self.initial_offset.map_or(is_in_use, |it| it == start_offset))
    }

    fn snapshot(&mut self, key: &ShareKey, wall_ms: i64) -> CoordinatorRecord {
        (self.snapshot_epoch, self.updates, self.needs_snapshot) =
            (self.snapshot_epoch.wrapping_add(1), 0, false);
        records::snapshot(key, &self.state, self.snapshot_epoch, self.initial_offset, wall_ms)
    }
}

/// Checks that a request's leader epoch and state epoch are not below the stored ones. An epoch of -1 skips its check.
fn check_epochs(known: &ShareState, leader_epoch: i32, state_epoch: i32) -> Result<(), ErrorCode> {
    if leader_epoch != -1 && leader_epoch < known.leader_epoch {
        Err(ErrorCode::FENCED_LEADER_EPOCH)
    } else if state_epoch != -1 && state_epoch < known.state_epoch {
        Err(ErrorCode::FENCED_STATE_EPOCH)
    } else {
        Ok(())
    }
}

fn merged(known: &ShareState, update: &ShareState) -> ShareState {
    let start_offset = if update.start_offset == -1 { known.start_offset } else { update.start_offset };
    ShareState {
        state_epoch: known.state_epoch,
        leader_epoch: known.leader_epoch.max(update.leader_epoch),
        start_offset,
        delivery_complete_count: update.delivery_complete_count,
        batches: combine_into(&known.batches, &update.batches, start_offset),
    }
}
