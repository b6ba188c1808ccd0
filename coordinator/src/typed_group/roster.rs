//! The members and epochs of a share or streams group. Every change is journaled as the record that replays it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use weir_protocol::messages::ShareGroupTargetAssignmentMetadataValue as TargetEpochValue;
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink, encoded_len};

use super::TypedRecord;
use crate::charge;
use crate::command::{CoordinatorRecord, Missed};
use crate::consumer_group::outbox::record_charge_bytes;
use crate::consumer_group::records::{read, record, tombstone};
use crate::consumer_group::{ConsumerError, FIRST_EPOCH};
use crate::error::ReplayError;

/// The part of a member that one record type stores.
pub(crate) trait Part: Debug + Default + PartialEq {
    const KEY_TYPE: i16;

    /// Decodes the record's value. Input is untrusted.
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError>;

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError>;

    /// The heap memory of this part.
    fn charge_bytes(&self) -> usize;

    fn record_bytes(&self) -> usize {
        encoded_len(&|sink: &mut dyn Sink| self.encode(sink)).unwrap_or(i32::MAX as usize)
    }
}

/// The record types of a group protocol.
pub(crate) trait Protocol: Debug + Default {
    type Metadata: Part;
    type Target: Part;
    type Current: Part;

    /// The record type of the target assignment epoch, whose value has the same format in both protocols.
    const TARGET_EPOCH: i16;
}

#[derive(Debug, Default)]
pub(crate) struct Member<P: Protocol> {
    pub(crate) metadata: P::Metadata,
    pub(crate) target: P::Target,
    pub(crate) current: P::Current,
    session_deadline_ms: i64,
    revocation_deadline_ms: Option<i64>,
}

impl<P: Protocol> Member<P> {
    /// The fixed charge of a member. It includes the member's tombstones, so that a member can always be
    /// removed.
    pub(crate) fn base_charge_bytes(group_id: &str, id: &str) -> usize {
        charge::block(size_of::<Self>())
            + charge::tree_entry(size_of::<(Arc<str>, Box<Self>)>())
            + charge::shared(id.len())
            + 3 * record_charge_bytes(6 + group_id.len() + id.len())
    }

    /// The member's whole charge. The current assignment counts as at least the target's size, so that the
    /// member can always reach its target.
    fn charge_bytes(&self, group_id: &str, id: &str) -> usize {
        let target_bytes = self.target.charge_bytes();
        Self::base_charge_bytes(group_id, id)
            + self.metadata.charge_bytes()
            + target_bytes
            + self.current.charge_bytes().max(target_bytes)
    }

    fn is_blank(&self) -> bool {
        self.metadata == P::Metadata::default()
            && self.target == P::Target::default()
            && self.current == P::Current::default()
    }
}

#[derive(Debug)]
pub(crate) struct Roster<P: Protocol> {
    pub(crate) id: Arc<str>,
    pub(crate) epoch: i32,
    pub(crate) assignment_epoch: i32,
    /// The version of the topics that the group was last compared with.
    pub(crate) topics_version: Option<i64>,
    pub(crate) next_assignment_ms: i64,
    /// The next wake-up, no later than the earliest deadline of any member.
    pub(crate) wake_ms: i64,
    pub(super) journal: Vec<CoordinatorRecord>,
    members: BTreeMap<Arc<str>, Box<Member<P>>>,
    member_bytes: usize,
}

