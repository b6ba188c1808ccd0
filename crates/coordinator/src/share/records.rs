//! The records of `__share_group_state`: snapshots, and the updates between them.

use weir_protocol::messages::share_state_records::{ShareSnapshotKey, ShareSnapshotValue, ShareUpdateValue};
use weir_protocol::wire::{RawTag, Reader, put_i32, put_uuid};

use super::{ShareKey, ShareState};
use crate::command::CoordinatorRecord;
use crate::consumer_group::records as grouped;
use crate::error::ReplayError;
use crate::records::{decode_budget, malformed};

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;
/// The tagged field of a snapshot that has the start offset of the last initialization, unless that is -1.
/// Kafka ignores the field, and numbers its own from 0.
const INITIAL_OFFSET_TAG: u32 = 10_000;

pub(super) enum Change {
    /// A snapshot of a share partition's state, with its snapshot epoch and its initial offset.
    Snapshot(ShareState, i32, Option<i64>),
    Update(ShareState),
    Delete,
}

/// Decodes a record; returns `None` if its type is unknown. Input is untrusted.
pub(super) fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<(ShareKey, Change)>, ReplayError> {
    let mut reader = Reader::new(key, decode_budget(key.len()));
    let change = match reader.i16().map_err(malformed("record key"))? {
        SNAPSHOT => grouped::read(value, ShareSnapshotValue::NAME, ShareSnapshotValue::decode)?.map(|it| {
            let ShareSnapshotValue {
                state_epoch, leader_epoch, start_offset, delivery_complete_count, ..
            } = it;
            let batches = it.state_batches.iter().map(Into::into).collect();
            let initial_offset = it.unknown_tags.as_slice().iter().find(|it| it.tag == INITIAL_OFFSET_TAG);
            Change::Snapshot(
                ShareState { state_epoch, leader_epoch, start_offset, delivery_complete_count, batches },
                it.snapshot_epoch,
                initial_offset.and_then(|it| it.data.first_chunk().copied()).map(i64::from_be_bytes),
            )
        }),
        UPDATE if value.is_some() => grouped::read(value, ShareUpdateValue::NAME, ShareUpdateValue::decode)?
            .map(|it| {
                let ShareUpdateValue { leader_epoch, start_offset, delivery_complete_count, .. } = it;
                let batches = it.state_batches.iter().map(Into::into).collect();
                Change::Update(ShareState {
                    state_epoch: -1,
                    leader_epoch,
                    start_offset,
                    delivery_complete_count,
                    batches,
                })
            }),
        _ => return Ok(None),
    };
    let key = ShareSnapshotKey::decode(&mut reader, 0).map_err(malformed(ShareSnapshotKey::NAME))?;
    Ok(Some((
        ShareKey::new(&key.group_id.into(), (key.topic_id, key.partition)),
        change.unwrap_or(Change::Delete),
    )))
}

fn with_partition(mut record: CoordinatorRecord, key: &ShareKey) -> CoordinatorRecord {
    put_uuid(&mut record.key, key.topic_id);
    put_i32(&mut record.key, key.partition);
    record
}

pub(super) fn tombstone(key: &ShareKey) -> CoordinatorRecord {
    with_partition(grouped::tombstone(SNAPSHOT, &[&key.group_id]), key)
}

pub(super) fn snapshot(
    key: &ShareKey,
    state: &ShareState,
    snapshot_epoch: i32,
    initial_offset: Option<i64>,
    wall_ms: i64,
) -> CoordinatorRecord {
    let initial_offset = initial_offset
        .filter(|it| *it != -1)
        .map(|it| RawTag { tag: INITIAL_OFFSET_TAG, data: it.to_be_bytes().to_vec() });
    let value = ShareSnapshotValue {
        snapshot_epoch,
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.delivery_complete_count,
        create_timestamp: wall_ms,
        write_timestamp: wall_ms,
        state_batches: state.batches.iter().map(Into::into).collect(),
        unknown_tags: initial_offset.into_iter().collect(),
    };
    with_partition(grouped::record(SNAPSHOT, &[&key.group_id], |sink| value.encode(sink, 0)), key)
}

pub(super) fn update(key: &ShareKey, update: &ShareState, snapshot_epoch: i32) -> CoordinatorRecord {
    let value = ShareUpdateValue {
        snapshot_epoch,
        leader_epoch: update.leader_epoch,
        start_offset: update.start_offset,
        delivery_complete_count: update.delivery_complete_count,
        state_batches: update.batches.iter().map(Into::into).collect(),
        ..Default::default()
    };
    with_partition(grouped::record(UPDATE, &[&key.group_id], |sink| value.encode(sink, 0)), key)
}
