//! The members and epochs of a consumer, share or streams group. Every change also adds a record to a journal, from which it
//! is written to `__consumer_offsets`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use weir_protocol::messages::ShareGroupTargetAssignmentMetadataValue as TargetEpochValue;
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink, encoded_len};

use crate::charge;
use crate::command::{CoordinatorRecord, Missed};
use crate::consumer_group::outbox::record_charge_bytes;
use crate::consumer_group::records::{record, tombstone};
use crate::consumer_group::{ConsumerError, FIRST_EPOCH};
use crate::error::GroupError;

/// One part of a member's state, such as its metadata or its target assignment, that is stored in a record type of its own.
pub(crate) trait Part: Debug + Default + PartialEq {
    /// Decodes this part of a member's state from the value of its record. Input is untrusted.
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError>;

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError>;

    /// The heap memory in bytes of this part of a member's state.
    fn charge_bytes(&self) -> usize;

    fn record_bytes(&self) -> usize {
        encoded_len(&|sink: &mut dyn Sink| self.encode(sink)).unwrap_or(i32::MAX as usize)
    }
}

/// The record types of a group protocol.
pub(crate) trait GroupProtocol: Debug + Default {
    type Metadata: Part;
    type Target: Part;
    type Current: Part;

    const METADATA: i16;
    const TARGET: i16;
    const CURRENT: i16;
    /// The record type of the target assignment epoch, whose value has the same format in all protocols.
    const TARGET_EPOCH: i16;
    /// The bytes charged for a member's entries in the group's maps.
    const ENTRY_BYTES: usize = charge::tree_entry(size_of::<(Arc<str>, Box<u8>)>());

