//! The records of consumer groups in `__consumer_offsets`: state to bytes and back.

use std::sync::Arc;

use weir_protocol::messages::group_records::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupCurrentMemberAssignmentValue as CurrentValue,
    ConsumerGroupCurrentMemberAssignmentValueTopicPartitions as CurrentTopic,
    ConsumerGroupMemberMetadataValue as MetadataValue, ConsumerGroupMetadataValue as EpochValue,
    ConsumerGroupRegularExpressionValue as RegexValue,
    ConsumerGroupTargetAssignmentMemberValue as TargetValue,
    ConsumerGroupTargetAssignmentMetadataValue as TargetEpochValue,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink, put_i16, put_string};

use super::ResolvedRegex;
use super::assignment::{Assignment, Owned};
use super::member::{Classic, Current, MemberState, Metadata, TopicNames};
use crate::command::CoordinatorRecord;
use crate::error::ReplayError;
use crate::member::Protocol;
use crate::records::{decode_budget, malformed, value_version};
use crate::roster::Part;

const EPOCH: i16 = 3;
/// The type of a consumer group record that only Kafka 4.0 writes. weir ignores such a record, and deletes it with its
/// group.
const PARTITION_METADATA: i16 = 4;
pub(super) const METADATA: i16 = 5;
pub(super) const TARGET_EPOCH: i16 = 6;
pub(super) const TARGET: i16 = 7;
pub(super) const CURRENT: i16 = 8;
const REGEX: i16 = 16;

const CHECKED: &str = "strings are checked before they become state";

/// A decoded record of a consumer group. A value of `None` stands for a tombstone.
#[derive(Debug)]
pub(crate) enum Change {
    /// The group's epoch and the hash of its topics.
    Epoch(Option<(i32, i64)>),
    /// The epoch and the time of the target assignment.
    TargetEpoch(Option<(i32, i64)>),
    Metadata(Arc<str>, Option<Metadata>),
    Target(Arc<str>, Option<Assignment>),
    Current(Arc<str>, Option<Current>),
    Regex(Arc<str>, Option<ResolvedRegex>),
    Obsolete,
}

impl Change {
    /// Whether the record has a value instead of being a tombstone, and so shows that its group exists.
    pub(crate) fn has_value(&self) -> bool {
        match self {
            Change::Epoch(value) => value.is_some(),
            Change::TargetEpoch(value) => value.is_some(),
            Change::Metadata(_, value) => value.is_some(),
            Change::Target(_, value) => value.is_some(),
            Change::Current(_, value) => value.is_some(),
            Change::Regex(_, value) => value.is_some(),
            Change::Obsolete => false,
        }
    }
}

/// Reads a record and the id of its group; `None` if it is of another type. Input is untrusted.
pub(crate) fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<(Arc<str>, Change)>, ReplayError> {
    let mut reader = Reader::new(key, decode_budget(key.len()));
    let key_type = reader.i16().map_err(malformed("record key"))?;
    if !matches!(key_type, EPOCH..=CURRENT | REGEX) {
        return Ok(None);
    }
    let mut name = || reader.string(false).map(Arc::<str>::from).map_err(malformed("record key"));
    let group_id = name()?;
    let change = match key_type {
        EPOCH => Change::Epoch(
            read(value, EpochValue::NAME, EpochValue::decode)?.map(|it| (it.epoch, it.metadata_hash)),
        ),
        TARGET_EPOCH => Change::TargetEpoch(
            read(value, TargetEpochValue::NAME, TargetEpochValue::decode)?
                .map(|it| (it.assignment_epoch, it.assignment_timestamp)),
        ),
        METADATA => Change::Metadata(name()?, read(value, MetadataValue::NAME, decode_metadata)?),
        TARGET => Change::Target(name()?, read(value, TargetValue::NAME, Assignment::decode)?),
        CURRENT => Change::Current(name()?, read(value, CurrentValue::NAME, decode_current)?),
        REGEX => Change::Regex(
            name()?,
            read(value, RegexValue::NAME, RegexValue::decode)?
                .map(|it| ResolvedRegex::new(it.topics, it.version)),
        ),
        _ => Change::Obsolete,
    };
    Ok(Some((group_id, change)))
}

pub(crate) fn read<T>(
    value: Option<&[u8]>,
    what: &'static str,
    decode: fn(&mut Reader<'_>, i16) -> Result<T, DecodeError>,
) -> Result<Option<T>, ReplayError> {
    let Some(value) = value else { return Ok(None) };
    let mut reader = Reader::new(value, decode_budget(value.len()));
    let version = value_version(&mut reader, what, 0)?;
    decode(&mut reader, version).map(Some).map_err(malformed(what))
}

pub(super) fn decode_metadata(reader: &mut Reader<'_>, version: i16) -> Result<Metadata, DecodeError> {
    let value = MetadataValue::decode(reader, version)?;
    let classic = value.classic_member_metadata.filter(|classic| !classic.supported_protocols.is_empty());
    let protocol =
        |it: &ClassicProtocol| Protocol { name: it.name.as_str().into(), metadata: it.metadata[..].into() };
    Ok(Metadata {
        instance_id: value.instance_id.map(Arc::from),
        rack_id: value.rack_id.map(Arc::from),
        client_id: value.client_id.into(),
        client_host: value.client_host.into(),
        topics: TopicNames::new(value.subscribed_topic_names),
        regex: value.subscribed_topic_regex.filter(|regex| !regex.is_empty()).map(Arc::from),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        assignor: value.server_assignor.map(Arc::from),
        classic: classic.map(|classic| Classic {
            session_timeout_ms: classic.session_timeout_ms,
            protocols: classic.supported_protocols.iter().map(protocol).collect(),
        }),
    })
}

pub(super) fn decode_current(reader: &mut Reader<'_>, version: i16) -> Result<Current, DecodeError> {
    let value = CurrentValue::decode(reader, version)?;
    // Assignment records from before KIP-1251 have no per-partition assignment epochs.
    let fallback = value.member_epoch.max(0);
    let owned = |topics: &[CurrentTopic]| -> Owned {
        let partitions = topics.iter().flat_map(|topic| {
            let epochs = topic.assignment_epochs.iter().flatten().copied().chain(std::iter::repeat(fallback));
            topic.partitions.iter().map(|index| (topic.topic_id, *index)).zip(epochs)
        });
        partitions.collect()
    };
    Ok(Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: match value.state {
            0 => MemberState::Stable,
            1 => MemberState::UnrevokedPartitions,
            // Decode an unknown member state as `UnreleasedPartitions`, so that the member is reconciled again.
            _ => MemberState::UnreleasedPartitions,
        },
        assigned: owned(&value.assigned_partitions),
        revoking: owned(&value.partitions_pending_revocation),
    })
}

