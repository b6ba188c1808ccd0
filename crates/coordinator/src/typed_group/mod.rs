//! Share groups (KIP-932) and streams groups (KIP-1071): the group types that no classic member can join.
//!
//! As in a consumer group, a change applies in memory at once, and its records are queued for the log.

mod settings;
pub(crate) mod share;
pub(crate) mod streams;
mod view;

use std::sync::Arc;

use weir_protocol::messages::ShareGroupTargetAssignmentMetadataValue as TargetEpochValue;
use weir_protocol::wire::Reader;

pub use self::settings::{MembershipSettings, ShareSettings, StreamsSettings};
pub use self::share::StateChange;
use self::share::{Share, ShareGroup};
use self::streams::{Streams, StreamsGroup};
pub use self::streams::{StreamsHeartbeatReply, topology_topics};
pub use self::view::TypedGroupView;
use crate::charge;
use crate::command::{CoordinatorRecord, Missed, OffsetCommit};
use crate::consumer_group::records::{read, tombstone};
use crate::error::{GroupError, ReplayError};
use crate::records::{decode_budget, malformed};
use crate::roster::{GroupProtocol, Member, Part, Roster};

/// The client id and the host that a heartbeat came from.
pub type ClientInfo<'a> = (&'a str, &'a str);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Share,
    Streams,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Share => "share",
            Kind::Streams => "streams",
        }
    }
}

#[derive(Debug)]
pub(crate) enum TypedGroup {
    Share(ShareGroup),
    Streams(StreamsGroup),
}

macro_rules! either {
    ($typed:expr, |$group:ident| $body:expr) => {
        match $typed {
            TypedGroup::Share($group) => $body,
            TypedGroup::Streams($group) => $body,
        }
    };
}

impl TypedGroup {
    pub(crate) fn new(kind: Kind, id: &Arc<str>) -> Box<Self> {
        Box::new(match kind {
            Kind::Share => TypedGroup::Share(ShareGroup::new(Arc::clone(id))),
            Kind::Streams => TypedGroup::Streams(StreamsGroup::new(Arc::clone(id))),
        })
    }

    pub(crate) fn kind(&self) -> Kind {
        if self.as_share().is_some() { Kind::Share } else { Kind::Streams }
    }

    pub(crate) fn as_share(&self) -> Option<&ShareGroup> {
        if let TypedGroup::Share(group) = self { Some(group) } else { None }
    }

    pub(crate) fn as_streams(&self) -> Option<&StreamsGroup> {
        if let TypedGroup::Streams(group) = self { Some(group) } else { None }
    }

    pub(crate) fn has_share_state(&self) -> bool {
        self.as_share().is_some_and(|group| group.partitions != share::StatePartitions::default())
    }

    pub(crate) fn id(&self) -> &Arc<str> {
        either!(self, |group| &group.roster.id)
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        charge::block(size_of::<Self>()) + either!(self, |group| group.charge_bytes())
    }

    pub(crate) fn is_consistent(&self) -> bool {
        either!(self, |group| group.roster.is_consistent())
    }

    pub(crate) fn member_count(&self) -> usize {
        either!(self, |group| group.roster.len())
    }

    pub(crate) fn wake_ms(&self) -> i64 {
        either!(self, |group| group.roster.wake_ms)
    }

    pub(crate) fn take_journal(&mut self) -> Vec<CoordinatorRecord> {
        either!(self, |group| std::mem::take(&mut group.roster.journal))
    }

    pub(crate) fn touch(&mut self, member_id: &str, deadline_ms: i64) {
        either!(self, |group| group.roster.touch(member_id, deadline_ms))
    }

    /// Removes the members that have missed a deadline, and returns them.
    pub(crate) fn expire_members(&mut self, now_ms: i64, wall_ms: i64) -> Vec<(Arc<str>, Missed)> {
        either!(self, |group| {
            let expired = group.roster.take_expired(now_ms);
            if !expired.is_empty() {
                group.remove_members(expired.iter().map(|(id, _)| &**id), wall_ms);
            }
            expired
        })
    }

    /// Returns the tombstones that delete a share or streams group that has no members.
    pub(crate) fn tombstones(&self) -> [CoordinatorRecord; 3] {
        let key_types = match self.kind() {
            Kind::Share => [Share::TARGET_EPOCH, share::STATE_PARTITIONS, share::EPOCH],
            Kind::Streams => [Streams::TARGET_EPOCH, streams::TOPOLOGY, streams::EPOCH],
        };
        key_types.map(|key_type| tombstone(key_type, &[self.id()]))
    }

