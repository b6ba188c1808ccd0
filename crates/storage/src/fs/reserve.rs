//! A file in each log directory that holds disk space for the work that frees a full disk.
//!
//! Retention, deletions and a startup must write a little before they can free anything. A thread that does such work holds a
//! [`ReserveGuard`]. When one of its calls fails for lack of space, the file is shortened and the call is repeated. The file
//! takes the space back when the guard is dropped. While it is short, appends are refused, or they would take what was freed.
//! That includes appends in the other log directories of the same file system.
//!
//! Kafka ignores the file.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io;
use std::marker::PhantomData;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::fs::disk::Disk;
use crate::sync::Mutex;

const FILE_NAME: &str = "weir-reserve";
const BLOCK_BYTES: u64 = 4096;
/// The fixed part of the disk space reserve, which is for the metadata log and the checkpoints.
const BASE_BYTES: u64 = 4 << 20;
/// The space that closing a log can need: a block for each index and one for the producer snapshot.
pub(crate) const CLOSE_BYTES: u64 = 3 * BLOCK_BYTES;
/// The reserve file takes at most the size of its file system divided by this number.
const FILE_SYSTEM_DIVISOR: u64 = 16;
/// The bytes released from the reserve file when a write first fails for lack of space. Each further release is twice as
/// large.
const FIRST_STEP_BYTES: u64 = 4 * BLOCK_BYTES;
/// How long a log directory counts as nearly full after a write lacked space. This covers several write retries of a
/// read-only log.
const FULL_AFTER_FAILURE: Duration = Duration::from_secs(5);

thread_local! {
    static CURRENT: RefCell<Option<(Arc<Reserve>, Need)>> = const { RefCell::new(None) };
}

/// How much of a log directory's reserved disk space a thread may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The thread may use all of the reserved disk space, for work that frees space or that a startup needs.
    Essential,
    /// The thread may use three quarters of the reserved disk space, for work that may not free the space it uses.
    Helpful,
}

/// A guard that lets its thread take space from the reserve file when the disk is full. See
/// [`LogDir::use_reserve`](crate::LogDir::use_reserve).
#[derive(Debug)]
#[must_use]
pub struct ReserveGuard {
    outer: Option<(Arc<Reserve>, Need)>,
    not_send: PhantomData<*const ()>,
}

impl ReserveGuard {
    fn enter(scope: Option<(Arc<Reserve>, Need)>) -> Self {
        Self { outer: CURRENT.replace(scope), not_send: PhantomData }
    }

    /// Prevents this thread from using reserved disk space while the returned guard lives.
    pub(crate) fn none() -> Self {
        Self::enter(None)
    }
}

impl Drop for ReserveGuard {
    fn drop(&mut self) {
        if let Some((reserve, _)) = CURRENT.take()
            && reserve.was_released.swap(false, Ordering::Relaxed)
        {
            reserve.refill(&mut reserve.state.lock());
        }
        CURRENT.set(self.outer.take());
    }
}

/// Whether this thread may use a log directory's reserved disk space.
pub(crate) fn is_in_use() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

/// Whether `error` says that the file system or a quota is full.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Runs `call`, and repeats it while it fails for lack of disk space and this thread can release space from a reserve file.
pub(super) fn with_space<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut step_bytes = FIRST_STEP_BYTES;
    loop {
        match call() {
            Err(error) if is_out_of_space(&error) && release(step_bytes) => {
                step_bytes = step_bytes.saturating_mul(2);
            }
            outcome => return outcome,
        }
    }
}

fn release(bytes: u64) -> bool {
    // Suspend this thread's access to the reserved disk space while some is released, so that operations on the reserve file
    // do not recurse.
    let Some((reserve, need)) = CURRENT.take() else { return false };
    let is_released = reserve.release(&mut reserve.state.lock(), bytes, need);
    CURRENT.set(Some((reserve, need)));
    is_released
}