    /// The bytes charged for a member's target and current assignments. The current assignment is charged at least as much
    /// as the target, so that reconciliation never needs more memory.
    fn assignments_charge_bytes(target: &Self::Target, current: &Self::Current) -> usize {
        let target_bytes = target.charge_bytes();
        target_bytes + current.charge_bytes().max(target_bytes)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Member<P: GroupProtocol> {
    pub(crate) id: Arc<str>,
    pub(crate) metadata: P::Metadata,
    pub(crate) target: P::Target,
    pub(crate) current: P::Current,
    pub(crate) session_deadline_ms: i64,
    /// The deadline for the member's next rebalance step, and that step.
    pub(crate) rebalance_deadline: Option<(i64, Missed)>,
}

impl<P: GroupProtocol> Member<P> {
    /// Returns the memory that is charged for a group member regardless of its metadata and assignments. It includes the
    /// member's tombstones, so that a member can always be removed.
    pub(crate) fn base_charge_bytes(group_id: &str, id: &str) -> usize {
        charge::block(size_of::<Self>())
            + P::ENTRY_BYTES
            + charge::shared(id.len())
            + 3 * record_charge_bytes(6 + group_id.len() + id.len())
    }

    pub(crate) fn charge_bytes(&self, group_id: &str) -> usize {
        Self::base_charge_bytes(group_id, &self.id)
            + self.metadata.charge_bytes()
            + self.assignments_charge_bytes()
    }

    pub(crate) fn assignments_charge_bytes(&self) -> usize {
        P::assignments_charge_bytes(&self.target, &self.current)
    }

    fn is_blank(&self) -> bool {
        self.metadata == P::Metadata::default()
            && self.target == P::Target::default()
            && self.current == P::Current::default()
    }
}

#[derive(Debug)]
pub(crate) struct Roster<P: GroupProtocol> {
    pub(crate) id: Arc<str>,
    pub(crate) epoch: i32,
    pub(crate) assignment_epoch: i32,
    /// The wall clock time of the target assignment, or 0. A group that loses its last member gets an empty assignment at
    /// once, so this also stores when it became empty.
    pub(crate) assigned_at_ms: i64,
    /// The version of the cluster's topic metadata against which the group's subscriptions were last checked.
    pub(crate) topics_version: Option<i64>,
    pub(crate) next_assignment_ms: i64,
    /// When the group's timers must next be checked, no later than the earliest deadline of any member.
    pub(crate) wake_ms: i64,
    pub(crate) journal: Vec<CoordinatorRecord>,
    members: BTreeMap<Arc<str>, Box<Member<P>>>,
    member_bytes: usize,
}

impl<P: GroupProtocol> Roster<P> {
    pub(crate) fn new(id: Arc<str>) -> Self {
        Roster {
            id,
            epoch: FIRST_EPOCH,
            assignment_epoch: FIRST_EPOCH,
            assigned_at_ms: 0,
            topics_version: None,
            next_assignment_ms: i64::MIN,
            wake_ms: i64::MAX,
            journal: Vec::new(),
            members: BTreeMap::new(),
            member_bytes: 0,
        }
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        self.member_bytes + charge::tree_node(size_of::<(Arc<str>, Box<Member<P>>)>())
    }

    /// The bytes charged for the members, without the first node of their map.
    pub(crate) fn member_bytes(&self) -> usize {
        self.member_bytes
    }

    /// Whether the incrementally maintained memory count equals a recount, and no records are left in the group's journal of
    /// changes.
    pub(crate) fn is_consistent(&self) -> bool {
        let bytes: usize = self.members.values().map(|member| member.charge_bytes(&self.id)).sum();
        bytes == self.member_bytes && self.journal.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn empty_since_ms(&self) -> Option<i64> {
        self.is_empty().then_some(self.assigned_at_ms)
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Member<P>)> {
        self.members.iter().map(|(id, member)| (id, &**member))
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Member<P>> {
        self.members.get(id).map(|member| &**member)
    }

    pub(crate) fn member(&self, id: &str) -> Result<&Member<P>, ConsumerError> {
        self.get(id).ok_or_else(|| ConsumerError::unknown_member(&self.id, id))
    }

    /// Whether the group's target assignment is outdated and may be recomputed now.
    pub(crate) fn is_assignment_due(&self, now_ms: i64) -> bool {
        self.epoch != self.assignment_epoch && now_ms >= self.next_assignment_ms
    }

    /// Handles the failure of a step that every heartbeat attempts, such as a new assignment. A refused request must change
    /// nothing, so one that has changed the group succeeds, and a later heartbeat gets the error. No member gets an error
    /// that passes by itself.
    pub(crate) fn postpone_or_refuse(&self, error: GroupError) -> Result<(), GroupError> {
        if error.is_retriable() || !self.journal.is_empty() { Ok(()) } else { Err(error) }
    }

    pub(crate) fn next_epoch(&mut self) -> i32 {
        self.epoch = self.epoch.checked_add(1).unwrap_or(FIRST_EPOCH);
        self.epoch
    }

    /// Removes a member from memory only, without queueing a record for the log.
    pub(crate) fn take(&mut self, id: &str) -> Option<Box<Member<P>>> {
        let member = self.members.remove(id)?;
        self.member_bytes -= member.charge_bytes(&self.id);
        if self.members.is_empty() {
            // Replace the emptied member map to free its memory, because an empty B-tree keeps its root node.
            self.members = BTreeMap::new();
        }
        Some(member)
    }

    fn put(&mut self, member: Box<Member<P>>) {
        self.member_bytes += member.charge_bytes(&self.id);
        self.members.insert(Arc::clone(&member.id), member);
    }

    /// Changes or adds a member in memory only, without queueing a record for the log.
    pub(crate) fn edit(&mut self, id: &str, edit: impl FnOnce(&mut Member<P>)) {
        let mut member =
            self.take(id).unwrap_or_else(|| Box::new(Member { id: id.into(), ..Member::default() }));
        edit(&mut member);
        self.put(member);
    }

    /// Adds a member whose id no other member has, and queues all of its records for the log.
    pub(crate) fn add(&mut self, member: Member<P>) {
        let key = [&*self.id, &*member.id];
        self.journal.push(record(P::METADATA, &key, |sink| member.metadata.encode(sink)));
        self.journal.push(record(P::TARGET, &key, |sink| member.target.encode(sink)));
        self.journal.push(record(P::CURRENT, &key, |sink| member.current.encode(sink)));
        self.wake_ms = self.wake_ms.min(member.session_deadline_ms);
        self.put(Box::new(member));
    }

    /// Sets a member's metadata, target or current assignment, and returns whether it changed. A change is queued for the
    /// log.
    fn set<T: Part>(
        &mut self,
        key_type: i16,
        id: &str,
        value: T,
        part: fn(&mut Member<P>) -> &mut T,
    ) -> bool {
        let differs = self.members.get_mut(id).is_none_or(|member| *part(member) != value);
        if differs {
            self.journal.push(record(key_type, &[&self.id, id], |sink| value.encode(sink)));
            self.edit(id, |member| *part(member) = value);
        }
        differs
    }

    pub(crate) fn set_metadata(&mut self, id: &str, metadata: P::Metadata) -> bool {
        self.set(P::METADATA, id, metadata, |member| &mut member.metadata)
    }

    pub(crate) fn set_target(&mut self, id: &str, target: P::Target) -> bool {
        self.set(P::TARGET, id, target, |member| &mut member.target)
    }

    pub(crate) fn set_current(&mut self, id: &str, current: P::Current) -> bool {
        self.set(P::CURRENT, id, current, |member| &mut member.current)
    }

    /// Installs the target assignment of the current epoch, given in the order of the members.
    pub(crate) fn set_targets(&mut self, targets: Vec<P::Target>, wall_ms: i64) {
        for (member, target) in self.members.values_mut().zip(targets) {
            if member.target != target {
                self.journal.push(record(P::TARGET, &[&self.id, &member.id], |sink| target.encode(sink)));
                self.member_bytes -= member.assignments_charge_bytes();
                member.target = target;
                self.member_bytes += member.assignments_charge_bytes();
            }
        }
        (self.assignment_epoch, self.assigned_at_ms) = (self.epoch, wall_ms);
        let value = TargetEpochValue {
            assignment_epoch: self.epoch,
            assignment_timestamp: wall_ms,
            ..Default::default()
        };
        self.journal.push(record(P::TARGET_EPOCH, &[&self.id], |sink| value.encode(sink, 0)));
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<Box<Member<P>>> {
        let member = self.take(id)?;
        // Kafka's replay requires a member's tombstones in this order: current assignment, target assignment, metadata.
        let key_types = [P::CURRENT, P::TARGET, P::METADATA];
        self.journal.extend(key_types.map(|key_type| tombstone(key_type, &[&self.id, id])));
        Some(member)
    }

    /// Restarts a member's session.
    pub(crate) fn touch(&mut self, id: &str, deadline_ms: i64) {
        if let Some(member) = self.members.get_mut(id) {
            member.session_deadline_ms = deadline_ms;
            self.wake_ms = self.wake_ms.min(deadline_ms);
        }
    }

    pub(crate) fn touch_all(&mut self, deadline_ms: i64) {
        for member in self.members.values_mut() {
            (member.session_deadline_ms, self.wake_ms) = (deadline_ms, deadline_ms);
        }
    }

    /// Sets the deadline of the member's next rebalance step. `None` cancels it.
    pub(crate) fn set_rebalance_deadline(&mut self, id: &str, deadline: Option<(i64, Missed)>) {
        if let Some(member) = self.members.get_mut(id) {
            member.rebalance_deadline = deadline;
            self.wake_ms = self.wake_ms.min(deadline.map_or(i64::MAX, |(deadline_ms, _)| deadline_ms));
        }
    }

    /// The members that have missed a deadline. The caller removes them.
    pub(crate) fn take_expired(&mut self, now_ms: i64) -> Vec<(Arc<str>, Missed)> {
        let mut expired = Vec::new();
        self.wake_ms = i64::MAX;
        for (id, member) in &self.members {
            let session = (member.session_deadline_ms, Missed::Heartbeat);
            let (deadline_ms, missed) =
                member.rebalance_deadline.filter(|it| it.0 < session.0).unwrap_or(session);
            if deadline_ms <= now_ms {
                expired.push((Arc::clone(id), missed));
            } else {
                self.wake_ms = self.wake_ms.min(deadline_ms);
            }
        }
        expired
    }

    /// Replays one record of a member; `None` is a tombstone. After compaction a member's records come in any order, so any
    /// of them creates the member, and a member with no record left is dropped.
    pub(crate) fn replay_part<T: Part>(
        &mut self,
        id: &str,
        value: Option<T>,
        part: fn(&mut Member<P>) -> &mut T,
    ) {
        self.edit(id, |member| *part(member) = value.unwrap_or_default());
        if self.get(id).is_some_and(Member::is_blank) {
            self.take(id);
        }
    }
}
