//! A share group: its members, and which of its partitions have state in the share coordinator.

mod assignor;
mod member;

use std::collections::BTreeSet;
use std::sync::Arc;

use weir_protocol::messages::share_group_records::{
    ShareGroupMetadataValue as EpochValue, ShareGroupStatePartitionMetadataValue as PartitionsValue,
    ShareStateTopicInfo, ShareStateTopicPartitionsInfo,
};
use weir_protocol::messages::{ShareAssignment, ShareDescribedGroup, ShareMember, ShareTopicPartitions};
use weir_protocol::wire::{RawTag, UnknownTags, Uuid};

pub(crate) use self::member::{Current, Metadata};
use self::member::{by_topic, of_topic};
use super::{TypedRecord, metadata_hash};
use crate::charge;
use crate::command::CoordinatorRecord;
use crate::consumer_group::records::{read, record};
use crate::consumer_group::{Assignment, TopicCatalog, TopicPartition};
use crate::error::ReplayError;
use crate::roster::{GroupProtocol, Part, Roster};

pub(super) const METADATA: i16 = 10;
pub(super) const EPOCH: i16 = 11;
pub(super) const TARGET: i16 = 13;
pub(super) const CURRENT: i16 = 14;
pub(super) const STATE_PARTITIONS: i16 = 15;

/// The memory of a topic with the longest possible name in a decoded message.
const NAMED_TOPIC_BYTES: usize = 448;
/// The tag of weir's own field in a share group's state-partition record, which stores the partition count that each new
/// topic had when its initialization began. Kafka ignores the field, and numbers its own tags from 0.
const FIRST_COUNTS_TAG: u32 = 10_000;
/// The size of one entry in the tagged field of initial partition counts: a topic id and an int32.
const FIRST_COUNT_BYTES: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Share;

impl GroupProtocol for Share {
    type Metadata = Metadata;
    type Target = Assignment;
    type Current = Current;

    const METADATA: i16 = METADATA;
    const TARGET: i16 = TARGET;
    const CURRENT: i16 = CURRENT;
    const TARGET_EPOCH: i16 = 12;
}

/// Partitions whose state the broker must now initialize or delete in the share coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChange {
    /// The state epoch of this change. It fences share partition leaders that have read an earlier share state.
    pub state_epoch: i32,
    /// The partitions whose share state must be initialized or deleted.
    pub partitions: Assignment,
    pub(crate) added: Assignment,
}

impl StateChange {
    /// The start offset of a partition that a heartbeat initializes. A partition that was added to one of the
    /// group's topics starts at 0, so that no record is skipped (KAFKA-20742). The others get -1, and follow
    /// `share.auto.offset.reset`.
    pub fn start_offset(&self, partition: (Uuid, i32)) -> i64 {
        if self.added.has(&partition) { 0 } else { -1 }
    }
}

/// The partitions that may have share state. A partition is recorded here before its state is created and
/// until that is deleted, so no state is orphaned.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StatePartitions {
    pub(crate) initializing: Assignment,
    /// The partitions whose state exists. Only these are assigned to members.
    pub(crate) initialized: Assignment,
    pub(crate) deleting: BTreeSet<Uuid>,
    /// The partition count of each topic that is new to the group, kept until that many partitions have share state.
    /// Initialization can take several attempts, during which partitions may be added and the coordinator may move.
    first_counts: Vec<(Uuid, i32)>,
}

impl StatePartitions {
    pub(crate) fn charge_bytes(&self) -> usize {
        let deleting = charge::tree_node(size_of::<Uuid>())
            + self.deleting.len() * charge::tree_entry(size_of::<Uuid>());
        self.initializing.charge_bytes()
            + self.initialized.charge_bytes()
            + deleting
            + charge::block(size_of_val(&*self.first_counts))
    }

    pub(crate) fn topic_ids(&self) -> impl Iterator<Item = Uuid> {
        let live = self.initializing.by_topic().chain(self.initialized.by_topic());
        live.map(|(id, _)| id).chain(self.deleting.iter().copied())
    }

    pub(crate) fn retain_topics(&mut self, keeps: impl Fn(Uuid) -> bool) {
        for partitions in [&mut self.initializing, &mut self.initialized] {
            *partitions = partitions.iter().copied().filter(|(id, _)| keeps(*id)).collect();
        }
        self.deleting.retain(|id| keeps(*id));
        self.first_counts.retain(|&(id, count)| {
            (has_topic(&self.initializing, id) || has_topic(&self.initialized, id))
                && !(0..count).all(|index| self.initialized.has(&(id, index)))
        });
        self.first_counts.shrink_to_fit();
    }

    fn first_count(&self, topic_id: Uuid) -> Option<i32> {
        self.first_counts.iter().find(|(id, _)| *id == topic_id).map(|(_, count)| *count)
    }

