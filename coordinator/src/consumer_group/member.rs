//! One member of a consumer group: what its three records hold, and its timers.

use std::sync::Arc;

use super::assignment::{Assignment, Owned, TopicPartition};
use super::outbox::record_charge_bytes;
use crate::charge;
use crate::command::Missed;
use crate::member::{Protocol, WAITING_REQUEST_BYTES, protocols_charge_bytes};

/// The bytes charged per partition of a member: its place in the target and in the current assignment, its
/// entry in the group's set of owned partitions, and its share of a record.
pub(crate) const PARTITION_CHARGE_BYTES: usize =
    3 * size_of::<TopicPartition>() + charge::tree_entry(size_of::<TopicPartition>());
/// The bytes charged per member besides names and partitions: the struct, its entries in the group's maps,
/// and its lists.
const MEMBER_CHARGE_BYTES: usize = charge::block(size_of::<Member>())
    + 2 * charge::tree_entry(size_of::<(Arc<str>, Arc<str>)>())
    + 6 * charge::shared(0);

/// A member's own metadata: ConsumerGroupMemberMetadata.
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
    /// Set for a member that speaks the classic protocol.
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

    /// An upper bound of the encoded size of these names in a record.
    pub(crate) fn record_bytes(&self) -> usize {
        self.iter().map(|name| 3 + name.len()).sum()
    }
}

impl Metadata {
    fn strings(&self) -> impl Iterator<Item = &Arc<str>> {
        let optional = [&self.instance_id, &self.rack_id, &self.regex, &self.assignor];
        optional.into_iter().flatten().chain([&self.client_id, &self.client_host])
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        let classic = |classic: &Classic| WAITING_REQUEST_BYTES + protocols_charge_bytes(&classic.protocols);
        self.strings().map(|text| charge::shared(text.len())).sum::<usize>()
            + self.topics.charge_bytes()
            + self.classic.as_ref().map_or(0, classic)
    }

    /// An upper bound of the size of the metadata record's value.
    pub(crate) fn record_bytes(&self) -> usize {
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        64 + self.strings().map(|text| text.len()).sum::<usize>()
            + self.topics.record_bytes()
            + protocols.map(|protocol| 9 + protocol.name.len() + protocol.metadata.len()).sum::<usize>()
    }

    pub(crate) fn has_same_subscription(&self, other: &Metadata) -> bool {
        self.topics == other.topics && self.regex == other.regex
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

/// What a member owns: ConsumerGroupCurrentMemberAssignment.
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
    /// Every partition that no other member may get.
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

#[derive(Debug, Clone, Default)]
pub(crate) struct Member {
    pub(crate) id: Arc<str>,
    pub(crate) metadata: Metadata,
    pub(crate) target: Assignment,
    pub(crate) current: Current,
    pub(crate) session_deadline_ms: i64,
    /// The deadline for the member's next rebalance step, and that step.
    pub(crate) rebalance_deadline: Option<(i64, Missed)>,
}

impl Member {
    pub(crate) fn is_classic(&self) -> bool {
        self.metadata.classic.is_some()
    }

    /// Whether the member's metadata, current assignment and target are all unset.
    pub(crate) fn is_blank(&self) -> bool {
        self.metadata == Metadata::default() && self.current == Current::default() && self.target.is_empty()
    }

    pub(crate) fn charge_bytes(&self, group_id: &str) -> usize {
        Member::base_charge_bytes(group_id, &self.id)
            + self.metadata.charge_bytes()
            + self.partitions_charge_bytes()
    }

    /// The fixed charge of a member. It includes the member's three tombstones, so that a member can always
    /// be removed.
    pub(crate) fn base_charge_bytes(group_id: &str, id: &str) -> usize {
        MEMBER_CHARGE_BYTES
            + charge::shared(id.len())
            + 3 * record_charge_bytes(6 + group_id.len() + id.len())
    }

    /// The target is charged as if it were owned, so that reconciliation never needs memory.
    pub(crate) fn partitions_charge_bytes(&self) -> usize {
        PARTITION_CHARGE_BYTES * self.target.len().max(self.current.partition_count())
    }
}
