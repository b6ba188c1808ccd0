//! The values of `__remote_log_metadata`, in Kafka's format.

use weir_protocol::messages::remote_log_records::{
    RemoteLogSegmentMetadataRecord as AddRecord,
    RemoteLogSegmentMetadataRecordSegmentLeaderEpochEntry as Epoch,
    RemoteLogSegmentMetadataUpdateRecord as UpdateRecord, RemotePartitionDeleteMetadataRecord,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Uuid, put_record_frame, read_record_frame};
use weir_storage::leader_epoch::EpochEntry;

use super::{Annotation, PartitionId, RemoteSegment, SegmentState};

const FRAME_VERSION: u32 = 1;
/// Decoding a record's value allocates at most this many bytes for each encoded byte, plus a small constant.
pub const DECODE_FACTOR: usize = 8;

/// A record of `__remote_log_metadata`, which describes a change to one remote segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The partition to which the segment belongs.
    pub partition: PartitionId,
    /// The change to the remote log metadata that this record describes.
    pub change: Change,
    /// Whether a storage plug-in attached custom metadata to the segment. Kafka's LocalTieredStorage never does.
    pub has_custom_metadata: bool,
    /// The broker that wrote the record.
    pub broker_id: i32,
    /// The plug-in metadata to pass to [`super::SegmentTable::annotate`].
    pub annotation: Annotation,
}

/// The change that a remote log metadata record makes to a remote segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The copy of a segment to remote storage has started. The segment's leader epochs are listed in order.
    Added(RemoteSegment, Vec<EpochEntry>),
    /// The segment with this id changed its state.
    Moved(Uuid, SegmentState),
}

/// A value that claims to be remote log metadata and cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The value of the remote log metadata record is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The record's type or version is unknown. A newer Kafka probably wrote it.
    #[error("record type {0} version {1} is not supported")]
    Unsupported(i16, i16),
    /// A field has a value that no segment can have.
    #[error("the record has an invalid {0}")]
    Impossible(&'static str),
}

/// Reads a value. Input is untrusted. `None` for one that changes no segment: a partition deletion, which brokers never
/// write, or bytes that are not remote log metadata at all.
///
/// # Errors
/// See [`RecordError`].
pub fn decode(value: &[u8]) -> Result<Option<Record>, RecordError> {
    let mut r = Reader::new(value, value.len().saturating_mul(DECODE_FACTOR).saturating_add(1024));
    let Ok(frame) = read_record_frame(&mut r, FRAME_VERSION) else { return Ok(None) };
    let state = |id| SegmentState::from_id(id).ok_or(RecordError::Impossible("state"));
    let (partition, change, custom, broker_id, event_ms) = match frame {
        (AddRecord::KEY, 0) => {
            let record = AddRecord::decode(&mut r, 0)?;
            if record.start_offset < 0
                || record.end_offset < record.start_offset
                || record.end_offset == i64::MAX
            {
                return Err(RecordError::Impossible("offset range"));
            }
            let size =
                u32::try_from(record.segment_size_in_bytes).map_err(|_| RecordError::Impossible("size"))?;
            let (id, offsets) = (record.remote_log_segment_id, record.start_offset..=record.end_offset);
            let mut segment =
                RemoteSegment::new(id.id, offsets, record.max_timestamp_ms, size, record.txn_index_empty);
            segment.state = state(record.remote_log_segment_state)?;
            let entry = |it: &Epoch| EpochEntry { epoch: it.leader_epoch, start_offset: it.offset };
            let mut epochs: Vec<_> = record.segment_leader_epochs.iter().map(entry).collect();
            epochs.sort_unstable_by_key(|entry| (entry.start_offset, entry.epoch));
            let owner = id.topic_id_partition;
            (
                partition_id(&owner.name, owner.id, owner.partition)?,
                Change::Added(segment, epochs),
                record.custom_metadata,
                record.broker_id,
                record.event_timestamp_ms,
            )
        }
        (UpdateRecord::KEY, 0) => {
            let record = UpdateRecord::decode(&mut r, 0)?;
            let change =
                Change::Moved(record.remote_log_segment_id.id, state(record.remote_log_segment_state)?);
            let owner = record.remote_log_segment_id.topic_id_partition;
            (
                partition_id(&owner.name, owner.id, owner.partition)?,
                change,
                record.custom_metadata,
                record.broker_id,
                record.event_timestamp_ms,
            )
        }
        (RemotePartitionDeleteMetadataRecord::KEY, 0) => return Ok(None),
        (kind, version) => return Err(RecordError::Unsupported(kind, version)),
    };
    Ok(Some(Record {
        partition,
        change,
        has_custom_metadata: custom.as_ref().is_some_and(|bytes| !bytes.is_empty()),
        broker_id,
        annotation: Annotation::new(broker_id, event_ms, custom.map(Into::into)),
    }))
}

