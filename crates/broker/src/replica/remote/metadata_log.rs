//! Writes a standalone server's `__remote_log_metadata`, and deletes the records that no segment needs any more.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use tokio::sync::Mutex;
use weir_metadata::properties::tiering::METADATA_TOPIC;
use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES};
use weir_storage::AppendOrigin;
use weir_tier::metadata::record::Change;
use weir_tier::metadata::{SegmentState, metadata_partition};

use super::{RemoteLog, TaskError, batch_of, blocking, unavailable};
use crate::replica::{Partition, Topics};
use crate::runtime::now_ms;

pub(super) struct MetadataLog {
    topics: Arc<Topics>,
    node_id: i32,
    /// For each partition of the metadata topic, the offset up to which the tables of remote segments have all its records.
    /// It stops at a record that a client produced, which only the next startup reads. The lock is held while a record is
    /// written and applied.
    ends: Mutex<Vec<i64>>,
    may_trim: AtomicBool,
    /// The metadata topic's partition count. It is 0 until the topic exists and all its partitions were opened.
    pub(super) partition_count: AtomicI32,
}

impl MetadataLog {
    pub(super) fn new(topics: Arc<Topics>, node_id: i32, ends: Vec<i64>) -> Self {
        Self {
            topics,
            node_id,
            ends: Mutex::new(ends),
            may_trim: AtomicBool::new(false),
            partition_count: AtomicI32::new(0),
        }
    }

    fn partition_of(&self, remote: &RemoteLog) -> Result<Arc<Partition>, TaskError> {
        let topic = self.topics.by_name(METADATA_TOPIC).ok_or_else(|| unavailable("it does not exist"))?;
        let index = remote.home.get().copied();
        let index = index
            .unwrap_or_else(|| metadata_partition(&remote.id, self.partition_count.load(Ordering::Acquire)));
        topic.partition(index).ok_or_else(|| unavailable(format_args!("its partition {index} is offline")))
    }

    pub(super) fn is_ready(&self) -> bool {
        self.partition_count.load(Ordering::Acquire) > 0
    }

    /// Writes `changes` durably to the remote log metadata topic, and then applies them to the partition's table of remote
    /// segments.
    pub(super) async fn write(&self, remote: &RemoteLog, changes: &[Change]) -> Result<(), TaskError> {
        let mut ends = self.ends.lock().await;
        let partition = self.partition_of(remote)?;
        let index = *remote.home.get_or_init(|| partition.index()) as usize;
        let bytes = batch_of(&remote.id, changes, self.node_id, |id| remote.custom_metadata(id))?;
        let header =
            BatchHeader::parse_prefix(&bytes).and_then(Result::ok).expect("a built batch has a header");
        // Lease a new remote segment's memory before recording it, because whatever was recorded must fit in memory at the
        // next startup.
        for change in changes {
            if let Change::Added(segment, epochs) = change {
                let mut segment = *segment;
                segment.record_offset = partition.log_end_offset().get();
                remote.state.lock().table.add(segment, epochs)?;
            }
        }
        let written = blocking(move || {
            let body = [IoSlice::new(&bytes[HEADER_SIZE_BYTES..])];
            let appended = partition.append(&header, &body, (AppendOrigin::Coordinator, -1), now_ms())?;
            partition.traffic.appended(header.record_count as u32, bytes.len());
            partition.flush_to(appended.last_offset + 1, now_ms()).map(|()| appended)
        })
        .await;
        let mut state = remote.state.lock();
        for change in changes {
            match (change, written.is_ok()) {
                (Change::Added(segment, _), false) => state.table.remove(segment.id),
                (Change::Moved(id, next), true) => {
                    state.table.advance(*id, *next);
                    self.may_trim.fetch_or(*next == SegmentState::DeleteFinished, Ordering::Relaxed);
                }
                _ => {}
            }
        }
        let appended = written.map_err(unavailable)?;
        if ends.len() <= index {
            ends.resize(index + 1, 0);
        }
        if ends[index] == appended.first_offset {
            ends[index] = appended.last_offset + 1;
        }
        Ok(())
    }

    /// Advances the log start of each partition of the remote log metadata topic to the first record of a segment that still
    /// exists. The topic's size and the startup time then follow the retention of the tiered topics instead of growing
    /// forever.
    pub(super) async fn trim(&self, all: impl FnOnce() -> Vec<Arc<RemoteLog>>) -> Result<(), TaskError> {
        let Some(topic) = self.topics.by_name(METADATA_TOPIC) else { return Ok(()) };
        if !self.may_trim.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let ends = self.ends.lock().await;
        let mut starts = ends.clone();
        for remote in all() {
            if let Some(start) = remote.home.get().and_then(|home| starts.get_mut(*home as usize)) {
                *start = remote.state.lock().table.iter().map(|it| it.record_offset).fold(*start, i64::min);
            }
        }
        drop(ends);
        blocking(move || {
            let mut moved = Vec::new();
            for partition in topic.partitions() {
                let start = starts.get(partition.index() as usize).copied().unwrap_or(0);
                if start > partition.log_start_offset().get() {
                    moved.push((partition.move_log_start(start)?, partition));
                }
            }
            moved.into_iter().try_for_each(|(moved, partition)| partition.persist_log_start(moved).map(drop))
        })
        .await
        .map_err(unavailable)
    }
}
