//! One log directory: its state, and how it is opened at startup.
//!
//! Invariant: [`LogDir::lock`] takes the lock before any other byte in the directory is read or written.

mod checkpoints;
mod clean_shutdown;
mod health;
mod lock;
mod meta_properties;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use weir_protocol::wire::Uuid;

use self::checkpoints::LogStarts;
pub use self::clean_shutdown::{CLEAN_SHUTDOWN_FILE, parse_clean_shutdown};
pub use self::lock::LOCK_FILE;
use self::lock::{Lock, acquire, identity};
pub use self::meta_properties::{META_PROPERTIES, MetaProperties};
use crate::dir::backlog::RecoveryBacklog;
use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::fs::reserve::{Need, Reserve, ReserveGuard};
use crate::sync::rank::{CHECKPOINTING, DIR_LOCK, LOG_STARTS_FILE};
use crate::sync::{Mutex, RwLock};

const SMALL_FILE_LIMIT_BYTES: u64 = 1 << 20;

/// A log directory whose lock is held, or one that is offline.
#[derive(Debug)]
pub struct LogDir {
    path: PathBuf,
    disk: Disk,
    lock: Mutex<Option<Lock>, DIR_LOCK>,
    had_clean_shutdown: bool,
    /// Whether the marker file of the last clean shutdown is still in the directory.
    has_marker: AtomicBool,
    previous_broker_epoch: Option<i64>,
    offline: AtomicBool,
    vanished: AtomicBool,
    is_lock_lent: AtomicBool,
    hung: AtomicBool,
    timed_out: AtomicBool,
    cordoned: AtomicBool,
    /// If set, an offline directory never comes back online, because the controller has moved its partitions' leadership.
    pub(crate) stays_offline: AtomicBool,
    pub(crate) failed_opens: AtomicU64,
    pub(crate) flushes: AtomicU64,
    /// How many partition directories were marked as unsynced, and how many of those a sync has covered.
    entries_marked: AtomicU64,
    entries_synced: AtomicU64,
    offline_reason: RwLock<String>,
    id: OnceLock<Uuid>,
    starts: Mutex<LogStarts>,
    starts_file: Mutex<u64, LOG_STARTS_FILE>,
    /// A lock that is held from collecting the offsets for a checkpoint file until that file is written.
    pub(crate) checkpointing: Mutex<(), CHECKPOINTING>,
    pub(crate) reserve: Arc<Reserve>,
    backlog: Arc<RecoveryBacklog>,
}

impl LogDir {
    /// Creates the directory if needed and takes its lock, before anything else in it is touched.
    ///
    /// # Errors
    /// [`StorageError::DirLocked`] when another server holds it, [`StorageError::Io`].
    pub fn lock(disk: &Disk, path: &Path) -> Result<Self, StorageError> {
        let mut dir = Self::take_lock(disk, path, true)?;
        dir.begin()?;
        Ok(dir)
    }

    /// Locks several directories; nothing in any of them is touched before all locks are held.
    ///
    /// If none of them is formatted, this is the first startup: all are created, and all must be usable. Otherwise a missing
    /// or unusable directory may be an unmounted disk, so it is marked offline and nothing is created in its place. See
    /// [`Self::bring_in`].
    ///
    /// # Errors
    /// As [`Self::lock`]; [`StorageError::Io`] only at the first startup, or if every directory fails;
    /// [`StorageError::DirNamedTwice`].
    pub(crate) fn lock_all(disk: &Disk, paths: &[PathBuf]) -> Result<Vec<Self>, StorageError> {
        let is_first = !paths.iter().any(|path| path.join(META_PROPERTIES).exists());
        let mut failure = None;
        let mut dirs = Vec::with_capacity(paths.len());
        for path in paths {
            let is_missing =
                std::fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            dirs.push(match Self::take_lock(disk, path, is_first || !is_missing) {
                Ok(dir) => dir,
                Err(error @ StorageError::DirLocked { .. }) => {
                    let same = identity(path).ok().and_then(|own| {
                        dirs.iter().find(|dir: &&Self| {
                            dir.lock.lock().as_ref().is_some_and(|lock| lock.identity == own)
                        })
                    });
                    return Err(match same {
                        None => error,
                        Some(dir) => {
                            StorageError::DirNamedTwice { path: path.clone(), other: dir.path.clone() }
                        }
                    });
                }
                Err(error @ StorageError::Io { .. }) if !is_first => {
                    let dir = Self::without_lock(disk, path);
                    dir.mark_offline(error.to_string());
                    failure.get_or_insert(error);
                    dir
                }
                Err(error) => return Err(error),
            });
        }
        for dir in &mut dirs {
            if dir.is_online()
                && let Err(error) = dir.begin()
            {
                if is_first {
                    return Err(error);
                }
                dir.mark_offline(error.to_string());
                failure.get_or_insert(error);
            }
        }
        match failure {
            Some(error) if !dirs.iter().any(Self::is_online) => Err(error),
            _ => Ok(dirs),
        }
    }

    /// Creates and locks a directory that was missing at startup, once it is known to be new.
    ///
    /// # Errors
    /// As [`Self::lock`].
    pub fn bring_in(&self) -> Result<(), StorageError> {
        let mut lock = self.lock.lock();
        if lock.is_none() {
            *lock = Some(acquire(&self.disk, &self.path)?);
        }
        self.offline.store(false, Ordering::Release);
        Ok(())
    }

