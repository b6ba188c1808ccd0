//! Moves one partition's batches from a Fetch response into its log. Input is untrusted.
//!
//! | batches | path |
//! |---|---|
//! | already in the connection's read window | appended in place |
//! | up to about 1 MiB each | read into a window, and appended as many at a time as it holds |
//! | larger, or no window is available | written in parts after the log's last batch |
//!
//! Invariant: nobody waits for memory here, and a window is held only while one partition's records arrive.

use std::sync::Arc;

use weir_budget::{Budget, Chunk, ChunkPool, Holder, Lease, Pool};
use weir_net::{Frame, FrameError, SMALL_BYTES};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES};
use weir_rpc::fetch::Watchdog;
use weir_storage::{Log, PartialBatch, Replicated, StorageError, batch_size_bytes};

use super::Assignment;
use crate::replica::append::MAX_IN_MEMORY_BYTES;
use crate::replica::disk::DiskQueues;
use crate::runtime::now_ms;
use crate::runtime::scheduling::yield_now;

/// The size of a follower's receive buffer, which is small enough to stay in the CPU cache between the read and the write.
const WINDOW_BYTES: usize = 256 << 10;
/// For a batch above this size, the fetcher reads only that batch into the receive buffer. Any part of the next batch that it
/// read too would have to be copied to the start of the buffer after the append.
const SINGLE_BYTES: usize = WINDOW_BYTES / 2;
/// The fetcher yields to other tasks after this many bytes.
const TURN_BYTES: usize = 1 << 20;

/// The receive buffers of replication. No client request uses them.
pub(crate) struct Intake {
    budget: Budget,
    /// The pools of buffers into which followers receive records, smallest buffer size first.
    windows: [ChunkPool; 2],
}

struct Window {
    // The chunk is declared before its lease, so that it returns to its pool before the lease is released.
    bytes: Chunk,
    _lease: Lease,
}

impl Intake {
    /// Creates the followers' receive buffers. Those in use are leased from `budget`, and idle ones from `cache`.
    pub(crate) fn new(budget: &Budget, (pool, cache): (&Pool, &Budget)) -> Self {
        Self {
            budget: budget.clone(),
            windows: [WINDOW_BYTES, MAX_IN_MEMORY_BYTES].map(|bytes| ChunkPool::cached(bytes, pool, cache)),
        }
    }

    pub(super) fn trim(&self) {
        self.windows.iter().for_each(ChunkPool::trim);
    }

    fn window(&self, least_bytes: usize, leader: i32) -> Option<Window> {
        let pool = self.windows.iter().find(|pool| pool.chunk_bytes() >= least_bytes)?;
        let holder = Holder::new("replica window", leader as u64);
        let _lease = self.budget.try_lease(pool.chunk_bytes() as u64, holder).ok()?;
        Some(Window { bytes: pool.take(), _lease })
    }
}

/// Why a follower stops before it has appended all of a partition's records from a Fetch response.
#[derive(Debug, thiserror::Error)]
pub(super) enum StopReason {
    #[error(transparent)]
    Connection(#[from] FrameError),
    #[error("its leader or its log has changed since the request")]
    Stale,
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("the leader sent a batch that cannot be replicated: {0}")]
    Batch(String),
}

/// An error after which a follower pauses fetching a partition.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("the leader responded with {0:?}")]
    Refused(ErrorCode),
    #[error(transparent)]
    Halted(#[from] StopReason),
    #[error("{0}")]
    Other(String),
}

/// The follower's log that fetched records are appended to, and its expected end offset: the one at the time of the request,
/// advanced by each append since.
pub(super) struct Target<'a> {
    pub(super) assignment: &'a Assignment,
    pub(super) log_end: i64,
}

