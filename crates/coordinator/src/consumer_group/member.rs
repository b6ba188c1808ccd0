//! One member of a consumer group: the contents of its three records in `__consumer_offsets`, and its accounted memory.

use std::sync::Arc;

use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink};

use super::assignment::{Assignment, Owned, TopicPartition};
use super::records;
use crate::charge;
use crate::member::{Protocol, WAITING_REQUEST_BYTES, protocols_charge_bytes};
use crate::roster::{self, GroupProtocol, Part};

/// The bytes charged per partition of a member: its place in the target and in the current assignment, its
/// entry in the group's set of owned partitions, and its share of a record.
pub(crate) const PARTITION_CHARGE_BYTES: usize =
    3 * size_of::<TopicPartition>() + charge::tree_entry(size_of::<TopicPartition>());

/// A consumer group member's client details and subscription, as stored in a ConsumerGroupMemberMetadata record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) instance_id: Option<Arc<str>>,
    pub(crate) rack_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(crate) client_host: Arc<str>,
    pub(crate) topics: TopicNames,
    /// The subscribed regular expression, never an empty string.
    pub(crate) regex: Option<Arc<str>>,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) assignor: Option<Arc<str>>,
    /// Extra metadata that is present only if the member uses the classic group protocol.
    pub(crate) classic: Option<Classic>,
}

/// The metadata that only members of the classic protocol have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Classic {
    pub(crate) session_timeout_ms: i32,
    /// The protocols that the member supports; never empty.
    pub(crate) protocols: Vec<Protocol>,
}

/// Topic names, sorted and distinct. Clones share them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct TopicNames(Arc<[Box<str>]>);

impl TopicNames {
    pub(crate) fn new(mut names: Vec<String>) -> Self {
        names.sort_unstable();
        names.dedup();
        TopicNames(names.into_iter().map(String::into_boxed_str).collect())
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.binary_search_by(|known| (**known).cmp(name)).is_ok()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.iter().map(|name| &**name)
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        charge::shared(size_of_val(&*self.0))
            + self.iter().map(|name| charge::block(name.len())).sum::<usize>()
    }

    /// An upper bound of the encoded size of a member's subscribed topic names in a record, in bytes.
    pub(crate) fn record_bytes(&self) -> usize {
        self.iter().map(|name| 3 + name.len()).sum()
    }
}

impl Metadata {
    fn strings(&self) -> impl Iterator<Item = &Arc<str>> {
        let optional = [&self.instance_id, &self.rack_id, &self.regex, &self.assignor];
        optional.into_iter().flatten().chain([&self.client_id, &self.client_host])
    }

    pub(crate) fn has_same_subscription(&self, other: &Metadata) -> bool {
        self.topics == other.topics && self.regex == other.regex
    }
}

impl Part for Metadata {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        records::decode_metadata(reader, version)
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        records::encode_metadata(self, sink)
    }

    fn charge_bytes(&self) -> usize {
        let classic = |classic: &Classic| WAITING_REQUEST_BYTES + protocols_charge_bytes(&classic.protocols);
        self.strings().map(|text| charge::shared(text.len())).sum::<usize>()
            + self.topics.charge_bytes()
            + self.classic.as_ref().map_or(0, classic)
    }

    /// An upper bound on the size of the value of this member's metadata record.
    fn record_bytes(&self) -> usize {
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        64 + self.strings().map(|text| text.len()).sum::<usize>()
            + self.topics.record_bytes()
            + protocols.map(|protocol| 9 + protocol.name.len() + protocol.metadata.len()).sum::<usize>()
    }
}

/// A member's reconciliation state. The discriminants are the values stored in the record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum MemberState {
    /// The member has the target assignment of its epoch.
    #[default]
    Stable = 0,
    /// The member must revoke partitions before it gets the next epoch.
    UnrevokedPartitions = 1,
    /// The member waits for partitions that other members still own.
    UnreleasedPartitions = 2,
}

/// A member's epochs and the partitions that it currently owns, as stored in its ConsumerGroupCurrentMemberAssignment
/// record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    pub(crate) previous_epoch: i32,
    pub(crate) state: MemberState,
    pub(crate) assigned: Owned,
    /// The partitions that the member was asked to revoke and still owns.
    pub(crate) revoking: Owned,
}

impl Current {
    /// The partitions that this member is assigned or has yet to revoke. No other member may be given them.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.assigned.partitions.iter().chain(self.revoking.partitions.iter())
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.assigned.partitions.len() + self.revoking.partitions.len()
    }

    pub(crate) fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == assignment_epoch
    }

    /// The assignment that a static member inherits when it rejoins.
    pub(crate) fn inherited(&self, epoch: i32) -> Current {
        Current {
            epoch,
            previous_epoch: 0,
            state: self.state,
            assigned: self.assigned.iter().map(|(partition, _)| (partition, 0)).collect(),
            revoking: Owned::default(),
        }
    }
}

impl Part for Current {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        records::decode_current(reader, version)
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        records::encode_current(self, sink)
    }

    fn charge_bytes(&self) -> usize {
        PARTITION_CHARGE_BYTES * self.partition_count()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Consumer;

impl GroupProtocol for Consumer {
    type Metadata = Metadata;
    type Target = Assignment;
    type Current = Current;

    const METADATA: i16 = records::METADATA;
    const TARGET: i16 = records::TARGET;
    const CURRENT: i16 = records::CURRENT;
    const TARGET_EPOCH: i16 = records::TARGET_EPOCH;
    /// The fixed memory charged per member: its entries in the maps of members and of static members, and the headers of its
    /// six lists.
    const ENTRY_BYTES: usize =
        2 * charge::tree_entry(size_of::<(Arc<str>, Arc<str>)>()) + 6 * charge::shared(0);

    /// Charge memory for the member's target assignment as if the member already owned it, so that reconciliation never
    /// needs more memory.
    fn assignments_charge_bytes(target: &Assignment, current: &Current) -> usize {
        current.charge_bytes().max(PARTITION_CHARGE_BYTES * target.len())
    }
}

pub(crate) type Member = roster::Member<Consumer>;

impl Member {
    pub(crate) fn is_classic(&self) -> bool {
        self.metadata.classic.is_some()
    }
}
