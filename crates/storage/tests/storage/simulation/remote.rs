//! Remote storage, of which a log needs only the last segment.

use std::io::{Read, Write};
use std::sync::Arc;

use weir_storage::leader_epoch::LeaderEpochs;
use weir_storage::{FileHandle, FileRange, RemoteStart, SealedSegment};

#[derive(Debug)]
pub(super) struct RemoteSegment {
    pub(super) end: i64,
    /// Whether the log was restarted after this segment. A power failure can undo that until later records are synced.
    pub(super) is_log_start: bool,
    leader_epochs: LeaderEpochs,
    producer_snapshot: Vec<u8>,
}

impl RemoteSegment {
    pub(super) fn copy_of(mut sealed: SealedSegment) -> Self {
        let mut producer_snapshot = Vec::new();
        sealed.producer_snapshot.read_to_end(&mut producer_snapshot).unwrap();
        Self {
            end: sealed.next_offset,
            is_log_start: false,
            leader_epochs: sealed.leader_epochs,
            producer_snapshot,
        }
    }

    /// What a follower downloads in order to continue after this segment.
    pub(super) fn download(&self, log_start: i64) -> RemoteStart {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&self.producer_snapshot).unwrap();
        let file = Arc::new(FileHandle::adopt(file, "snapshot".into()));
        let snapshot = FileRange { file, position: 0, length: self.producer_snapshot.len() as u32 };
        RemoteStart::new(log_start..self.end, self.leader_epochs.clone(), snapshot)
    }
}
