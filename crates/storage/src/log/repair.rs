//! Repairs a log after a failed sync.
//!
//! After a failed sync the kernel may mark pages clean although they are not on the disk, so a second sync
//! would succeed without storing them. A failure is therefore counted in the log's `Unsynced` state, and no
//! flush moves the recovery point until [`Log::repair`] has rewritten and synced all unflushed files.
//!
//! The next flush or the shutdown runs that repair. If the failure may have affected records, the log is also
//! read-only, and its next attempt to write runs the repair too.

use std::io;
use std::sync::Arc;

use crate::counters::count;
use crate::error::{IoContext, StorageError};
use crate::log::log_file::LogFile;
use crate::log::{Log, Writer};
use crate::segment::Segment;
use crate::segment::scan::{LOOKUP_WINDOW_BYTES, SCAN_WINDOW_BYTES};

impl Log {
    /// Whether a sync of this log has failed, and the log has not been repaired since.
    pub(crate) fn needs_repair(&self) -> bool {
        self.unsynced.failed_syncs() > 0
    }

    /// Syncs all unflushed files. `rewritten` is the number of failed syncs after which the caller has
    /// rewritten them.
    pub(super) fn sync_files(&self, segments: &[Arc<Segment>], rewritten: u64) -> Result<(), StorageError> {
        for file in self.unflushed_files(segments) {
            self.ensure_no_other_failed_sync(rewritten)?;
            self.sync_file(file).inspect_err(|_| self.unsynced.count_failed_sync())?;
        }
        count(&self.log_dir.flushes, 1);
        Ok(())
    }

    /// Fails if more than `known` syncs have failed. The kernel may report an error to only one of the threads
    /// that sync a file, so the success of the others proves nothing.
    pub(super) fn ensure_no_other_failed_sync(&self, known: u64) -> Result<(), StorageError> {
        if self.unsynced.failed_syncs() > known {
            return Err(io::Error::other("a concurrent sync of the log has failed"))
                .context("sync", &self.dir);
        }
        Ok(())
    }

    /// Calls `sync` for one file that cannot wait for the next flush or repair. The file must be one that is
    /// never modified, because it may be rewritten without the writer's lock.
    ///
    /// After a failure the file is rewritten at once, while its pages are still cached. The rest of the log needs
    /// a repair only if that fails too.
    pub(super) fn sync_before_flush<T>(
        &self,
        file: LogFile<'_>,
        sync: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let rewrite = || self.rewrite_file(file, &mut vec![0; LOOKUP_WINDOW_BYTES]);
        if self.needs_repair() {
            rewrite()?;
        }
        sync().inspect_err(|_| {
            if rewrite().is_err() {
                self.unsynced.count_failed_sync();
            }
        })
    }

    /// Makes the log read-only until its unflushed records are written again.
    pub(super) fn note_failed_sync(
        &self,
        writer: &mut Writer,
        error: StorageError,
        now_ms: i64,
    ) -> StorageError {
        // A failed sync may have lost the parts of a batch, which are not written again with the rest.
        self.discard_partial(writer);
        self.unsynced.count_failed_sync();
        self.note_failure(writer, "flush", error, now_ms)
    }

    /// Rewrites and syncs all unflushed files, and moves the recovery point to the log end. Does nothing
    /// unless a sync has failed.
    pub(super) fn repair(&self, writer: &mut Writer) -> Result<(), StorageError> {
        let failed_syncs = self.unsynced.failed_syncs();
        if failed_syncs == 0 {
            return Ok(());
        }
        // Only whole batches are verified and rewritten.
        self.discard_partial(writer);
        let segments = &self.unflushed_segments();
        let mut window = vec![0; SCAN_WINDOW_BYTES];
        for file in self.unflushed_files(segments) {
            self.rewrite_file(file, &mut window)?;
        }
        // Write the leader epoch checkpoint before the recovery point moves past batches whose epoch that file lacks.
        self.checkpoint_epochs(writer, self.log_end_offset().get())?;
        self.sync_files(segments, failed_syncs)?;
        self.publish_flush(writer, self.offsets.log_end(), self.unsynced.last_flush_ms());
        self.unsynced.mark_repaired(failed_syncs);
        Ok(())
    }

    /// Runs the repair that a flush needs first. The log is writable if that succeeds, and read-only if not.
    pub(super) fn repair_for_flush(&self, writer: &mut Writer, now_ms: i64) -> Result<(), StorageError> {
        if writer.read_only.is_none() {
            return self.repair(writer).map_err(|error| {
                // Only a disk failure makes a log read-only, but the repair can also find a corrupt batch.
                let error =
                    if error.is_disk_failure() { error } else { self.read_only_error(error.to_string()) };
                self.note_failure(writer, "flush", error, now_ms)
            });
        }
        // Retry no more often than an append does, because after a failed sync every waiting flush gets here.
        self.ensure_writable(writer, now_ms)?;
        self.resume_writes(writer);
        Ok(())
    }
}