impl<P: Protocol> Roster<P> {
    pub(super) fn new(id: Arc<str>) -> Self {
        Roster {
            id,
            epoch: FIRST_EPOCH,
            assignment_epoch: FIRST_EPOCH,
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

    pub(super) fn is_consistent(&self) -> bool {
        let bytes: usize = self.members().map(|(id, member)| member.charge_bytes(&self.id, id)).sum();
        bytes == self.member_bytes && self.journal.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = (&Arc<str>, &Member<P>)> {
        self.members.iter().map(|(id, member)| (id, &**member))
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Member<P>> {
        self.members.get(id).map(|member| &**member)
    }

    pub(crate) fn member(&self, id: &str) -> Result<&Member<P>, ConsumerError> {
        self.get(id).ok_or_else(|| ConsumerError::unknown_member(&self.id, id))
    }

    /// Whether the target assignment is outdated and may be computed now.
    pub(crate) fn is_assignment_due(&self, now_ms: i64) -> bool {
        self.epoch != self.assignment_epoch && (now_ms >= self.next_assignment_ms || self.len() <= 1)
    }

    pub(super) fn next_epoch(&mut self) -> i32 {
        self.epoch = self.epoch.checked_add(1).unwrap_or(FIRST_EPOCH);
        self.epoch
    }

    fn take(&mut self, id: &str) -> Option<(Arc<str>, Box<Member<P>>)> {
        let (id, member) = self.members.remove_entry(id)?;
        self.member_bytes -= member.charge_bytes(&self.id, &id);
        Some((id, member))
    }

    /// Changes or adds a member without journaling a record.
    pub(crate) fn edit(&mut self, id: &str, edit: impl FnOnce(&mut Member<P>)) {
        let (id, mut member) = self.take(id).unwrap_or_else(|| (id.into(), Box::default()));
        edit(&mut member);
        self.member_bytes += member.charge_bytes(&self.id, &id);
        self.members.insert(id, member);
    }

    /// Sets one part of a member, and returns whether it changed. A change is journaled.
    fn set<T: Part>(&mut self, id: &str, value: T, part: fn(&mut Member<P>) -> &mut T) -> bool {
        let differs = self.members.get_mut(id).is_none_or(|member| *part(member) != value);
        if differs {
            self.journal.push(record(T::KEY_TYPE, &[&self.id, id], |sink| value.encode(sink)));
            self.edit(id, |member| *part(member) = value);
        }
        differs
    }

    pub(crate) fn set_metadata(&mut self, id: &str, metadata: P::Metadata) -> bool {
        self.set(id, metadata, |member| &mut member.metadata)
    }

    pub(crate) fn set_target(&mut self, id: &str, target: P::Target) -> bool {
        self.set(id, target, |member| &mut member.target)
    }

    pub(crate) fn set_current(&mut self, id: &str, current: P::Current) -> bool {
        self.set(id, current, |member| &mut member.current)
    }

    /// Installs the target assignment of the current epoch, given in the order of the members.
    pub(crate) fn set_targets(&mut self, targets: Vec<P::Target>, wall_ms: i64) {
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for (id, target) in ids.iter().zip(targets) {
            self.set_target(id, target);
        }
        self.assignment_epoch = self.epoch;
        let value = TargetEpochValue {
            assignment_epoch: self.epoch,
            assignment_timestamp: wall_ms,
            ..Default::default()
        };
        self.journal.push(record(P::TARGET_EPOCH, &[&self.id], |sink| value.encode(sink, 0)));
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<Box<Member<P>>> {
        let (_, member) = self.take(id)?;
        // Kafka's replay requires this order.
        let key_types = [P::Current::KEY_TYPE, P::Target::KEY_TYPE, P::Metadata::KEY_TYPE];
        self.journal.extend(key_types.map(|key_type| tombstone(key_type, &[&self.id, id])));
        self.topics_version = None;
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

    pub(crate) fn expect_revocation(&mut self, id: &str, deadline_ms: Option<i64>) {
        if let Some(member) = self.members.get_mut(id) {
            member.revocation_deadline_ms = deadline_ms;
            self.wake_ms = self.wake_ms.min(deadline_ms.unwrap_or(i64::MAX));
        }
    }

    /// The members that have missed a deadline. The caller removes them.
    pub(super) fn take_expired(&mut self, now_ms: i64) -> Vec<(Arc<str>, Missed)> {
        let mut expired = Vec::new();
        self.wake_ms = i64::MAX;
        for (id, member) in &self.members {
            let deadline_ms =
                member.session_deadline_ms.min(member.revocation_deadline_ms.unwrap_or(i64::MAX));
            if deadline_ms > now_ms {
                self.wake_ms = self.wake_ms.min(deadline_ms);
            } else if deadline_ms == member.session_deadline_ms {
                expired.push((Arc::clone(id), Missed::Heartbeat));
            } else {
                expired.push((Arc::clone(id), Missed::Rejoin));
            }
        }
        expired
    }

    /// Replays a record of a member, or the target epoch. After compaction, a member's records come in any order.
    pub(super) fn replay(&mut self, record: &TypedRecord<'_>) -> Result<(), ReplayError> {
        if record.key_type == P::TARGET_EPOCH {
            let value = read(record.value, TargetEpochValue::NAME, TargetEpochValue::decode)?;
            self.assignment_epoch = value.map_or(self.assignment_epoch, |it| it.assignment_epoch);
            Ok(())
        } else if record.key_type == P::Target::KEY_TYPE {
            self.replay_part(record, |member| &mut member.target)
        } else if record.key_type == P::Current::KEY_TYPE {
            self.replay_part(record, |member| &mut member.current)
        } else if record.value.is_some() {
            self.replay_part(record, |member| &mut member.metadata)
        } else {
            self.take(&record.member_id);
            Ok(())
        }
    }

    fn replay_part<T: Part>(
        &mut self,
        record: &TypedRecord<'_>,
        part: fn(&mut Member<P>) -> &mut T,
    ) -> Result<(), ReplayError> {
        let value = read(record.value, "member record", T::decode)?.unwrap_or_default();
        self.edit(&record.member_id, |member| *part(member) = value);
        if self.get(&record.member_id).is_some_and(Member::is_blank) {
            self.take(&record.member_id);
        }
        Ok(())
    }
}
