//! The bodies of calls to a plug-in. `PluginHost.java` and `Segments.java` in `crates/jvm/java` read them.

use std::path::Path;

use bytes::BufMut;
use weir_jvm::put_bytes;
use weir_storage::offset_index::INDEX_SUFFIX;
use weir_storage::producer_snapshot::SNAPSHOT_SUFFIX;
use weir_storage::time_index::TIME_INDEX_SUFFIX;
use weir_storage::transaction_index::TXN_INDEX_SUFFIX;
use weir_storage::{LOG_SUFFIX, SealedSegment};

use crate::layout::Part;
use crate::metadata::{Described, SegmentState};

/// The body of a copy call. As in Kafka, the plug-in gets the paths of the log's own files.
pub(super) fn copy(
    described: &Described,
    sealed: &SealedSegment,
    dir: &Path,
    max_custom_bytes: usize,
) -> Vec<u8> {
    let mut body = begin("copy", described, SegmentState::CopyStarted);
    body.put_u32(max_custom_bytes as u32);
    for (offset, suffix) in [
        (sealed.base_offset, Some(LOG_SUFFIX)),
        (sealed.base_offset, Some(INDEX_SUFFIX)),
        (sealed.base_offset, Some(TIME_INDEX_SUFFIX)),
        (sealed.base_offset, sealed.transaction_index.is_some().then_some(TXN_INDEX_SUFFIX)),
        (sealed.next_offset, Some(SNAPSHOT_SUFFIX)),
    ] {
        put_path(&mut body, suffix.map(|suffix| dir.join(format!("{offset:020}{suffix}"))).as_deref());
    }
    put_bytes(&mut body, sealed.leader_epochs.format());
    body
}

/// The body of a read call. An index is always read from its start.
pub(super) fn read(
    described: &Described,
    part: Part,
    position: u64,
    max_bytes: u64,
    target: Option<&Path>,
) -> Vec<u8> {
    let index_type = match part {
        Part::Log => "",
        Part::OffsetIndex => "OFFSET",
        Part::TimeIndex => "TIMESTAMP",
        Part::TransactionIndex => "TRANSACTION",
        Part::ProducerSnapshot => "PRODUCER_SNAPSHOT",
        Part::LeaderEpochs => "LEADER_EPOCH",
    };
    let mut body = begin("read", described, SegmentState::CopyFinished);
    put_bytes(&mut body, index_type);
    body.put_u32(position as u32);
    body.put_u64(max_bytes);
    put_path(&mut body, target);
    body
}

pub(super) fn delete(described: &Described) -> Vec<u8> {
    begin("delete", described, described.segment.state)
}

fn begin(method: &str, described: &Described, state: SegmentState) -> Vec<u8> {
    let (Described { partition, segment, epochs, annotation }, mut body) = (described, Vec::new());
    put_bytes(&mut body, method);
    body.put_slice(&partition.topic_id.0);
    body.put_i32(partition.partition);
    put_bytes(&mut body, &*partition.topic);
    body.put_slice(&segment.id.0);
    body.put_i64(segment.start_offset);
    body.put_i64(segment.end_offset);
    body.put_i64(segment.max_timestamp_ms);
    body.put_i32(annotation.broker_id);
    body.put_i64(annotation.event_ms);
    body.put_u32(segment.size_bytes);
    body.put_u8(annotation.custom_metadata.is_some().into());
    annotation.custom_metadata.iter().for_each(|custom| put_bytes(&mut body, custom));
    body.put_u8(state as u8);
    body.put_u32(epochs.len() as u32);
    for entry in epochs {
        body.put_i32(entry.epoch);
        body.put_i64(entry.start_offset);
    }
    body.put_u8(segment.txn_index_empty.into());
    body
}

fn put_path(body: &mut Vec<u8>, path: Option<&Path>) {
    let path = path.map(|path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
    put_bytes(body, path.unwrap_or_default().as_os_str().as_encoded_bytes());
}
