//! Checks which parts of a file are in the page cache, and gives the kernel caching advice for consumers that read old
//! records.
//!
//! The kernel's read-ahead marks a cached page, and the thread that reads that page submits the next disk requests. It may
//! then wait for the device. So after [`FileHandle::load`], bytes count as cached only if everything that such a read-ahead
//! could request is cached too.
//!
//! - A cached read can continue a read-ahead that compaction, another process or a since closed file descriptor began. Its
//!   worker then waits if the device's queue is full.
//! - weir asks the kernel what is cached: exactly from Linux 6.5 on, and otherwise by the ends of each MiB. On a file
//!   system that does not say, every read but those of the last few small batches takes the slower path of an uncached one.
//!   Only ext4 and tmpfs were tested.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags};

use super::file_handles::FileHandle;
use super::no_wait;

/// The bytes to read ahead from a segment: enough for one default-sized fetch of a partition, plus the offset lookup of the
/// next fetch.
const READ_AHEAD_BYTES: u64 = (1 << 20) + ADVICE_STEP_BYTES;
/// The bytes requested per `fadvise` call. The kernel limits one call to the device's read-ahead or request size, which is
/// usually at least this.
const ADVICE_STEP_BYTES: u64 = 128 << 10;
/// The bytes that stay in the page cache before the position of a consumer that reads old records. They serve a partly sent
/// batch, and another consumer slightly behind.
const KEPT_BYTES: u64 = 1 << 20;
/// How many bytes before a lagging consumer's position are evicted from the page cache. Pages that are still in a socket
/// buffer stay until a later cache miss evicts them.
const EVICTED_BYTES: u64 = 16 << 20;
/// How many bytes beyond a read the kernel's read-ahead may request from the disk: twice the largest device read-ahead
/// setting that this module accepts.
const REACH_BYTES: u64 = 2 << 20;

/// The kernel's read-ahead size in bytes for a block device. For a disk partition, it is that of the whole disk.
fn read_ahead_bytes(device: u64) -> Option<u64> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let read =
        |queue| std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/{queue}/read_ahead_kb"));
    read("queue").or_else(|_| read("../queue")).ok()?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Whether all pages of a range are cached or being read. `None` before Linux 6.5, or if the call is not permitted.
#[expect(unsafe_code, reason = "rustix has no cachestat")]
fn has_pages(file: &File, position: u64, length: u64) -> Option<bool> {
    /// This system call number is the same on x86-64 and aarch64.
    const SYS_CACHESTAT: libc::c_long = 451;
    let (range, mut counts) = ([position, length], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and outlive the call.
    let result =
        unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counts.as_mut_ptr(), 0) };
    let page_bytes = rustix::param::page_size() as u64;
    (result == 0).then(|| counts[0] >= (position + length).div_ceil(page_bytes) - position / page_bytes)
}

/// Whether the kernel offers the `cachestat` system call to this process. Without it, less exact checks are used.
pub fn has_cachestat() -> bool {
    // Newer kernels permit the call only on a file that the caller may write.
    File::options().write(true).open("/dev/null").is_ok_and(|file| has_pages(&file, 0, 1).is_some())
}

fn read_now(file: &File, buffer: &mut [u8], position: u64) -> Result<usize, Errno> {
    rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], position, ReadWriteFlags::NOWAIT)
}

/// Reads only cached bytes. Returns `None` if the first byte is not known to be cached.
pub(crate) fn read_cached(file: &File, buffer: &mut [u8], position: u64) -> Option<usize> {
    let is_at_end = || file.metadata().is_ok_and(|it| position >= it.len()).then_some(0);
    // Check the cache first, because a read that misses submits requests, and so waits while the device's queue is full.
    let has_page = has_pages(file, position, 1);
    if has_page == Some(false) {
        return is_at_end();
    }
    match read_now(file, buffer, position) {
        // On Linux 5.9 and 5.10 a non-blocking read can return 0 before the end of the file, so check the file's length.
        Ok(0) => is_at_end(),
        Err(Errno::OPNOTSUPP) if has_page.is_some() => rustix::io::pread(file, buffer, position).ok(),
        read => read.ok(),
    }
}

/// Waits until up to `length` bytes of a file are in the page cache, without copying them if it can. Advances `position` by their number
/// and returns it; 0 means the end of the file.
pub fn load_into_page_cache(file: &File, position: &mut u64, length: usize) -> io::Result<usize> {
    static NULL: OnceLock<File> = OnceLock::new();
    let null = match NULL.get() {
        Some(null) => null,
        None => {
            let opened = File::options().write(true).open("/dev/null")?;
            NULL.get_or_init(|| opened)
        }
    };
    match rustix::io::retry_on_intr(|| rustix::fs::sendfile(null, file, Some(&mut *position), length)) {
        // The file system has no splice support, or a seccomp profile denies the call.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => {
            let (mut window, start) = ([0; 16 << 10], *position);
            while let left @ 1.. = length - (*position - start) as usize {
                let window = &mut window[..left.min(16 << 10)];
                match rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut *window, *position))? {
                    0 => break,
                    count => *position += count as u64,
                }
            }
            Ok((*position - start) as usize)
        }
        loaded => Ok(loaded?),
    }
}