impl<'a> Target<'a> {
    /// Returns the partition's disk queues, or an error if its log directory is hung. A fetcher must not block there,
    /// because it also serves partitions in other directories.
    fn disk(&self) -> Result<&'a DiskQueues, StorageError> {
        let disk = &*self.assignment.partition.disk;
        disk.dir().check_responsive().map(|()| disk)
    }

    /// Runs [`Target::change`] for a change of the follower's log that only writes to the page cache.
    pub(super) async fn write<R>(
        &mut self,
        change: impl FnOnce(&Arc<Log>) -> Result<R, StorageError>,
    ) -> Result<R, StopReason> {
        self.disk()?.write(|| self.change(change)).await
    }

    /// Calls [`Target::change`] to change the follower's log with work that may wait long for the disk.
    pub(super) async fn blocking<R>(
        &mut self,
        change: impl FnOnce(&Arc<Log>) -> Result<R, StorageError>,
    ) -> Result<R, StopReason> {
        // A fetcher that was replaced while it hung ends here, before it can truncate what its successor has appended.
        yield_now().await;
        self.disk()?.replication.run(|| self.change(change)).await
    }

    /// Runs `change` on the follower's log, unless something else has changed the replica's role or its log end.
    pub(super) fn change<R>(
        &mut self,
        change: impl FnOnce(&Arc<Log>) -> Result<R, StorageError>,
    ) -> Result<R, StopReason> {
        let Assignment { partition, leader_epoch, .. } = self.assignment;
        let changed = partition.with_follower_role(*leader_epoch, |log| {
            let result = (log.log_end_offset().get() == self.log_end).then(|| change(log))?;
            self.log_end = log.log_end_offset().get();
            Some(result)
        });
        match changed.flatten() {
            None | Some(Err(StorageError::Closed { .. })) => Err(StopReason::Stale),
            Some(result) => Ok(result?),
        }
    }
}

pub(super) struct RecordReader<'a> {
    intake: &'a Intake,
    watchdog: &'a Watchdog,
    pub(super) target: Target<'a>,
    pub(super) appended_bytes: usize,
    pub(super) needs_flush: bool,
    window: Option<Window>,
    /// The number of bytes in the receive buffer, which begin with the next batch.
    filled: usize,
}

impl<'a> RecordReader<'a> {
    pub(super) fn new(intake: &'a Intake, watchdog: &'a Watchdog, target: Target<'a>) -> Self {
        Self { intake, watchdog, target, appended_bytes: 0, needs_flush: false, window: None, filled: 0 }
    }

    /// Appends the whole batches in the next `size` bytes of the leader's Fetch response to the follower's log. It may leave
    /// some of those bytes unread.
    pub(super) async fn read(&mut self, frame: &mut Frame<'_>, size: usize) -> Result<(), StopReason> {
        let after = frame.remaining() - size;
        let result = self.read_batches(frame, after).await;
        self.window = None;
        // Report the size of the records to the connection. After large records it reads ahead only a little, because
        // read-ahead bytes must be copied. Report 0 if some records were left unread, because skipping them needs the
        // connection's read buffer.
        let is_done = frame.remaining() == after;
        frame.receiver().note_batch(if is_done { size } else { 0 });
        result
    }

    async fn read_batches(&mut self, frame: &mut Frame<'_>, after: usize) -> Result<(), StopReason> {
        let mut turn_began = 0;
        loop {
            let left = self.filled + frame.remaining() - after;
            if left < LOG_OVERHEAD_BYTES {
                return Ok(());
            }
            let prefix = self.peek(frame, LOG_OVERHEAD_BYTES).await?;
            let Some(size) = batch_size_bytes(prefix).filter(|size| *size <= left) else { return Ok(()) };
            if self.appended_bytes - turn_began >= TURN_BYTES {
                turn_began = self.appended_bytes;
                yield_now().await;
            }
            if self.filled == 0 && frame.arrived(left).is_some() {
                self.append_in_place(frame, left).await?;
            } else if self.grow_window(size) {
                self.fill(frame, if size > SINGLE_BYTES { size } else { left.min(WINDOW_BYTES) }).await?;
                self.append_window().await?;
            } else if self.window.is_none() && (size <= SMALL_BYTES || frame.arrived(size).is_some()) {
                frame.peek("batch", size.min(SMALL_BYTES)).await?;
                let arrived = frame.receiver().available().len();
                self.append_in_place(frame, arrived.min(left)).await?;
            } else {
                // If not even a small receive buffer is available, the batch goes through the connection's own buffer.
                self.grow_window(0);
                Box::pin(self.append_in_parts(frame)).await?;
            }
            self.watchdog.progress();
        }
    }