    /// Remembers the current partition count of each topic that is new to the share group. `missing` holds the partitions
    /// that have no share state yet.
    pub(crate) fn count_new_topics(&mut self, missing: &Assignment, topics: &dyn TopicCatalog) {
        for (id, _) in missing.by_topic() {
            if self.first_count(id).is_none() && !has_topic(&self.initialized, id) {
                self.first_counts.extend(topics.name_of(id).and_then(|name| topics.by_name(name)));
            }
        }
    }

    /// The partitions in `missing` that were added to their topic after the group began to initialize that topic.
    pub(crate) fn added_among(&self, missing: &Assignment) -> Assignment {
        let added = missing.by_topic().flat_map(|(id, partitions)| {
            let first_count = self.first_count(id).unwrap_or(0);
            partitions.iter().copied().filter(move |(_, index)| *index >= first_count)
        });
        added.collect()
    }

    /// The memory in bytes needed to build and queue the record that lists a share group's partitions with share state.
    pub(crate) fn record_charge_bytes(&self) -> usize {
        self.charge_bytes()
            + 2 * NAMED_TOPIC_BYTES * self.topic_ids().count()
            + 4 * FIRST_COUNT_BYTES * self.first_counts.len()
    }

    pub(crate) fn record(&self, group_id: &str, topics: &dyn TopicCatalog) -> CoordinatorRecord {
        let name = |id| topics.name_of(id).unwrap_or_default().to_owned();
        let live = |(topic_id, partitions)| ShareStateTopicPartitionsInfo {
            topic_id,
            topic_name: name(topic_id),
            partitions,
            ..Default::default()
        };
        let deleting =
            |id: &Uuid| ShareStateTopicInfo { topic_id: *id, topic_name: name(*id), ..Default::default() };
        let value = PartitionsValue {
            initializing_topics: by_topic(&self.initializing).map(live).collect(),
            initialized_topics: by_topic(&self.initialized).map(live).collect(),
            deleting_topics: self.deleting.iter().map(deleting).collect(),
            unknown_tags: encode_first_counts(&self.first_counts),
        };
        record(STATE_PARTITIONS, &[group_id], |sink| value.encode(sink, 0))
    }
}

fn encode_first_counts(counts: &[(Uuid, i32)]) -> UnknownTags {
    let data = counts.iter().flat_map(|(id, count)| id.0.into_iter().chain(count.to_be_bytes())).collect();
    (!counts.is_empty()).then_some(RawTag { tag: FIRST_COUNTS_TAG, data }).into_iter().collect()
}

/// Decodes the initial partition counts of new topics, as [`encode_first_counts`] wrote them. Input is untrusted.
fn decode_first_counts(tags: &UnknownTags) -> Vec<(Uuid, i32)> {
    let field = tags.as_slice().iter().find(|it| it.tag == FIRST_COUNTS_TAG);
    let entries = field.map_or(&[][..], |it| it.data.as_chunks::<FIRST_COUNT_BYTES>().0);
    let mut counts = Vec::with_capacity(entries.len());
    counts.extend(entries.iter().map(|&[id @ .., a, b, c, d]| (Uuid(id), i32::from_be_bytes([a, b, c, d]))));
    counts
}

fn has_topic(partitions: &Assignment, topic_id: Uuid) -> bool {
    partitions.binary_search_by_key(&topic_id, |it| it.0).is_ok()
}

#[derive(Debug)]
pub(crate) struct ShareGroup {
    pub(crate) roster: Roster<Share>,
    pub(crate) partitions: StatePartitions,
    /// Whether some subscribed partition is not initialized.
    pub(crate) lacks_state: bool,
    /// The time until which the broker may still be initializing or deleting share state for this group. No other
    /// [`StateChange`] may overtake that one.
    pub(crate) busy_until_ms: i64,
    metadata_hash: i64,
}

impl ShareGroup {
    pub(super) fn new(id: Arc<str>) -> Self {
        ShareGroup {
            roster: Roster::new(id),
            partitions: StatePartitions::default(),
            lacks_state: false,
            busy_until_ms: i64::MIN,
            metadata_hash: 0,
        }
    }

    pub(super) fn charge_bytes(&self) -> usize {
        self.roster.charge_bytes() + self.partitions.charge_bytes()
    }