impl FileHandle {
    /// Whether `length` bytes from `position` can be read without waiting for the disk. False if the file system does not
    /// say. Before Linux 6.5, only the first and the last byte are checked.
    pub fn is_cached(&self, position: u64, length: u64) -> bool {
        let read = |at| read_now(self.file(), &mut [0], at);
        let last = position + length.saturating_sub(1);
        match has_pages(self.file(), position, self.reach(position, length.max(1))) {
            Some(has_pages) => has_pages && matches!(read(last), Ok(1) | Err(Errno::OPNOTSUPP)),
            None => read(position) == Ok(1) && read(last) == Ok(1),
        }
    }

    /// Records a cache miss unless all of this range is in the page cache. Call it before a read that may wait for the disk.
    pub(crate) fn note_if_uncached(&self, position: u64, length: u64) {
        if !has_pages(self.file(), position, length.max(1))
            .unwrap_or_else(|| self.is_cached(position, length))
        {
            self.note_miss(position);
        }
    }

    pub(crate) fn note_miss(&self, position: u64) {
        self.unchecked.missed(position, self.file().metadata().map_or(u64::MAX, |it| it.len()));
    }

    /// How many bytes from `position` the kernel may request from the disk for a read of `length` bytes, including its
    /// read-ahead.
    fn reach(&self, position: u64, length: u64) -> u64 {
        let marked_bytes = self.marked_below.load(Ordering::Relaxed).saturating_sub(position);
        marked_bytes.clamp(length, length.saturating_add(REACH_BYTES))
    }

    /// Fails a lookup that must not wait for the disk, if reading this range could trigger the kernel's read-ahead of
    /// uncached pages.
    pub(crate) fn check_reach(&self, position: u64, length: usize) -> io::Result<()> {
        let reach = self.reach(position, length as u64);
        if reach > length as u64 && no_wait::is_on() && has_pages(self.file(), position, reach) == Some(false)
        {
            return Err(no_wait::miss());
        }
        Ok(())
    }

    /// Waits until `length` bytes from `position` are cached, with the kernel's read-ahead and without copying them.
    /// False after an error, before Linux 6.5, and unless the file is on a block device that reads ahead by 128 KiB to 1 MiB.
    pub fn load(&self, mut position: u64, length: u64) -> bool {
        let Ok(metadata) = self.file().metadata() else { return false };
        self.note_if_uncached(position, length.min(metadata.len().saturating_sub(position)));
        let is_supported = self.marked_below.load(Ordering::Relaxed) > 0
            || (has_pages(self.file(), position, 1).is_some()
                && read_ahead_bytes(metadata.dev())
                    .is_some_and(|it| (ADVICE_STEP_BYTES..=REACH_BYTES / 2).contains(&it)));
        if !is_supported {
            return false;
        }
        self.marked_below.store(metadata.len(), Ordering::Relaxed);
        load_into_page_cache(self.file(), &mut position, length as usize).is_ok_and(|it| it as u64 == length)
    }

    /// Starts reading about 1 MiB from `position`, in requests that the device can serve in parallel. It may block.
    pub fn read_ahead(&self, position: u64) {
        self.note_miss(position);
        for skip in (0..READ_AHEAD_BYTES).step_by(ADVICE_STEP_BYTES as usize) {
            let length = NonZeroU64::new(READ_AHEAD_BYTES - skip);
            // The advice is only an optimization, so errors are ignored.
            let _ = fadvise(self.file(), position + skip, length, Advice::WillNeed);
        }
    }

    /// Evicts the pages already read by a reader that missed the cache at `position`, so that its backlog does not displace the
    /// tails of the logs. It may block.
    pub fn evict_before(&self, position: u64) {
        let (start, end) = (position.saturating_sub(EVICTED_BYTES), position.saturating_sub(KEPT_BYTES));
        // Evict nothing on a file system that cannot report what is cached, because every read there looks like a cache
        // miss.
        if start < end && read_now(self.file(), &mut [0], position) != Err(Errno::OPNOTSUPP) {
            let _ = fadvise(self.file(), start, NonZeroU64::new(end - start), Advice::DontNeed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn bytes_within_reach_of_uncached_ones_are_not_read_without_waiting() {
        const MIB: u64 = 1 << 20;
        let handle = FileHandle::adopt(tempfile::tempfile().unwrap(), "sparse".into());
        for position in [0, 8 * MIB] {
            handle.file().write_all_at(&vec![1; 4 << 20], position).unwrap();
        }
        if has_pages(handle.file(), 0, 1) != Some(true) {
            return weir_testkit::skip("read-ahead marks", "the temporary directory lacks cachestat");
        }
        assert!(handle.is_cached(3 * MIB, MIB));
        handle.marked_below.store(11 * MIB, Ordering::Relaxed);
        for (position, is_cached) in
            [(MIB, true), (MIB + 1, false), (3 * MIB, false), (10 * MIB, true), (11 * MIB, true)]
        {
            assert_eq!(handle.is_cached(position, MIB), is_cached, "{position}");
            assert_eq!(
                no_wait::attempt(|| handle.check_reach(position, 1 << 20)).is_some(),
                is_cached,
                "{position}"
            );
            assert!(handle.check_reach(position, 1 << 20).is_ok());
        }
    }
}
