//! The lock that keeps other servers out of a log directory.
//!
//! It is the lock that a JVM broker takes (a POSIX record lock on `.lock`), so the two exclude each other.
//! Such locks belong to a process, so a table prevents this process from locking a directory twice.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::Ordering;

use rustix::fs::{FlockOperation, fcntl_lock};

use super::LogDir;
use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::sync::rank::DIR_LOCK;
use crate::sync::{Mutex, MutexGuard};

/// The file whose lock shows that a directory is in use.
pub const LOCK_FILE: &str = ".lock";

/// Directories locked by this process: (device, inode).
static LOCKED: LazyLock<Mutex<HashSet<(u64, u64)>>> = LazyLock::new(Mutex::default);

/// The lock file of a directory that is in use, and the directory's identity.
#[derive(Debug)]
pub(super) struct Lock {
    pub(super) file: File,
    pub(super) identity: (u64, u64),
}

/// Identifies a directory, whatever its path.
pub(super) fn identity(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Creates the directory if it is missing, and locks it.
pub(super) fn acquire(disk: &Disk, path: &Path) -> Result<Lock, StorageError> {
    let made = disk.create_dir_all(path).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            io::Error::new(io::ErrorKind::NotADirectory, "it exists but is not a directory")
        }
        _ => error,
    });
    made.context("create", path)?;
    let lock_path = path.join(LOCK_FILE);
    let identity = identity(path).context("stat", path)?;
    // Check this process's own list of locked directories first, because opening and closing the lock file would release a
    // POSIX lock that this process already holds on it.
    if !LOCKED.lock().insert(identity) {
        return Err(StorageError::DirLocked { path: path.to_path_buf() });
    }
    let locked = disk.open_write(&lock_path).context("open", &lock_path).and_then(|file| {
        match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => {
                Err(StorageError::DirLocked { path: path.to_path_buf() })
            }
            Err(errno) => Err(io::Error::from(errno)).context("lock", &lock_path),
        }
    });
    match locked {
        Ok(file) => Ok(Lock { file, identity }),
        Err(error) => {
            LOCKED.lock().remove(&identity);
            Err(error)
        }
    }
}

impl LogDir {
    /// Prevents the log directory from being unlocked during a write, because an unlocked directory may belong to another
    /// server.
    pub(super) fn hold_lock(
        &self,
        path: &Path,
    ) -> Result<MutexGuard<'_, Option<Lock>, DIR_LOCK>, StorageError> {
        let lock = self.lock.lock();
        match lock.is_some() {
            true => Ok(lock),
            false => {
                let given_back =
                    io::Error::new(io::ErrorKind::NotConnected, "the directory lock was released");
                Err(given_back).context("write", path)
            }
        }
    }

    /// Releases the log directory's file lock so that a child process can take it. This process goes on using the directory.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn lend_lock(&self) -> Result<(), StorageError> {
        let Some(Lock { file, .. }) = &*self.lock.lock() else { return Ok(()) };
        self.is_lock_lent.store(true, Ordering::Relaxed);
        self.reserve.release_for_child();
        fcntl_lock(file, FlockOperation::Unlock).map_err(io::Error::from).context("unlock", &self.path)
    }

    /// Releases the lock on the log directory. Dropping the `LogDir` does the same.
    pub fn unlock(&self) {
        if let Some(Lock { file, identity }) = self.lock.lock().take() {
            // Close the lock file first, which releases its lock. Only then may another part of this process lock the
            // directory.
            drop(file);
            LOCKED.lock().remove(&identity);
        }
    }
}

impl Drop for LogDir {
    fn drop(&mut self) {
        self.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_user_of_a_directory_is_refused_and_the_first_keeps_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        let first = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        for _ in 0..2 {
            let error = LogDir::lock(&Disk::new(), dir.path()).unwrap_err();
            assert!(matches!(error, StorageError::DirLocked { .. }), "{error}");
        }
        drop(first);
        LogDir::lock(&Disk::new(), dir.path()).unwrap();
    }
}
