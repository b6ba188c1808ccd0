//! Appends a batch through a spool file.
//!
//! Only bytes that have already arrived are copied, so a slow sender holds no buffer, thread or lock.

use std::io::{self, IoSlice};

use weir_budget::{CHUNK_BYTES, ChunkChain, Holder, Lease};
use weir_net::{Frame, FrameError};
use weir_protocol::records::{
    BatchValidator, Body, Codec, HEADER_SIZE_BYTES, Scratch, compressor_memory_bytes,
};
use weir_storage::{AppendOrigin, Spool};

use super::PendingBatch;
use super::pending::Appended;
use crate::net::Holding;
use crate::replica::VerificationGuard;
use crate::replica::disk::Permit;
use crate::replica::jobs::{JobError, Turn};
use crate::runtime::task::block_in_place;
use crate::runtime::{lease_or_retry, now_ms};

/// Size of the buffer through which a spool is written.
const WINDOW_BYTES: usize = 128 << 10;
/// The maximum bytes that one sender spools before it yields to the next.
const TURN_BYTES: usize = 1 << 20;

/// Why a batch was not spooled.
#[derive(Debug, thiserror::Error)]
enum SpoolError {
    #[error(transparent)]
    Connection(#[from] FrameError),
    #[error(transparent)]
    Job(#[from] JobError),
}

impl PendingBatch<'_> {
    /// Streams the batch into a spool file and appends it. The memory lease passed in covers this function's future.
    pub(super) async fn receive_spooled(
        &self,
        frame: &mut Frame<'_>,
        _lease: Lease,
    ) -> Result<Result<Appended, JobError>, FrameError> {
        frame.skip(HEADER_SIZE_BYTES).await?;
        let mut left = self.header.body_size_bytes();
        match self.spool(frame, &mut left).await {
            Ok(appended) => Ok(Ok(appended)),
            Err(SpoolError::Connection(error)) => Err(error),
            Err(SpoolError::Job(error)) => frame.skip(left).await.map(|()| Err(error)),
        }
    }

    /// Streams a batch into a spool file and appends it. `left` counts the bytes of its body that have not been read yet.
    async fn spool(&self, frame: &mut Frame<'_>, left: &mut usize) -> Result<Appended, SpoolError> {
        let mut validator = self.validator().map_err(JobError::from)?;
        let holder = Holder::new("spooled batch", frame.receiver().state.id);
        frame.peek("records", 1.min(*left)).await?;
        let disk = &self.partition.disk;
        let mut claim = self.appender.spool_space.claim().await;
        let _owes_progress = frame.receiver().state.holds(Holding::Spool);
        let writes = &disk.spool_writes;
        let mut spool = writes.run(|| self.partition.spool()).await.map_err(JobError::from)?;
        let mut left_at_progress = *left;
        while *left > 0 {
            frame.receiver().await_arrival(WINDOW_BYTES.min(*left)).await;
            frame.peek("records", 1).await?;
            let (before, stop) = (*left, left.saturating_sub(TURN_BYTES));
            claim.reserve((before - stop) as u64, before as u64).await;
            let _admitted = self.admit_write(holder).await?;
            block_in_place(|| {
                let mut window = vec![0; WINDOW_BYTES];
                while let count @ 1.. = frame.read_arrived(&mut window[..WINDOW_BYTES.min(*left - stop)])? {
                    *left -= count;
                    validator.update(&window[..count]);
                    spool.write(&[IoSlice::new(&window[..count])]).map_err(JobError::from)?;
                }
                Ok::<_, SpoolError>(())
            })?;
            claim.wrote((before - *left) as u64);
            if left_at_progress - *left >= CHUNK_BYTES {
                left_at_progress = *left;
                frame.receiver().state.progressed();
            }
        }
        // Many batches may have been admitted and appended while this one arrived.
        if !self.is_admitted(0) {
            Box::pin(self.wait_for_followers(&frame.receiver().state, 0)).await;
        }
        Ok(self.append_spooled(&validator, spool, holder).await?)
    }

    /// Waits for a window's memory and the permit to write it. The permit is tried first, so that a slow disk holds little
    /// memory, but it is not held during a wait for memory.
    async fn admit_write(&self, holder: Holder) -> Result<(Lease, Permit<'_>), JobError> {
        let (memory, writes) = (&self.appender.receive, &self.partition.disk.spool_writes);
        let permit = writes.admit().await?;
        if let Ok(lease) = memory.try_lease(WINDOW_BYTES as u64, holder) {
            return Ok((lease, permit));
        }
        drop(permit);
        Ok((lease_or_retry(memory, WINDOW_BYTES as u64, holder).await?, writes.admit().await?))
    }

    /// Moves a received batch from memory to a spool file and appends it from there. The append then holds no memory, so it
    /// may wait for a larger amount.
    pub(super) async fn move_to_spool(
        &self,
        validator: &BatchValidator,
        body: ChunkChain,
        holder: Holder,
    ) -> Result<Appended, JobError> {
        let bytes = body.len() as u64;
        let _claim = self.appender.spool_space.try_claim(bytes).ok_or(JobError::SpoolFull)?;
        let write = || {
            let mut spool = self.partition.spool()?;
            spool.write(&body.slices(0)).map(|()| spool)
        };
        let spool = self.partition.disk.write_bulk(write).await?;
        drop(body);
        self.append_spooled(validator, spool, holder).await
    }

    async fn append_spooled(
        &self,
        validator: &BatchValidator,
        spool: Spool,
        holder: Holder,
    ) -> Result<Appended, JobError> {
        let read = |out: &mut [u8], at| match spool.read_at(out, at).map_err(io::Error::other)? {
            count if count == out.len() => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        };
        let body = Body::from_reader(&read, self.header.body_size_bytes());
        // Take a permit for blocking work on a spooled batch. These permits also bound how many recompressed copies exist at
        // once, because such a copy cannot wait for spool space.
        let turn = Turn::take(&self.partition.disk.spooled_batches, &self.appender.receive).await?;
        let summary = turn
            .run(holder, self.codec() != Codec::None, 0, |scratch| {
                Ok(validator.try_finish(body, &self.appender.limits, scratch)?)
            })
            .await?;
        let mut recompressed = None;
        if let Some(rewrite) = self.rewrite(&summary) {
            let recompress = |scratch: &mut Scratch| {
                let (mut output, mut window) = (self.partition.spool()?, Vec::with_capacity(WINDOW_BYTES));
                let header = self.recompress(body, &summary, rewrite, scratch, |bytes| {
                    if window.len() + bytes.len() <= WINDOW_BYTES {
                        window.extend_from_slice(bytes);
                    } else {
                        output.write(&[IoSlice::new(&window), IoSlice::new(bytes)])?;
                        window.clear();
                    }
                    Ok::<_, JobError>(())
                })?;
                output.write(&[IoSlice::new(&window)])?;
                Ok((header, output))
            };
            let extra_bytes = compressor_memory_bytes(rewrite.to) + WINDOW_BYTES;
            recompressed =
                Some(turn.run(holder, self.codec() != Codec::None, extra_bytes as u64, recompress).await?);
        }
        let copying = self.partition.begin_copy().await;
        let (now_ms, leader_epoch) = (now_ms(), self.partition.leader_epoch());
        // Closing a large spool file blocks the thread, as appending does, so both happen in `block_in_place`.
        let (header, appended) = block_in_place(|| {
            let (header, spool) = recompressed.unwrap_or((self.stamped(&summary, now_ms), spool));
            let append =
                || self.partition.append_spooled(copying, &header, &spool, AppendOrigin::Client, now_ms);
            (header, VerificationGuard::protect(self.guard.as_ref(), &header, append))
        });
        Ok(Appended { info: appended?, size_bytes: header.size_bytes(), leader_epoch })
    }
}
