//! The clean shutdown of all logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::summary::write_summary;
use super::threads::on_threads;
use super::{LastCheckpoints, LogManager};
use crate::dir::log_dir::LogDir;
use crate::error::{IoContext, StorageError};
use crate::fs::reserve::{CLOSE_BYTES, Need};
use crate::log::Log;

/// With more logs to sync than this, a clean shutdown syncs the file system as a whole, where that is reliable.
const SYNC_ONE_BY_ONE: usize = 16;

impl LogManager {
    /// Shuts down cleanly: seals and syncs every log, writes the checkpoints, and releases the locks. Each directory
    /// without a failure gets the clean-shutdown marker, so that the next startup skips recovery. Summaries are written after
    /// all markers, because a process that is killed before it has written them loses nothing.
    ///
    /// # Errors
    /// The first failure. That directory gets no marker, so the next startup recovers its logs.
    pub fn close(&self, broker_epoch: i64, now_ms: i64) -> Result<(), StorageError> {
        let (first_error, clean) = (Mutex::new(None), Mutex::new(Vec::new()));
        let total = self.load_threads.1.max(self.recovery_threads);
        // Full directories may be on one file system, where each would count on the same reserved space.
        let is_full = self.dirs.iter().any(|dir| dir.is_online() && dir.is_nearly_full());
        let at_once = if is_full { 1 } else { self.partition_dirs().count().clamp(1, total) };
        let threads = (total / at_once).min(self.recovery_threads);
        let dirs: Vec<_> = self.dirs.iter().zip(&self.last_checkpoints).collect();
        on_threads(&dirs, at_once, |&(dir, last)| {
            let logs: Vec<Arc<Log>> = {
                let logs = self.logs.read();
                logs.values().filter(|log| Arc::ptr_eq(log.log_dir(), dir)).cloned().collect()
            };
            match self.close_dir(dir, &logs, &mut last.lock(), threads, broker_epoch, now_ms) {
                Ok(true) => clean.lock().push((dir, logs)),
                Ok(false) => dir.unlock(),
                Err(error) => {
                    tracing::error!(
                        dir = %dir.path().display(),
                        %error,
                        "unclean shutdown: the next startup will recover this directory"
                    );
                    first_error.lock().get_or_insert(error);
                    dir.unlock();
                }
            }
        });
        on_threads(&clean.into_inner(), at_once, |(dir, logs)| {
            write_summary(dir, logs, threads);
            dir.unlock();
        });
        first_error.into_inner().map_or(Ok(()), Err)
    }

    /// Closes the logs of one directory, and returns whether it got the clean-shutdown marker.
    fn close_dir(
        &self,
        dir: &Arc<LogDir>,
        logs: &[Arc<Log>],
        last: &mut LastCheckpoints,
        threads: usize,
        broker_epoch: i64,
        now_ms: i64,
    ) -> Result<bool, StorageError> {
        let to_sync = logs.iter().filter(|log| log.must_sync_to_close()).count();
        let one_by_one = to_sync <= SYNC_ONE_BY_ONE || !dir.disk().can_sync_file_system(dir.path());
        let failure = Mutex::new(None);
        // Use the reserved disk space for closing logs only if it is enough for all of them. Otherwise leave it to the next
        // startup.
        let has_space =
            dir.is_online() && dir.reserve.available_bytes(Need::Helpful) >= to_sync as u64 * CLOSE_BYTES;
        let lacks_space = AtomicBool::new(false);
        on_threads(logs, threads, |log| {
            let _reserve = has_space.then(|| dir.reserve.enter(Need::Helpful));
            match log.close(now_ms, one_by_one) {
                Ok(()) => {}
                Err(error) if error.is_out_of_space() && dir.is_nearly_full() && !log.needs_repair() => {
                    lacks_space.store(true, Ordering::Relaxed);
                }
                Err(error) => {
                    tracing::warn!(partition = %log.topic_partition(), %error, "cannot close the log");
                    failure.lock().get_or_insert(error);
                }
            }
        });
        if !dir.is_online() {
            return Ok(false);
        }
        // Sync the file system even if the logs were synced one by one, because producer snapshots and leader epochs were
        // written without a sync.
        dir.disk().sync_file_system(dir.path()).context("sync", dir.path())?;
        let _reserve = dir.use_reserve();
        self.checkpoint_dir(dir, last)?;
        let unopened = self.unopened.lock();
        let here = || unopened.iter().filter(|(_, it)| Arc::ptr_eq(&it.dir, dir));
        if let Some((name, _)) = here().find(|(_, it)| !it.is_deferred) {
            return Err(StorageError::UnknownLog {
                topic_partition: name.clone(),
                reason: "it was never opened, so it may need recovery",
            });
        }
        let needs_recovery = here().any(|(_, it)| !it.options.clean);
        drop(unopened);
        match failure.into_inner() {
            Some(error) => Err(error),
            None if lacks_space.into_inner() => {
                tracing::warn!(dir = %dir.path().display(), "the disk is too full for the indexes and snapshots; the records are synced, and the next startup will recover the logs");
                Ok(false)
            }
            None if needs_recovery => {
                tracing::warn!(dir = %dir.path().display(), "logs were not opened since a crash; the next startup will recover them");
                Ok(false)
            }
            None => dir.write_clean_shutdown_marker(broker_epoch).map(|()| true),
        }
    }
}