/// Validates the topic name, because it becomes part of object keys that are deleted.
fn partition_id(name: &str, topic_id: Uuid, partition: i32) -> Result<PartitionId, RecordError> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !(1..=249).contains(&name.len()) || !name.bytes().all(is_legal) || partition < 0 {
        return Err(RecordError::Impossible("topic name or partition"));
    }
    Ok(PartitionId::new(name.into(), topic_id, partition))
}

/// The value that records `change`.
///
/// # Errors
/// A topic name that is too long for the protocol.
pub fn encode(
    partition: &PartitionId,
    change: &Change,
    broker_id: i32,
    now_ms: i64,
) -> Result<Vec<u8>, EncodeError> {
    encode_annotated(partition, change, Annotation::new(broker_id, now_ms, None))
}

/// Like [`encode`], with a plug-in's custom metadata. Only a record that changes a segment's state carries that metadata.
///
/// # Errors
/// As [`encode`].
pub fn encode_annotated(
    partition: &PartitionId,
    change: &Change,
    annotation: Annotation,
) -> Result<Vec<u8>, EncodeError> {
    let Annotation { broker_id, event_ms, custom_metadata } = annotation;
    let mut bytes = Vec::new();
    match change {
        Change::Added(segment, epochs) => {
            let entry = |it: &EpochEntry| Epoch {
                leader_epoch: it.epoch,
                offset: it.start_offset,
                ..Epoch::default()
            };
            let mut record = AddRecord {
                start_offset: segment.start_offset,
                end_offset: segment.end_offset,
                broker_id,
                max_timestamp_ms: segment.max_timestamp_ms,
                event_timestamp_ms: event_ms,
                segment_leader_epochs: epochs.iter().map(entry).collect(),
                segment_size_in_bytes: i32::try_from(segment.size_bytes).unwrap_or(i32::MAX),
                remote_log_segment_state: segment.state as i8,
                txn_index_empty: segment.txn_index_empty,
                ..AddRecord::default()
            };
            record.remote_log_segment_id.id = segment.id;
            let owner = &mut record.remote_log_segment_id.topic_id_partition;
            (owner.name, owner.id, owner.partition) =
                (partition.topic.to_string(), partition.topic_id, partition.partition);
            put_record_frame(&mut bytes, FRAME_VERSION, AddRecord::KEY, 0);
            record.encode(&mut bytes, 0)?;
        }
        Change::Moved(id, state) => {
            let mut record = UpdateRecord {
                broker_id,
                event_timestamp_ms: event_ms,
                remote_log_segment_state: *state as i8,
                custom_metadata: custom_metadata.map(Into::into),
                ..UpdateRecord::default()
            };
            record.remote_log_segment_id.id = *id;
            let owner = &mut record.remote_log_segment_id.topic_id_partition;
            (owner.name, owner.id, owner.partition) =
                (partition.topic.to_string(), partition.topic_id, partition.partition);
            put_record_frame(&mut bytes, FRAME_VERSION, UpdateRecord::KEY, 0);
            record.encode(&mut bytes, 0)?;
        }
    }
    Ok(bytes)
}
