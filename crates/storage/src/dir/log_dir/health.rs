//! Whether a log directory is usable: it can be offline, have vanished, or be on a disk that hangs.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;

use super::LogDir;
use super::lock::{LOCK_FILE, identity};
use super::meta_properties::META_PROPERTIES;
use crate::error::{IoContext, StorageError};

impl LogDir {
    /// Whether the directory is usable. False after [`Self::mark_offline`].
    pub fn is_online(&self) -> bool {
        !self.offline.load(Ordering::Acquire)
    }

    /// Whether the directory's disk has stopped responding. Periodic work on all logs skips a hung directory.
    pub fn is_hung(&self) -> bool {
        self.hung.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_hung`], by the result of [`probe_device`](crate::probe_device).
    pub fn set_hung(&self, is_hung: bool) {
        self.hung.store(is_hung, Ordering::Relaxed);
    }

    /// Whether requests no longer wait for this hung directory.
    pub fn is_timed_out(&self) -> bool {
        self.timed_out.load(Ordering::Relaxed)
    }

    /// Sets [`Self::is_timed_out`].
    pub fn set_timed_out(&self, is_timed_out: bool) {
        self.timed_out.store(is_timed_out, Ordering::Relaxed);
    }

    /// Like [`Self::check_responsive`], for work that a client has requested and that therefore outlasts a pause of the disk.
    ///
    /// # Errors
    /// [`StorageError::Io`] while the directory is hung and has timed out.
    pub fn check_not_timed_out(&self) -> Result<(), StorageError> {
        if self.is_timed_out() { self.check_responsive() } else { Ok(()) }
    }

    /// Fails if the directory is hung. Call it before work that would wait for the disk.
    ///
    /// # Errors
    /// [`StorageError::Io`] while the directory is hung.
    pub fn check_responsive(&self) -> Result<(), StorageError> {
        if self.is_hung() {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the disk does not respond"))
                .context("access", &self.path);
        }
        Ok(())
    }

    /// Why the directory is offline.
    pub fn offline_reason(&self) -> Option<String> {
        (!self.is_online()).then(|| self.offline_reason.read().clone())
    }

    /// Marks the directory as unusable. No clean-shutdown marker will be written to it.
    pub fn mark_offline(&self, reason: impl Into<String>) {
        let reason = reason.into();
        tracing::error!(dir = %self.path.display(), reason, "log directory is offline");
        self.set_offline(reason);
    }

    pub(super) fn set_offline(&self, reason: String) {
        *self.offline_reason.write() = reason;
        self.offline.store(true, Ordering::Release);
    }

    /// Marks the directory offline if it has vanished (unmounted, removed, replaced), because writes to its open files would
    /// be lost. Brings it back online if the same directory reappears, unless `stays_offline` is set.
    pub(crate) fn check_presence(&self) {
        if self.is_hung() {
            return;
        }
        let locked =
            self.lock.lock().as_ref().and_then(|lock| Some((lock.file.metadata().ok()?, lock.identity)));
        let Some((file, dir)) = locked else { return };
        let there = match self.is_lock_lent.load(Ordering::Relaxed) {
            // Kafka deletes the lock file when it shuts down.
            true => identity(&self.path).ok() == Some(dir) && self.path.join(META_PROPERTIES).exists(),
            false => identity(&self.path.join(LOCK_FILE)).ok() == Some((file.dev(), file.ino())),
        };
        if !there && self.is_online() {
            self.vanished.store(!self.stays_offline.load(Ordering::Relaxed), Ordering::Release);
            self.mark_offline("the directory no longer exists");
        } else if there && self.vanished.swap(false, Ordering::AcqRel) {
            tracing::info!(dir = %self.path.display(), "log directory is back online");
            self.offline.store(false, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::disk::Disk;

    #[test]
    fn the_borrower_of_the_lock_may_delete_its_file() {
        let root = tempfile::tempdir().unwrap();
        let dir = LogDir::lock(&Disk::new(), root.path()).unwrap();
        std::fs::write(root.path().join(META_PROPERTIES), "").unwrap();
        dir.lend_lock().unwrap();
        for (name, stays_online) in [(LOCK_FILE, true), (META_PROPERTIES, false)] {
            std::fs::remove_file(root.path().join(name)).unwrap();
            dir.check_presence();
            assert_eq!(dir.is_online(), stays_online, "{name}");
        }
    }
}
