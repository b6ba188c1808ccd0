//! Asks the page cache what it holds, and advises it for readers of a backlog.

use std::fs::File;
use std::io::IoSliceMut;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;

use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags};

use super::file_handles::FileHandle;

/// A default fetch of one partition, and the lookup of the next.
const READ_AHEAD_BYTES: u64 = (1 << 20) + ADVICE_STEP_BYTES;
/// The kernel limits one advice to the device's read-ahead or request size, which is usually at least this.
const ADVICE_STEP_BYTES: u64 = 128 << 10;
/// What a backlog reader leaves cached before its position, for a cut batch and for a reader just after it.
const KEPT_BYTES: u64 = 1 << 20;
/// How far back it evicts. Pages that are still in a socket buffer stay until a later miss.
const EVICTED_BYTES: u64 = 16 << 20;

/// Whether all pages of a range are cached or being read. `None` before Linux 6.5, or if the call is not permitted.
#[expect(unsafe_code, reason = "rustix has no cachestat")]
fn has_pages(file: &File, position: u64, length: u64) -> Option<bool> {
    /// The same on x86-64 and aarch64.
    const SYS_CACHESTAT: libc::c_long = 451;
    let (range, mut counts) = ([position, length], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the call.
    let result =
        unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counts.as_mut_ptr(), 0) };
    let page_bytes = rustix::param::page_size() as u64;
    (result == 0).then(|| counts[0] >= (position + length).div_ceil(page_bytes) - position / page_bytes)
}

fn read_now(file: &File, buffer: &mut [u8], position: u64) -> Result<usize, Errno> {
    rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], position, ReadWriteFlags::NOWAIT)
}

/// One read that takes only cached bytes. `None` if the first is not known to be cached.
pub(crate) fn read_cached(file: &File, buffer: &mut [u8], position: u64) -> Option<usize> {
    let is_at_end = || file.metadata().is_ok_and(|it| position >= it.len()).then_some(0);
    // Asked first, because a read that misses submits requests, and so waits while the device's queue is full.
    let has_page = has_pages(file, position, 1);
    if has_page == Some(false) {
        return is_at_end();
    }
    match read_now(file, buffer, position) {
        // Linux 5.9 and 5.10 can return 0 before the end.
        Ok(0) => is_at_end(),
        Err(Errno::OPNOTSUPP) if has_page.is_some() => rustix::io::pread(file, buffer, position).ok(),
        read => read.ok(),
    }
}

impl FileHandle {
    /// Whether `length` bytes from `position` can be read without waiting for the disk. False if the file system does not
    /// say. Before Linux 6.5, only the first and the last byte are checked.
    pub fn is_cached(&self, position: u64, length: u64) -> bool {
        let read = |at| read_now(self.file(), &mut [0], at);
        let last = position + length.saturating_sub(1);
        match has_pages(self.file(), position, length.max(1)) {
            Some(has_pages) => has_pages && matches!(read(last), Ok(1) | Err(Errno::OPNOTSUPP)),
            None => read(position) == Ok(1) && read(last) == Ok(1),
        }
    }

    /// Starts reading about 1 MiB from `position`, in requests that the device can serve side by side. It may block.
    pub fn read_ahead(&self, position: u64) {
        for skip in (0..READ_AHEAD_BYTES).step_by(ADVICE_STEP_BYTES as usize) {
            let length = NonZeroU64::new(READ_AHEAD_BYTES - skip);
            // Advice is optional.
            let _ = fadvise(self.file(), position + skip, length, Advice::WillNeed);
        }
    }

    /// Evicts what a reader has passed that missed the cache at `position`, so that its backlog does not displace the
    /// ends of the logs. It may block.
    pub fn evict_before(&self, position: u64) {
        let (start, end) = (position.saturating_sub(EVICTED_BYTES), position.saturating_sub(KEPT_BYTES));
        // On a file system that does not say what is cached, every read counts as a miss.
        if start < end && read_now(self.file(), &mut [0], position) != Err(Errno::OPNOTSUPP) {
            let _ = fadvise(self.file(), start, NonZeroU64::new(end - start), Advice::DontNeed);
        }
    }
}
