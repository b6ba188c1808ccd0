//! A bounded cache of open files. A log keeps a [`HandleSlot`] per file, and [`FileHandles`] closes files that
//! were not used recently when more than its limit are open.
//!
//! A [`FileHandle`] that is still held (by a running `sendfile`) stays open until it is dropped, so the bound
//! is the limit plus the handles in use. The sweep is a clock: a slot that was used since the hand
//! passed gets a second chance. The common case, a slot with an open file, takes no shared lock.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::fs::disk::Disk;
use crate::fs::no_wait;
use crate::fs::unchecked::Unchecked;
use crate::sync::Mutex;
use crate::sync::rank::FILE_HANDLE;

/// An open file of a log.
#[derive(Debug)]
pub struct FileHandle {
    file: File,
    path: PathBuf,
    writable: bool,
    /// If this file is an index, the position at which its last search ended, in a unit that the index chooses.
    pub(crate) search_hint: AtomicU16,
    /// The file's length when a range of it was last loaded into the page cache. Reading a page below this position may
    /// trigger the kernel's read-ahead.
    pub(super) marked_below: AtomicU64,
    pub(crate) unchecked: Unchecked,
    open: Arc<AtomicUsize>,
}

impl FileHandle {
    /// A handle for reading a file that belongs to no log, such as a part of a remote segment.
    pub fn adopt(file: File, path: PathBuf) -> Self {
        Self {
            file,
            search_hint: AtomicU16::new(0),
            marked_below: AtomicU64::new(0),
            unchecked: Unchecked::default(),
            path,
            writable: false,
            open: Arc::new(AtomicUsize::new(1)),
        }
    }

    /// The file, for positioned reads and `sendfile`.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// The file's path. A deleted segment stays readable through its handle, so the path may no longer exist.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl AsFd for FileHandle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The cache slot of one log file, which holds a handle while the file is open.
#[derive(Debug, Default)]
pub(crate) struct HandleSlot {
    current: Mutex<Option<Arc<FileHandle>>, FILE_HANDLE>,
    used: AtomicBool,
    queued: AtomicBool,
    /// Set once the file must never be reopened. It changes only under the lock on the slot's open handle.
    retired: AtomicBool,
    /// Set when the cache of open files closed a writable handle of this file. A later sync may then miss a write-back
    /// error, which the kernel forgets once it evicts the inode.
    has_evicted_writes: AtomicBool,
    /// Set once a handle that had missed the page cache was closed. The next one does not know what was checked.
    has_missed: AtomicBool,
}

impl HandleSlot {
    /// Closes the file as soon as its last user drops the handle.
    pub(crate) fn close(&self) {
        self.take(&mut self.current.lock());
    }

    /// Empties `current`, which is this slot's locked handle.
    fn take(&self, current: &mut Option<Arc<FileHandle>>) -> Option<Arc<FileHandle>> {
        current.take().inspect(|it| {
            self.has_missed.fetch_or(it.unchecked.has_missed(), Ordering::Relaxed);
        })
    }

    pub(crate) fn has_evicted_writes(&self) -> bool {
        self.has_evicted_writes.load(Ordering::Acquire)
    }

    pub(crate) fn mark_evicted_writes(&self) {
        self.has_evicted_writes.store(true, Ordering::Release);
    }

    pub(crate) fn take_evicted_writes(&self) -> bool {
        self.has_evicted_writes.swap(false, Ordering::AcqRel)
    }

    /// Whether the file is closed permanently.
    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Relaxed)
    }

    /// Closes the file permanently, because another log may reuse its path.
    pub(crate) fn retire(&self) {
        let mut current = self.current.lock();
        self.retired.store(true, Ordering::Relaxed);
        *current = None;
    }
}

/// Whether a file is opened for reading or for writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read an existing file.
    Read,
    /// Open the file for writing, and create it if it is missing.
    Write,
}

/// Tracks the log files that this process has open, and limits how many stay open while unused.
#[derive(Debug)]
pub struct FileHandles {
    disk: Disk,
    limit: usize,
    open: Arc<AtomicUsize>,
    opened: AtomicU64,
    hand: Mutex<VecDeque<Weak<HandleSlot>>>,
}

impl FileHandles {
    /// Creates a cache that keeps at most `limit` unused files open. The limit is at least 8.
    pub fn new(disk: Disk, limit: usize) -> Self {
        Self {
            disk,
            limit: limit.max(8),
            open: Arc::default(),
            opened: AtomicU64::new(0),
            hand: Mutex::default(),
        }
    }

    /// The file system interface that opens these files.
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Files that are open now, including those in use.
    pub fn open_count(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// How many files may stay open while unused.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// How often a file was opened since startup. Fast growth means that the limit is too low.
    pub fn opened_total(&self) -> u64 {
        self.opened.load(Ordering::Relaxed)
    }

    /// The estimated memory of the open file handles, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.open_count() * (std::mem::size_of::<FileHandle>() + 128) + self.hand.lock().capacity() * 8
    }

