//! Preallocates disk blocks beyond the end of a log. An append into them costs the file system a fifth to a third less than one
//! that allocates each block.
//!
//! Once a segment has reached a minimum size, it gets as much again, up to a limit, whenever it has used its preallocation.
//! That uses `fallocate` with `FALLOC_FL_KEEP_SIZE`, so the file's length stays correct. The total of all logs is limited, and
//! nothing is preallocated on a nearly full file system. Preallocation is optional: appends work the same without it. The log
//! releases the rest when it rolls, is closed or has been idle for a while, and at startup after a crash.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::fs::disk::Disk;

/// A segment smaller than this is not preallocated.
const SMALLEST_SEGMENT_BYTES: u64 = 1 << 20;

/// The maximum bytes of disk space that one log preallocates at a time.
const MOST_BYTES: u64 = 16 << 20;

/// Preallocation always leaves this much of a file system free.
const KEPT_FREE_BYTES: u64 = 4 << 30;

/// A file counts as preallocated if its disk blocks exceed its length by this many bytes. A smaller excess may be the file
/// system's own metadata blocks.
const NOTABLE_BYTES: u64 = SMALLEST_SEGMENT_BYTES / 2;

/// The preallocation quota of all logs of a process.
#[derive(Debug)]
pub struct RoomQuota {
    limit_bytes: u64,
    kept_free_bytes: u64,
    used_bytes: AtomicU64,
}

impl RoomQuota {
    /// Creates a quota of `limit_bytes` for all logs that share it.
    pub(crate) fn new(limit_bytes: u64) -> Arc<Self> {
        Arc::new(Self { limit_bytes, kept_free_bytes: KEPT_FREE_BYTES, used_bytes: AtomicU64::new(0) })
    }

    /// The bytes charged to the quota, including preallocated space that has since been written.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: u64) -> bool {
        let fits = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.limit_bytes);
        self.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_ok()
    }
}

/// The preallocated space of one log, in its active segment.
#[derive(Debug)]
pub(crate) struct Preallocation {
    quota: Arc<RoomQuota>,
    /// The preallocated bytes of this log that count toward the quota of all logs.
    taken_bytes: u64,
    /// The file position at which the preallocation ends. More is requested only when the log reaches it.
    end: u64,
}

impl Preallocation {
    pub(crate) fn new(quota: &Arc<RoomQuota>) -> Self {
        Self { quota: Arc::clone(quota), taken_bytes: 0, end: 0 }
    }

    /// Preallocates disk space for a segment if needed. Call it before writing the bytes from `position` to `end`; `most` is
    /// the size to which the segment may grow.
    pub(crate) fn allocate_ahead(
        &mut self,
        disk: &Disk,
        (file, path): (&File, &Path),
        (position, end): (u64, u64),
        most: u64,
    ) {
        if end <= self.end || position < SMALLEST_SEGMENT_BYTES {
            return;
        }
        self.forget();
        // Advance the end of the preallocated range even if no blocks were allocated, so that not every append tries again.
        self.end = end.saturating_add(position.min(MOST_BYTES)).min(most.max(end));
        let bytes = self.end - position;
        if is_low_on_space(file, self.quota.kept_free_bytes) || !self.quota.take(bytes) {
            return;
        }
        match disk.allocate(file, path, position, bytes) {
            Ok(()) => self.taken_bytes = bytes,
            Err(error) => {
                self.quota.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
                tracing::debug!(path = %path.display(), %error, "cannot preallocate the segment");
            }
        }
    }

    /// Whether the file may have blocks after its end.
    pub(crate) fn is_allocated(&self) -> bool {
        self.taken_bytes > 0
    }

    /// Gives this log's preallocated bytes back to the shared quota. Call it once the blocks after the file's end are freed
    /// or abandoned.
    pub(crate) fn forget(&mut self) {
        self.quota.used_bytes.fetch_sub(self.taken_bytes, Ordering::Relaxed);
        (self.taken_bytes, self.end) = (0, 0);
    }
}

impl Drop for Preallocation {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Whether a file of `size` bytes still has disk blocks preallocated beyond its end, as happens after a crash.
pub(crate) fn has_preallocated_blocks(file: &File, size: u64) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.blocks() * 512 > size + NOTABLE_BYTES)
}

fn is_low_on_space(file: &File, kept_free_bytes: u64) -> bool {
    rustix::fs::fstatvfs(file).map_or(true, |space| space.f_bavail * space.f_frsize < kept_free_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_of_all_logs_is_limited_and_comes_back() {
        let quota =
            Arc::new(RoomQuota { limit_bytes: 3 << 20, kept_free_bytes: 0, used_bytes: AtomicU64::new(0) });
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let file = File::create(&path).unwrap();
        file.set_len(SMALLEST_SEGMENT_BYTES).unwrap();
        let (disk, mib) = (Disk::new(), 1 << 20);
        let mut room = Preallocation::new(&quota);
        room.allocate_ahead(&disk, (&file, &path), (mib - 1, mib), 10 * mib);
        assert_eq!(quota.used_bytes(), 0, "the segment is too small");

        room.allocate_ahead(&disk, (&file, &path), (mib, mib + 10), 10 * mib);
        assert_eq!(quota.used_bytes(), mib + 10);
        let mut other = Preallocation::new(&quota);
        other.allocate_ahead(&disk, (&file, &path), (2 * mib, 2 * mib + 10), 10 * mib);
        assert!(!other.is_allocated(), "the quota is used up");
        other.allocate_ahead(&disk, (&file, &path), (2 * mib, 2 * mib + 10), 2 * mib + 20);
        assert!(!other.is_allocated(), "it was refused a moment ago");
        drop(other);
        drop(room);
        assert_eq!(quota.used_bytes(), 0);
    }
}