    /// Returns the first `count` bytes of the next record batch without consuming them.
    async fn peek<'b>(&'b mut self, frame: &'b mut Frame<'_>, count: usize) -> Result<&'b [u8], FrameError> {
        if self.filled == 0 {
            return frame.peek("batch header", count).await;
        }
        self.fill(frame, count).await?;
        Ok(self.window.as_ref().map_or(&[], |window| &window.bytes[..count]))
    }

    /// Returns whether a receive buffer of at least `size` bytes is available.
    fn grow_window(&mut self, size: usize) -> bool {
        if self.window.as_ref().is_some_and(|window| window.bytes.len() >= size) {
            return true;
        }
        let Some(mut larger) = self.intake.window(size, self.target.assignment.leader) else { return false };
        if let Some(old) = &self.window {
            larger.bytes[..self.filled].copy_from_slice(&old.bytes[..self.filled]);
        }
        self.window = Some(larger);
        true
    }

    /// Reads from the leader's response until the receive buffer holds `count` bytes.
    async fn fill(&mut self, frame: &mut Frame<'_>, count: usize) -> Result<(), FrameError> {
        let Some(window) = &mut self.window else { return Ok(()) };
        if count > self.filled + SINGLE_BYTES {
            frame.receiver().await_arrival(count - self.filled).await;
        }
        while self.filled < count {
            self.filled += frame.read("records", &mut window.bytes[self.filled..count]).await?;
            self.watchdog.progress();
        }
        Ok(())
    }

    async fn append_in_place(&mut self, frame: &mut Frame<'_>, count: usize) -> Result<(), StopReason> {
        let appended = append(&mut self.target, frame.arrived(count).unwrap_or_default()).await?;
        frame.take_arrived(appended.size_bytes);
        self.count(appended);
        Ok(())
    }

    async fn append_window(&mut self) -> Result<(), StopReason> {
        let Some(window) = &mut self.window else { return Ok(()) };
        let appended = append(&mut self.target, &window.bytes[..self.filled]).await?;
        window.bytes.copy_within(appended.size_bytes..self.filled, 0);
        self.filled -= appended.size_bytes;
        self.count(appended);
        Ok(())
    }

    fn count(&mut self, appended: Replicated) {
        self.appended_bytes += appended.size_bytes;
        self.needs_flush |= appended.needs_flush;
    }

    /// Appends the next batch, which is larger than the receive buffer, in parts.
    async fn append_in_parts(&mut self, frame: &mut Frame<'_>) -> Result<(), StopReason> {
        let header = BatchHeader::parse_prefix(self.peek(frame, HEADER_SIZE_BYTES).await?)
            .expect("a whole header")
            .map_err(|error| StopReason::Batch(error.to_string()))?;
        // The first `start` bytes of the receive buffer are the batch's header, and not part of its body.
        let mut start = self.filled.min(HEADER_SIZE_BYTES);
        frame.skip(HEADER_SIZE_BYTES - start).await?;
        let (epoch, stopped) = (self.target.assignment.leader_epoch, self.watchdog.stop());
        // This may have to truncate the parts of an abandoned batch, which takes long.
        let mut batch = self.target.blocking(|log| log.begin_partial(&header, epoch, now_ms())).await?;
        drop(stopped);
        let mut missing_at_turn = batch.missing_bytes();
        while batch.missing_bytes() > 0 {
            self.write_part(frame, &mut batch, std::mem::take(&mut start)).await?;
            if missing_at_turn - batch.missing_bytes() >= TURN_BYTES {
                missing_at_turn = batch.missing_bytes();
                yield_now().await;
            }
        }
        self.window = None;
        let appended = self.target.write(|log| log.finish_partial(batch, now_ms())).await?;
        self.count(appended.ok_or(StopReason::Stale)?);
        Ok(())
    }

    /// Writes the next part of a batch, beginning with the bytes in the receive buffer from `start` on.
    async fn write_part(
        &mut self,
        frame: &mut Frame<'_>,
        batch: &mut PartialBatch,
        start: usize,
    ) -> Result<(), StopReason> {
        let most = batch.missing_bytes();
        let mut write = |log: &Log, part: &[u8]| log.write_part(batch, part, now_ms());
        self.fill(frame, (start + most).min(WINDOW_BYTES)).await?;
        let is_written = if let Some(window) = &self.window {
            let part = &window.bytes[start..std::mem::take(&mut self.filled)];
            self.target.write(|log| write(log, part)).await?
        } else {
            frame.peek("records", 1).await?;
            let count = frame.receiver().available().len().min(most);
            let part = frame.arrived(count).unwrap_or_default();
            let is_written = self.target.write(|log| write(log, part)).await?;
            frame.take_arrived(count);
            self.watchdog.progress();
            is_written
        };
        is_written.then_some(()).ok_or(StopReason::Stale)
    }
}

async fn append(target: &mut Target<'_>, batches: &[u8]) -> Result<Replicated, StopReason> {
    let leader_epoch = target.assignment.leader_epoch;
    target.write(|log| log.append_replicated(batches, leader_epoch, now_ms())).await
}