    /// Returns the handle of the file in `slot`, opening the file if needed. A reader can use a writable handle; a writer
    /// replaces a read-only one. Fails with [`io::ErrorKind::NotFound`] if the file was closed permanently.
    pub(crate) fn get(
        &self,
        slot: &Arc<HandleSlot>,
        access: Access,
        path: impl Fn() -> PathBuf,
    ) -> io::Result<Arc<FileHandle>> {
        let handle = {
            let mut current = no_wait::lock(&slot.current)?;
            if let Some(handle) = current.as_ref()
                && (access == Access::Read || handle.writable)
            {
                if !slot.used.load(Ordering::Relaxed) {
                    slot.used.store(true, Ordering::Relaxed);
                }
                return Ok(Arc::clone(handle));
            }
            if slot.retired.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::NotFound.into());
            }
            let handle = Arc::new(self.open(access, path())?);
            slot.take(&mut current);
            if slot.has_missed.load(Ordering::Relaxed) {
                handle.note_miss(0);
            }
            *current = Some(Arc::clone(&handle));
            slot.used.store(true, Ordering::Relaxed);
            handle
        };
        if !slot.queued.swap(true, Ordering::Relaxed) {
            let mut hand = self.hand.lock();
            hand.push_back(Arc::downgrade(slot));
            let limit = self.limit;
            Self::sweep(&mut hand, limit);
        }
        Ok(handle)
    }

    fn open(&self, access: Access, mut path: PathBuf) -> io::Result<FileHandle> {
        // Free the path's spare capacity, because the file handle keeps the path and `join` can have doubled its allocation.
        path.shrink_to_fit();
        let attempt = || match access {
            Access::Read => self.disk.open_read(&path),
            Access::Write => self.disk.open_write(&path),
        };
        let file = match attempt() {
            Err(error) if is_out_of_descriptors(&error) => {
                let mut hand = self.hand.lock();
                let keep = hand.len() / 2;
                Self::sweep(&mut hand, keep);
                drop(hand);
                attempt()?
            }
            other => other?,
        };
        self.open.fetch_add(1, Ordering::Relaxed);
        self.opened.fetch_add(1, Ordering::Relaxed);
        Ok(FileHandle {
            file,
            search_hint: AtomicU16::new(0),
            marked_below: AtomicU64::new(0),
            unchecked: Unchecked::default(),
            path,
            writable: access == Access::Write,
            open: Arc::clone(&self.open),
        })
    }

    /// Closes files that were not used recently, until at most `keep` are left in the cache. Each file is examined at most
    /// twice.
    fn sweep(hand: &mut VecDeque<Weak<HandleSlot>>, keep: usize) {
        let mut looks = hand.len() * 2;
        while hand.len() > keep && looks > 0 {
            looks -= 1;
            let Some(weak) = hand.pop_front() else { break };
            let Some(slot) = weak.upgrade() else { continue };
            if slot.used.swap(false, Ordering::Relaxed) {
                hand.push_back(weak);
                continue;
            }
            // Do not wait for a file's lock while holding the cache's shared lock. A locked file is in use right now.
            match slot.current.try_lock() {
                Some(mut current) => {
                    if slot.take(&mut current).is_some_and(|handle| handle.writable) {
                        slot.mark_evicted_writes();
                    }
                    slot.queued.store(false, Ordering::Relaxed);
                }
                None => hand.push_back(weak),
            }
        }
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    code == Some(rustix::io::Errno::MFILE.raw_os_error())
        || code == Some(rustix::io::Errno::NFILE.raw_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_stay_within_the_limit_and_used_ones_survive_the_sweep() {
        let dir = tempfile::tempdir().unwrap();
        let handles = FileHandles::new(Disk::new(), 16);
        let slots: Vec<Arc<HandleSlot>> = (0..100).map(|_| Arc::default()).collect();
        let path = |index: usize| dir.path().join(index.to_string());
        let favourite = handles.get(&slots[0], Access::Write, || path(0)).unwrap();
        let identity = Arc::as_ptr(&favourite);
        drop(favourite);
        for index in 1..100 {
            handles.get(&slots[index], Access::Write, || path(index)).unwrap();
            assert!(handles.open_count() <= 16);
            let again = handles.get(&slots[0], Access::Read, || path(0)).unwrap();
            assert_eq!(Arc::as_ptr(&again), identity, "the file used in between was closed");
        }
    }

    #[test]
    fn a_handle_keeps_no_spare_capacity_in_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let mut path = dir.path().join("file");
        path.reserve(4096);
        let handle = FileHandles::new(Disk::new(), 8).open(Access::Write, path).unwrap();
        assert_eq!(handle.path.capacity(), handle.path.as_os_str().len());
    }

    #[test]
    fn a_handle_in_use_outlives_its_eviction() {
        let dir = tempfile::tempdir().unwrap();
        let handles = FileHandles::new(Disk::new(), 8);
        let held = Arc::new(HandleSlot::default());
        let handle = handles.get(&held, Access::Write, || dir.path().join("held")).unwrap();
        let others: Vec<Arc<HandleSlot>> = (0..50).map(|_| Arc::default()).collect();
        for (index, slot) in others.iter().enumerate() {
            handles.get(slot, Access::Write, || dir.path().join(index.to_string())).unwrap();
        }
        handles.disk().write_all_at(handle.file(), handle.path(), b"still open", 0).unwrap();
        assert!(handles.open_count() <= 9);
    }
}