    /// Reads the clean-shutdown marker and the log start checkpoint, once the lock is held.
    fn begin(&mut self) -> Result<(), StorageError> {
        self.read_clean_shutdown_marker()?;
        self.read_log_starts();
        Ok(())
    }

    /// Opens a log directory. With `make`, creates it if it is missing and locks it. Without `make`, marks it offline.
    fn take_lock(disk: &Disk, path: &Path, make: bool) -> Result<Self, StorageError> {
        let dir = Self::without_lock(disk, path);
        match make {
            true => *dir.lock.lock() = Some(acquire(disk, path)?),
            // A missing log directory stays offline until it is known whether its disk has failed or it is new.
            false => dir.set_offline("the directory does not exist".to_owned()),
        }
        Ok(dir)
    }

    fn without_lock(disk: &Disk, path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            disk: disk.clone(),
            lock: Mutex::new(None),
            had_clean_shutdown: false,
            has_marker: AtomicBool::new(false),
            previous_broker_epoch: None,
            offline: AtomicBool::new(false),
            vanished: AtomicBool::new(false),
            is_lock_lent: AtomicBool::new(false),
            hung: AtomicBool::new(false),
            timed_out: AtomicBool::new(false),
            cordoned: AtomicBool::new(false),
            stays_offline: AtomicBool::new(false),
            failed_opens: AtomicU64::new(0),
            flushes: AtomicU64::new(0),
            entries_marked: AtomicU64::new(0),
            entries_synced: AtomicU64::new(0),
            offline_reason: RwLock::default(),
            id: OnceLock::new(),
            starts: Mutex::default(),
            starts_file: Mutex::new(0),
            checkpointing: Mutex::default(),
            reserve: Reserve::new(disk, path),
            backlog: Arc::default(),
        }
    }

    /// What startup has yet to recover in this directory. Keeping the result does not keep the directory locked.
    pub fn recovery_backlog(&self) -> &Arc<RecoveryBacklog> {
        &self.backlog
    }

    /// The size of the directory's file system and the space available to this process, in bytes.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn space_bytes(&self) -> Result<(u64, u64), StorageError> {
        self.check_responsive()?;
        let stat = rustix::fs::statvfs(&self.path).map_err(io::Error::from).context("stat", &self.path)?;
        Ok((stat.f_blocks.saturating_mul(stat.f_frsize), stat.f_bavail.saturating_mul(stat.f_frsize)))
    }

    /// While the returned guard lives, this thread's writes may use the directory's reserved disk space if the disk is full.
    /// Use it for work that frees space, or that a startup needs.
    pub fn use_reserve(&self) -> ReserveGuard {
        self.reserve.enter(Need::Essential)
    }

    /// Whether the directory's disk is nearly full: its free space was smaller than its reserved disk space at the last
    /// [`LogManager::maintain_reserves`](crate::LogManager::maintain_reserves), or a log's write lacked space in the last
    /// few seconds.
    pub fn is_nearly_full(&self) -> bool {
        self.reserve.is_nearly_full()
    }

    pub(crate) fn maintain_reserve(&self, logs: usize) {
        self.reserve.maintain(logs, self.is_lock_lent.load(Ordering::Relaxed));
    }

    /// Notes that the name of a partition's directory, which already exists, may not be durable.
    pub(crate) fn mark_entry_unsynced(&self) {
        self.entries_marked.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes the names of all marked partition directories durable, unless an earlier call has done so.
    pub(crate) fn sync_entries(&self) -> Result<(), StorageError> {
        let marked = self.entries_marked.load(Ordering::Acquire);
        if self.entries_synced.load(Ordering::Acquire) < marked {
            // Not simulated: a log that is created at run time can be flushed before the next checkpoint.
            self.disk.sync_dir(&self.path).context("sync", &self.path)?;
            self.entries_synced.fetch_max(marked, Ordering::AcqRel);
        }
        Ok(())
    }

    /// The path of the log directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The file system interface used for this directory.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Whether this directory is cordoned: it gets new logs only if no other directory can take them (KIP-1066).
    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Relaxed)
    }

    /// Cordons or uncordons this log directory; see [`Self::is_cordoned`].
    pub fn set_cordoned(&self, is_cordoned: bool) {
        self.cordoned.store(is_cordoned, Ordering::Relaxed);
    }

    /// How often an I/O error has prevented opening or creating a log in this directory.
    pub fn failed_opens(&self) -> u64 {
        self.failed_opens.load(Ordering::Relaxed)
    }

    /// How often a log in this directory was flushed.
    pub fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_named_twice_is_not_said_to_be_in_use_by_others() {
        let root = tempfile::tempdir().unwrap();
        let (plain, link) = (root.path().join("a"), root.path().join("link"));
        std::os::unix::fs::symlink(&plain, &link).unwrap();
        for other in [root.path().join("../").join(root.path().file_name().unwrap()).join("a"), link] {
            let error = LogDir::lock_all(&Disk::new(), &[plain.clone(), other.clone()]).unwrap_err();
            let wanted = format!("{} and {} are the same directory", other.display(), plain.display());
            assert!(error.to_string().starts_with(&wanted), "{error}");
        }
        LogDir::lock(&Disk::new(), &plain).unwrap();
    }
}