    pub(super) fn state(&self) -> &'static str {
        if self.roster.is_empty() { "Empty" } else { "Stable" }
    }

    pub(crate) fn bump_epoch(&mut self) {
        self.roster.next_epoch();
        self.store_epoch();
    }

    /// Writes the group epoch with the hash of the subscribed partitions.
    pub(crate) fn store_epoch(&mut self) {
        let value =
            EpochValue { epoch: self.roster.epoch, metadata_hash: self.metadata_hash, ..Default::default() };
        self.roster.journal.push(record(EPOCH, &[&self.roster.id], |sink| value.encode(sink, 0)));
    }

    pub(crate) fn remove_members<'a>(&mut self, ids: impl IntoIterator<Item = &'a str>, wall_ms: i64) {
        self.bump_epoch();
        for id in ids {
            self.roster.remove(id);
        }
        self.roster.topics_version = None;
        if self.roster.is_empty() {
            self.roster.set_targets(Vec::new(), wall_ms);
            self.roster.next_assignment_ms = i64::MIN;
        }
    }

    pub(crate) fn set_partitions(&mut self, partitions: StatePartitions, record: CoordinatorRecord) {
        self.partitions = partitions;
        self.roster.journal.push(record);
        self.roster.topics_version = None;
    }

    pub(crate) fn subscribed_partitions(
        &self,
        topics: &dyn TopicCatalog,
    ) -> impl Iterator<Item = TopicPartition> + use<> {
        let mut known = BTreeSet::new();
        for (_, member) in self.roster.members() {
            known.extend(member.metadata.topics.iter().filter_map(|name| topics.by_name(name)));
        }
        known.into_iter().flat_map(|(id, count)| (0..count).map(move |index| (id, index)))
    }

    /// Checks the share group's subscriptions against the cluster's current topics, and returns whether the subscribed
    /// partitions have changed, or which of them are initialized.
    pub(crate) fn refresh(&mut self, topics: &dyn TopicCatalog) -> bool {
        if self.roster.topics_version.replace(topics.version()) == Some(topics.version()) {
            return false;
        }
        self.lacks_state = false;
        let hash = metadata_hash(self.subscribed_partitions(topics).flat_map(|(id, index)| {
            let is_initialized = self.partitions.initialized.has(&(id, index));
            self.lacks_state |= !is_initialized;
            let marked_index = if is_initialized { index } else { !index };
            id.0.into_iter().chain(marked_index.to_be_bytes())
        }));
        std::mem::replace(&mut self.metadata_hash, hash) != hash
    }

    pub(super) fn replay(&mut self, record: &TypedRecord<'_>) -> Result<(), ReplayError> {
        match record.key_type {
            EPOCH => {
                let value = read(record.value, EpochValue::NAME, EpochValue::decode)?.unwrap_or_default();
                (self.roster.epoch, self.metadata_hash) = (value.epoch, value.metadata_hash);
            }
            STATE_PARTITIONS => {
                let value =
                    read(record.value, PartitionsValue::NAME, PartitionsValue::decode)?.unwrap_or_default();
                let partitions = |it: ShareStateTopicPartitionsInfo| of_topic(it.topic_id, it.partitions);
                self.partitions = StatePartitions {
                    initializing: value.initializing_topics.into_iter().flat_map(partitions).collect(),
                    initialized: value.initialized_topics.into_iter().flat_map(partitions).collect(),
                    deleting: value.deleting_topics.iter().map(|it| it.topic_id).collect(),
                    first_counts: decode_first_counts(&value.unknown_tags),
                };
            }
            _ => record.replay_into(&mut self.roster)?,
        }
        Ok(())
    }

    pub(super) fn description_bytes(&self) -> usize {
        let topics: usize = self.roster.members().map(|(_, it)| it.current.assigned.by_topic().count()).sum();
        self.charge_bytes() * 3 / 2 + NAMED_TOPIC_BYTES * topics
    }

    pub(super) fn describe(&self, topics: &dyn TopicCatalog) -> ShareDescribedGroup {
        let topic = |(topic_id, partitions)| {
            let topic_name = topics.name_of(topic_id)?.to_owned();
            Some(ShareTopicPartitions { topic_id, topic_name, partitions, ..Default::default() })
        };
        let members = self.roster.members().map(|(id, member)| ShareMember {
            member_id: id.to_string(),
            rack_id: member.metadata.rack_id.clone(),
            member_epoch: member.current.epoch,
            client_id: member.metadata.client_id.clone(),
            client_host: member.metadata.client_host.clone(),
            subscribed_topic_names: member.metadata.topics.iter().map(str::to_owned).collect(),
            assignment: ShareAssignment {
                topic_partitions: by_topic(&member.current.assigned).filter_map(topic).collect(),
                ..Default::default()
            },
            ..Default::default()
        });
        ShareDescribedGroup {
            group_id: self.roster.id.to_string(),
            group_state: self.state().to_owned(),
            group_epoch: self.roster.epoch,
            assignment_epoch: self.roster.assignment_epoch,
            assignor_name: "simple".to_owned(),
            members: members.collect(),
            ..Default::default()
        }
    }
}