/// The disk space that one log directory reserves in a file, for use when the disk is full.
#[derive(Debug)]
pub(crate) struct Reserve {
    disk: Disk,
    status: Arc<Status>,
    /// The reserved disk space of the broker's other log directories.
    others: OnceLock<Vec<Arc<Status>>>,
    state: Mutex<State>,
    is_maintained: AtomicBool,
    was_released: AtomicBool,
    is_nearly_full: AtomicBool,
    lacked_space_at: Mutex<Option<Instant>>,
}

/// The status of one log directory's reserved disk space, shared so that the other log directories can read it.
#[derive(Debug)]
struct Status {
    dir: PathBuf,
    /// The directory's `st_dev`, or 0 before [`Reserve::maintain`].
    device: AtomicU64,
    is_short: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    target_bytes: u64,
    /// The bytes of disk space that the reserve file must leave free, so that a child process can start.
    headroom_bytes: u64,
    /// Whether the reserve file is known to have its blocks allocated, so it is not sparse.
    is_checked: bool,
    is_reported: bool,
}

impl Reserve {
    /// Creates the disk reserve of a log directory. No file is created before [`Self::maintain`], but an existing one can be
    /// used.
    pub(crate) fn new(disk: &Disk, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            disk: disk.clone(),
            status: Arc::new(Status {
                dir: dir.to_path_buf(),
                device: AtomicU64::new(0),
                is_short: AtomicBool::new(false),
            }),
            others: OnceLock::new(),
            state: Mutex::default(),
            is_maintained: AtomicBool::new(false),
            was_released: AtomicBool::new(false),
            is_nearly_full: AtomicBool::new(false),
            lacked_space_at: Mutex::default(),
        })
    }

    pub(crate) fn enter(self: &Arc<Self>, need: Need) -> ReserveGuard {
        ReserveGuard::enter(Some((Arc::clone(self), need)))
    }

    /// Links this directory's disk space reserve to those of all log directories, which may share its file system. Only the
    /// first call has an effect.
    pub(crate) fn link<'a>(&self, all: impl Iterator<Item = &'a Self>) {
        let others = all.map(|it| &it.status).filter(|status| !Arc::ptr_eq(status, &self.status));
        self.others.get_or_init(|| others.cloned().collect());
    }

    /// Stops refusing writes for lack of reserved disk space, until the next [`Self::maintain`]. It is for an offline
    /// directory, whose reserve file is never refilled.
    pub(crate) fn abandon(&self) {
        self.status.is_short.store(false, Ordering::Relaxed);
    }

    /// Refuses a write while a reserve file on this file system is below its target size, unless this thread may use
    /// reserved disk space.
    pub(crate) fn admit(&self) -> io::Result<()> {
        let mut others = self.others.get().into_iter().flatten();
        let is_short = self.status.is_short.load(Ordering::Relaxed)
            || others
                .any(|other| other.is_short.load(Ordering::Relaxed) && self.status.shares_space_with(other));
        match is_short && !is_in_use() {
            true => Err(rustix::io::Errno::NOSPC.into()),
            false => Ok(()),
        }
    }

    /// Notes that a write lacked space. That is the only sign of a full quota, which `statvfs` may not show.
    pub(crate) fn note_lack_of_space(&self) {
        *self.lacked_space_at.lock() = Some(Instant::now());
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_nearly_full.load(Ordering::Relaxed)
            || self.status.is_short.load(Ordering::Relaxed)
            || self.lacked_space_at.lock().is_some_and(|at| at.elapsed() < FULL_AFTER_FAILURE)
    }

    /// The free bytes outside the reserve file, once [`Self::maintain`] has been called.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        if self.is_maintained.load(Ordering::Relaxed) {
            self.status.space().map(|(_, free)| free)
        } else {
            None
        }
    }

    /// The disk space that could be written now: the free space, plus the part of the reserved space that `need` allows.
    pub(crate) fn available_bytes(&self, need: Need) -> u64 {
        let floor_bytes = self.state.lock().floor_bytes(need);
        self.length()
            .saturating_sub(floor_bytes)
            .saturating_add(self.status.space().map_or(0, |(_, free)| free))
    }

    /// Sizes the reserve file for the given number of logs. With `has_child`, a part of the file is released as the disk
    /// fills, for a child process that writes in the directory and cannot ask for space.
    pub(crate) fn maintain(&self, logs: usize, has_child: bool) {
        if let Ok(metadata) = fs::metadata(&self.status.dir) {
            self.status.device.store(metadata.dev(), Ordering::Relaxed);
        }
        let Some((total_bytes, free_bytes)) = self.status.space() else {
            // Refill a reserve file that already existed in the directory, if some of its space was used.
            if self.status.is_short.load(Ordering::Relaxed) {
                self.refill(&mut self.state.lock());
            }
            return;
        };
        let mut state = self.state.lock();
        self.is_maintained.store(true, Ordering::Relaxed);
        let wanted_bytes = (BASE_BYTES + logs as u64 * CLOSE_BYTES / 3 * 4).next_multiple_of(1 << 20);
        state.target_bytes = whole_blocks(wanted_bytes.min(total_bytes / FILE_SYSTEM_DIVISOR));
        state.headroom_bytes = if has_child { state.target_bytes / 4 } else { 0 };
        if free_bytes < state.headroom_bytes {
            self.release(&mut state, 0, Need::Helpful);
        }
        self.refill(&mut state);
        self.is_nearly_full.store(free_bytes < state.target_bytes, Ordering::Relaxed);
        let (is_short, dir) = (self.status.is_short.load(Ordering::Relaxed), self.status.dir.display());
        match (std::mem::replace(&mut state.is_reported, is_short), is_short) {
            (false, true) => tracing::warn!(
                %dir,
                missing_bytes = state.target_bytes.saturating_sub(self.length()),
                "the disk is full, and {FILE_NAME} lacks space; appends are refused until retention or a deletion frees some"
            ),
            (true, false) => tracing::info!(%dir, "the disk has free space again"),
            _ => {}
        }
    }

    /// Makes space for the startup of a child process, if the disk is full.
    pub(crate) fn release_for_child(&self) {
        let bytes = self.length() / 2;
        if self.status.space().is_some_and(|(_, free_bytes)| free_bytes < bytes) {
            let mut state = self.state.lock();
            state.headroom_bytes = bytes;
            self.release(&mut state, 0, Need::Essential);
        }
    }

    /// Frees disk space by shortening the reserve file by `bytes`, or by more if that is needed to restore the required free
    /// space on the disk. Returns whether the file shrank.
    fn release(&self, state: &mut State, bytes: u64, need: Need) -> bool {
        let (path, length) = (self.path(), self.length());
        if state.target_bytes == 0 {
            state.target_bytes = length;
        }
        let lacking_bytes =
            state.headroom_bytes.saturating_sub(self.status.space().map_or(0, |(_, free)| free));
        let rest = whole_blocks(length.saturating_sub(bytes.max(lacking_bytes))).max(state.floor_bytes(need));
        if rest >= length {
            return false;
        }
        self.status.is_short.store(true, Ordering::Relaxed);
        self.was_released.store(true, Ordering::Relaxed);
        self.disk.open_write(&path).and_then(|file| self.disk.set_length(&file, &path, rest)).is_ok()
    }

    fn refill(&self, state: &mut State) {
        let outcome = self.resize(state);
        if let Err(error) = &outcome {
            tracing::debug!(path = %self.path().display(), %error, "cannot fill the reserve");
        }
        // A failed refill of the reserve blocks appends only if the disk is full. Appends detect any other disk failure
        // themselves.
        self.status.is_short.store(outcome.is_err_and(|error| is_out_of_space(&error)), Ordering::Relaxed);
    }

    /// Brings the reserve file to its target size, or as near as the free space allows.
    fn resize(&self, state: &mut State) -> io::Result<()> {
        let (path, target_bytes) = (self.path(), state.target_bytes);
        if state.is_checked && self.length() == target_bytes {
            return Ok(());
        }
        let file = self.disk.open_write(&path)?;
        let metadata = file.metadata()?;
        // Copying the log directory may have made the reserve file sparse.
        let is_sparse = !state.is_checked && metadata.blocks() * 512 < metadata.len();
        let mut length = if is_sparse { 0 } else { metadata.len().min(target_bytes) };
        if length < metadata.len() {
            self.disk.set_length(&file, &path, length)?;
        }
        state.is_checked = true;
        let free_bytes = self.status.space().map_or(0, |(_, free)| free).saturating_sub(state.headroom_bytes);
        // The first attempt to grow the reserve file may exceed the reported free space, because root can use more than
        // that.
        let mut step_bytes = if state.headroom_bytes > 0 { whole_blocks(free_bytes) } else { u64::MAX };
        let mut left_bytes = step_bytes;
        while length < target_bytes {
            step_bytes = step_bytes.min(target_bytes - length).min(left_bytes);
            if step_bytes == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            match self.extend(&file, &path, length, step_bytes) {
                Ok(()) => (length, left_bytes) = (length + step_bytes, left_bytes - step_bytes),
                Err(error) if is_out_of_space(&error) => {
                    step_bytes = whole_blocks(free_bytes.min(step_bytes / 2));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn extend(&self, file: &File, path: &Path, length: u64, bytes: u64) -> io::Result<()> {
        match self.disk.allocate(file, path, length, bytes) {
            Ok(()) => self.disk.set_length(file, path, length + bytes),
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => (length..length + bytes)
                .step_by(BLOCK_BYTES as usize)
                .try_for_each(|at| self.disk.write_all_at(file, path, &[0; BLOCK_BYTES as usize], at)),
            Err(error) => Err(error),
        }
    }

    fn path(&self) -> PathBuf {
        self.status.dir.join(FILE_NAME)
    }

    fn length(&self) -> u64 {
        fs::metadata(self.path()).map_or(0, |metadata| metadata.len())
    }
}

impl Status {
    /// The size of the file system and its free bytes. Some network and FUSE file systems report none.
    fn space(&self) -> Option<(u64, u64)> {
        let stat = rustix::fs::statvfs(&self.dir).ok().filter(|stat| stat.f_blocks > 0)?;
        Some((stat.f_blocks.saturating_mul(stat.f_frsize), stat.f_bavail.saturating_mul(stat.f_frsize)))
    }

    /// Whether writes in this directory can take space that `other` releases.
    fn shares_space_with(&self, other: &Self) -> bool {
        let device = self.device.load(Ordering::Relaxed);
        if device == 0 || device != other.device.load(Ordering::Relaxed) {
            return false;
        }
        // Project quotas divide a file system. One directory is then full while the other has free space.
        let is_other_full = other.space().is_some_and(|(_, free)| free < BASE_BYTES);
        !is_other_full || self.space().is_none_or(|(_, free)| free < 2 * BASE_BYTES)
    }
}

impl State {
    fn floor_bytes(&self, need: Need) -> u64 {
        match need {
            Need::Essential => 0,
            Need::Helpful => whole_blocks(self.target_bytes / 4),
        }
    }
}

fn whole_blocks(bytes: u64) -> u64 {
    bytes / BLOCK_BYTES * BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::disk::Op;
    use crate::fs::faults::{EROFS, Faults};

    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        // procfs stands in for a file system that reports no size. The fault hook prevents the creation of a reserve file
        // there.
        let faults = Faults::new();
        faults.fail(&[Op::OpenWrite], "", EROFS, 0);
        let reserve = Reserve::new(&Disk::with_hook(Arc::new(faults)), Path::new("/proc"));
        assert_eq!(reserve.status.space(), None);
        reserve.status.is_short.store(true, Ordering::Relaxed);
        reserve.maintain(1, true);
        assert!(reserve.admit().is_ok() && !reserve.is_nearly_full());
    }
}
