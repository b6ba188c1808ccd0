//! Appends of spooled batches, and how they share the writer lock with ordinary appends.
//!
//! The lock is held only for the copy, never while the batch is received. Readers do not wait for it: the segment's
//! size moves after the copy.

use weir_protocol::records::BatchHeader;

use crate::error::{IoContext, StorageError};
use crate::fs::spool::Spool;
use crate::log::Log;
use crate::log::append::{AppendInfo, AppendOptions};
use crate::log::body::Body;
use crate::sync::MutexGuard;
use crate::sync::rank::SPOOL_COPY;

impl Log {
    /// Creates an empty spool in this log's directory.
    ///
    /// # Errors
    /// [`StorageError::Io`], which leaves the log writable; [`StorageError::Closed`].
    pub fn spool(&self) -> Result<Spool, StorageError> {
        if self.is_out_of_service() {
            return Err(StorageError::Closed { topic_partition: self.topic_partition.clone() });
        }
        self.log_dir.reserve.admit().context("create a spool in", &self.dir)?;
        Spool::create(self.shared.handles.disk(), &self.dir)
    }

    /// [`Self::append_as_leader`] with the body in a spool. Blocks for the whole copy.
    ///
    /// # Errors
    /// As [`Self::append_as_leader`].
    pub fn append_spooled_as_leader(
        &self,
        header: &BatchHeader,
        body: &Spool,
        options: &AppendOptions,
    ) -> Result<AppendInfo, StorageError> {
        let _turn = self.spool_turn();
        self.append_body_as_leader(header, Body::Spooled(body), options)
    }

    /// [`Self::append_as_is`] with the body in a spool. Blocks for the whole copy.
    ///
    /// # Errors
    /// As [`Self::append_as_is`].
    pub fn append_spooled_as_is(
        &self,
        header: &BatchHeader,
        body: &Spool,
        now_ms: i64,
    ) -> Result<AppendInfo, StorageError> {
        let _turn = self.spool_turn();
        self.append_body_as_is(header, Body::Spooled(body), now_ms)
    }

    /// Whether an append would now have to wait for the copy of a spooled batch.
    pub fn is_copying_spool(&self) -> bool {
        self.spool_copy.is_locked()
    }

    /// Takes the lock for appending a batch from a spool file. Such appends queue on this lock, and let appends that already
    /// wait for the writer lock go first.
    pub(super) fn spool_turn(&self) -> MutexGuard<'_, (), SPOOL_COPY> {
        let turn = self.spool_copy.lock();
        self.writer.yield_to_waiter();
        turn
    }
}