    pub(crate) fn validate_commit(&self, request: &OffsetCommit) -> Result<(), GroupError> {
        match self {
            TypedGroup::Share(_) => Err(GroupError::GroupIdNotFound { group_id: request.group_id.clone() }),
            TypedGroup::Streams(group) => group.validate_commit(request),
        }
    }

    pub(crate) fn replay(&mut self, record: &TypedRecord<'_>) -> Result<(), ReplayError> {
        either!(self, |group| group.replay(record))
    }
}

/// A record of a share or streams group, with its key decoded.
pub(crate) struct TypedRecord<'a> {
    pub(crate) kind: Kind,
    key_type: i16,
    pub(crate) group_id: Arc<str>,
    /// The member id; empty in a record of the whole group.
    member_id: String,
    value: Option<&'a [u8]>,
}

impl<'a> TypedRecord<'a> {
    /// Decodes a record's key; returns `None` for a record of another type. Input is untrusted.
    pub(crate) fn parse(key: &[u8], value: Option<&'a [u8]>) -> Result<Option<Self>, ReplayError> {
        let mut reader = Reader::new(key, decode_budget(key.len()));
        let key_type = reader.i16().map_err(malformed("record key"))?;
        let (kind, is_of_member) = match key_type {
            share::EPOCH | share::STATE_PARTITIONS | Share::TARGET_EPOCH => (Kind::Share, false),
            share::METADATA | share::TARGET | share::CURRENT => (Kind::Share, true),
            streams::EPOCH | streams::TOPOLOGY | Streams::TARGET_EPOCH => (Kind::Streams, false),
            streams::METADATA | streams::TARGET | streams::CURRENT => (Kind::Streams, true),
            _ => return Ok(None),
        };
        let mut name = || reader.string(false).map_err(malformed("record key"));
        let group_id = name()?.into();
        let member_id = if is_of_member { name()? } else { String::new() };
        Ok(Some(TypedRecord { kind, key_type, group_id, member_id, value }))
    }

    pub(crate) fn deletes_group(&self) -> bool {
        self.value.is_none() && matches!(self.key_type, share::EPOCH | streams::EPOCH)
    }

    /// Replays a record of a share or streams group that holds a member's state or the epoch of the target assignment.
    fn replay_into<P: GroupProtocol>(&self, roster: &mut Roster<P>) -> Result<(), ReplayError> {
        if self.key_type == P::TARGET_EPOCH {
            if let Some(value) = read(self.value, TargetEpochValue::NAME, TargetEpochValue::decode)? {
                (roster.assignment_epoch, roster.assigned_at_ms) =
                    (value.assignment_epoch, value.assignment_timestamp);
            }
        } else if self.key_type == P::TARGET {
            roster.replay_part(&self.member_id, self.part()?, |member| &mut member.target);
        } else if self.key_type == P::CURRENT {
            roster.replay_part(&self.member_id, self.part()?, |member| &mut member.current);
        } else if self.value.is_some() {
            roster.replay_part(&self.member_id, self.part()?, |member| &mut member.metadata);
        } else {
            roster.take(&self.member_id);
        }
        Ok(())
    }

    fn part<T: Part>(&self) -> Result<Option<T>, ReplayError> {
        read(self.value, "member record", T::decode)
    }

    /// The memory in bytes that replaying this record adds to its group.
    pub(crate) fn estimate_bytes(&self) -> Option<usize> {
        self.value?;
        let mut group = TypedGroup::new(self.kind, &self.group_id);
        let empty_bytes = group.charge_bytes();
        group.replay(self).ok()?;
        let counted_elsewhere = match self.key_type {
            share::EPOCH | streams::EPOCH => 0,
            share::CURRENT | streams::CURRENT => return None,
            share::TARGET => {
                empty_bytes + Member::<Share>::base_charge_bytes(&self.group_id, &self.member_id)
            }
            streams::TARGET => {
                empty_bytes + Member::<Streams>::base_charge_bytes(&self.group_id, &self.member_id)
            }
            _ => empty_bytes,
        };
        group.charge_bytes().checked_sub(counted_elsewhere)
    }
}

/// The FNV-1a hash of an assignment's inputs. Kafka's hash differs, so a group that moves between Kafka and
/// weir is assigned once more.
fn metadata_hash(bytes: impl Iterator<Item = u8>) -> i64 {
    bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
        as i64
}

fn strings_charge_bytes<'a>(strings: impl IntoIterator<Item = &'a String>) -> usize {
    strings.into_iter().map(|text| charge::block(text.len())).sum()
}