pub(crate) fn tombstone(key_type: i16, names: &[&str]) -> CoordinatorRecord {
    let mut key = Vec::with_capacity(2 + names.iter().map(|name| 2 + name.len()).sum::<usize>());
    put_i16(&mut key, key_type);
    names.iter().try_for_each(|name| put_string(&mut key, false, name)).expect(CHECKED);
    CoordinatorRecord { key, value: None }
}

pub(crate) fn record(
    key_type: i16,
    names: &[&str],
    encode: impl FnOnce(&mut dyn Sink) -> Result<(), EncodeError>,
) -> CoordinatorRecord {
    let mut value = Vec::new();
    put_i16(&mut value, 0);
    encode(&mut value).expect(CHECKED);
    value.shrink_to_fit();
    CoordinatorRecord { value: Some(value), ..tombstone(key_type, names) }
}

pub(super) fn epoch(group_id: &str, epoch: i32, metadata_hash: i64) -> CoordinatorRecord {
    record(EPOCH, &[group_id], |w| EpochValue { epoch, metadata_hash, ..Default::default() }.encode(w, 0))
}

pub(super) fn encode_metadata(metadata: &Metadata, sink: &mut dyn Sink) -> Result<(), EncodeError> {
    let text = |text: &Option<Arc<str>>| text.as_deref().map(str::to_owned);
    let protocol = |it: &Protocol| ClassicProtocol {
        name: it.name.to_string(),
        metadata: it.metadata.to_vec(),
        ..Default::default()
    };
    let value = MetadataValue {
        instance_id: text(&metadata.instance_id),
        rack_id: text(&metadata.rack_id),
        client_id: metadata.client_id.to_string(),
        client_host: metadata.client_host.to_string(),
        subscribed_topic_names: metadata.topics.iter().map(str::to_owned).collect(),
        subscribed_topic_regex: Some(text(&metadata.regex).unwrap_or_default()),
        rebalance_timeout_ms: metadata.rebalance_timeout_ms,
        server_assignor: text(&metadata.assignor),
        classic_member_metadata: metadata.classic.as_ref().map(|classic| ClassicMemberMetadata {
            session_timeout_ms: classic.session_timeout_ms,
            supported_protocols: classic.protocols.iter().map(protocol).collect(),
            ..Default::default()
        }),
        ..Default::default()
    };
    value.encode(sink, 0)
}

pub(super) fn encode_current(current: &Current, sink: &mut dyn Sink) -> Result<(), EncodeError> {
    let topics = |owned: &Owned| {
        let each = owned.partitions.by_topic().map(|(topic_id, partitions)| CurrentTopic {
            topic_id,
            partitions: partitions.iter().map(|(_, index)| *index).collect(),
            assignment_epochs: partitions.iter().map(|partition| owned.epoch_of(partition)).collect(),
            ..Default::default()
        });
        each.collect()
    };
    let value = CurrentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8,
        assigned_partitions: topics(&current.assigned),
        partitions_pending_revocation: topics(&current.revoking),
        ..Default::default()
    };
    value.encode(sink, 0)
}

/// An upper bound of the encoded size of a member's current-assignment record, whichever of the given partitions the member
/// is revoking.
pub(crate) fn assignment_bytes(assignment: &Assignment) -> usize {
    32 + 64 * assignment.by_topic().count() + 8 * assignment.len()
}

pub(super) fn regex(
    group_id: &str,
    regex: &str,
    resolved: &ResolvedRegex,
    wall_ms: i64,
) -> CoordinatorRecord {
    let topics = resolved.topics.iter().map(str::to_owned).collect();
    let value = RegexValue { topics, version: resolved.version, timestamp: wall_ms, ..Default::default() };
    record(REGEX, &[group_id, regex], |w| value.encode(w, 0))
}

pub(super) fn regex_tombstone(group_id: &str, regex: &str) -> CoordinatorRecord {
    tombstone(REGEX, &[group_id, regex])
}

/// The tombstones of a group that has no members or regular expressions left, in the order that Kafka's
/// replay requires.
pub(crate) fn group_tombstones(group_id: &str) -> [CoordinatorRecord; 3] {
    [TARGET_EPOCH, PARTITION_METADATA, EPOCH].map(|key_type| tombstone(key_type, &[group_id]))
}
