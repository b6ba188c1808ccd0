//! The file ranges that a fetch response sends.

use std::sync::Arc;
use std::time::Instant;

use weir_budget::Lease;
use weir_storage::{FileRange, Isolation};
use weir_tier::segment::SendTurns;

use super::disk::{DiskQueue, DiskQueues};
use super::prefetch;

/// For a file range above this size, checking whether it is in the page cache costs little compared with sending it.
const UNCHECKED_BYTES: u32 = 64 << 10;

/// The location of a Fetch response's records: a local segment, or the cache of the remote store.
pub(crate) enum RecordSource {
    /// The fetched records are in a local log segment.
    Local(LocalRecords),
    /// The fetched records are in the local cache of the remote store, which is read through the disk queues of the
    /// partition's log directory.
    Remote(Box<RemoteRecords>, Arc<DiskQueues>),
}

impl RecordSource {
    /// The file ranges of the records, in order.
    pub(crate) fn ranges(&self) -> &[FileRange] {
        match self {
            RecordSource::Local(records) => std::slice::from_ref(&records.range),
            RecordSource::Remote(records, _) => &records.ranges,
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.ranges().iter().map(|range| u64::from(range.length)).sum()
    }

    /// Shortens the file ranges of these records so that they cover only `bytes`, counted from the start of the records.
    pub(super) fn narrow(&mut self, bytes: std::ops::Range<u64>) {
        let (mut skipped, mut kept) = (bytes.start, bytes.end - bytes.start);
        let mut narrow = |range: &mut FileRange| {
            let skip = skipped.min(range.length.into());
            let keep = kept.min(u64::from(range.length) - skip);
            (range.position, range.length) = (range.position + skip, keep as u32);
            (skipped, kept) = (skipped - skip, kept - keep);
            keep > 0
        };
        match self {
            RecordSource::Local(records) => _ = narrow(&mut records.range),
            RecordSource::Remote(records, _) => records.ranges.retain_mut(narrow),
        }
    }

    pub(crate) fn is_remote(&self) -> bool {
        matches!(self, RecordSource::Remote(..))
    }

    pub(crate) fn disk(&self) -> &DiskQueues {
        match self {
            RecordSource::Local(LocalRecords { disk, .. }) | RecordSource::Remote(_, disk) => disk,
        }
    }

    /// The disk queue through which these records are read if they are not in the page cache.
    pub(crate) fn queue(&self) -> &DiskQueue {
        match self {
            RecordSource::Local(records) => records.disk.reads_up_to(records.isolation),
            RecordSource::Remote(_, disk) => &disk.reads,
        }
    }

    /// Whether `length` bytes at `position` of the file of `range` can be read without waiting for the disk.
    pub(crate) fn is_cached(&self, range: &FileRange, position: u64, length: u64) -> bool {
        matches!(self, RecordSource::Local(LocalRecords { is_tail: true, .. }))
            || range.file.is_cached(position, length)
    }

    /// Lets the log directory read ahead of a backlog reader that is being sent the bytes from `position` to `end`. `missed`
    /// is true if they were loaded from the disk.
    pub(crate) fn prefetch_after(&self, position: u64, end: u64, missed: bool) {
        if let RecordSource::Local(LocalRecords { range, disk, is_tail: false, .. }) = self {
            disk.page_cache.note(&range.file, position, end, Instant::now());
            prefetch::follow(disk, &range.file, position, end, missed);
        }
    }
}

/// Fetched records that are in a local log segment.
pub(crate) struct LocalRecords {
    range: FileRange,
    disk: Arc<DiskQueues>,
    /// Whether these are a few bytes that were just appended, which are assumed to be in the page cache.
    is_tail: bool,
    isolation: Isolation,
}

impl LocalRecords {
    pub(super) fn new(
        range: FileRange,
        disk: &Arc<DiskQueues>,
        isolation: Isolation,
        is_recent: impl FnOnce() -> bool,
    ) -> Self {
        let is_tail = range.length <= UNCHECKED_BYTES && !disk.dir().is_hung() && is_recent();
        Self { range, disk: Arc::clone(disk), is_tail, isolation }
    }
}

/// Fetched records from tiered storage. They are in cached files, which cannot be evicted while this value exists.
pub(crate) struct RemoteRecords {
    pub(crate) ranges: Vec<FileRange>,
    pub(crate) turns: SendTurns,
    pub(super) lease: Lease,
}
