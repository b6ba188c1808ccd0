//! The marker of a clean shutdown, which lets the next startup skip log recovery.

use std::sync::atomic::Ordering;

use super::{LogDir, SMALL_FILE_LIMIT_BYTES};
use crate::error::{IoContext, StorageError};

/// The marker file that a clean shutdown writes last. Startup removes it before its first write.
pub const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";

/// Returns the broker epoch in a clean-shutdown marker file. Returns `None` if the file is empty, as old releases wrote it,
/// or is not readable as JSON. Input is untrusted.
pub fn parse_clean_shutdown(bytes: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let after = text.split_once("\"brokerEpoch\"")?.1.trim_start().strip_prefix(':')?.trim_start();
    let end = after.find(|c: char| !c.is_ascii_digit() && c != '-').unwrap_or(after.len());
    after.get(..end)?.parse().ok()
}

impl LogDir {
    /// Whether the previous shutdown was clean, so that no log needs recovery.
    pub fn had_clean_shutdown(&self) -> bool {
        self.had_clean_shutdown
    }

    /// The broker epoch recorded by the last clean shutdown. The broker sends it when it registers with the controller.
    pub fn previous_broker_epoch(&self) -> Option<i64> {
        self.previous_broker_epoch
    }

    pub(super) fn read_clean_shutdown_marker(&mut self) -> Result<(), StorageError> {
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        let Some(bytes) = self.disk.read_small(&path, SMALL_FILE_LIMIT_BYTES).context("read", &path)? else {
            return Ok(());
        };
        self.had_clean_shutdown = true;
        *self.has_marker.get_mut() = true;
        self.previous_broker_epoch = parse_clean_shutdown(&bytes);
        Ok(())
    }

    /// Removes the clean-shutdown marker. Call it before a log is modified, so that a later crash is detected. Do not call it
    /// earlier: a refused startup must leave the marker in place.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn take_clean_shutdown_marker(&self) -> Result<(), StorageError> {
        if self.has_marker.load(Ordering::Acquire) {
            let path = self.path.join(CLEAN_SHUTDOWN_FILE);
            self.disk.remove_file(&path).context("remove", &path)?;
            // Not simulated: the metadata log is written before the checkpoints of the startup sync this directory.
            self.disk.sync_dir(&self.path).context("sync", &self.path)?;
            self.has_marker.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Writes the clean-shutdown marker. This is the last write of a shutdown, so everything else must already be durable.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub(crate) fn write_clean_shutdown_marker(&self, broker_epoch: i64) -> Result<(), StorageError> {
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        let json = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
        self.disk.replace(&path, json.as_bytes(), true).context("write", &path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::disk::Disk;

    #[test]
    fn the_marker_of_a_clean_stop_stays_until_it_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let first = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(!first.had_clean_shutdown());
        first.write_clean_shutdown_marker(42).unwrap();
        drop(first);
        let second = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(second.had_clean_shutdown());
        assert_eq!(second.previous_broker_epoch(), Some(42));
        drop(second);
        // A startup that only locks the directory leaves the clean shutdown marker in place.
        let third = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(third.had_clean_shutdown());
        third.take_clean_shutdown_marker().unwrap();
        third.take_clean_shutdown_marker().unwrap();
        drop(third);
        assert!(!LogDir::lock(&Disk::new(), dir.path()).unwrap().had_clean_shutdown());
        std::fs::write(dir.path().join(CLEAN_SHUTDOWN_FILE), b"").unwrap();
        let old_release = LogDir::lock(&Disk::new(), dir.path()).unwrap();
        assert!(old_release.had_clean_shutdown() && old_release.previous_broker_epoch().is_none());
    }

    #[test]
    fn garbled_markers_are_read_without_an_epoch() {
        for bytes in [&b"{"[..], b"{\"brokerEpoch\":}", b"{\"brokerEpoch\":9999999999999999999999}", b"\xff"]
        {
            assert_eq!(parse_clean_shutdown(bytes), None);
        }
        assert_eq!(parse_clean_shutdown(b"{\"version\":0,\"brokerEpoch\": -1}"), Some(-1));
    }
}
