//! Appends a batch whose body is in memory.

use std::io::IoSlice;
use std::sync::Arc;

use weir_budget::{ChunkChain, Holder, Lease};
use weir_net::{ConnectionState, Frame, FrameError};
use weir_protocol::records::{
    BatchError, BatchHeader, BatchSummary, BatchValidator, Body, Codec, HEADER_SIZE_BYTES, Scratch,
    compressor_memory_bytes, max_working_memory_bytes,
};
use weir_queue::Permit;

use super::pending::Appended;
use super::{FUTURE_BYTES, MAX_IN_MEMORY_BYTES, PendingBatch};
use crate::net::Holding;
use crate::replica::jobs::JobError;
use crate::runtime::task::block_in_place;

/// Any codec compresses records of up to this many bytes within a few milliseconds.
const SHORT_RECOMPRESSION_BYTES: u64 = 16 << 10;
/// The most decompression memory for a batch that is held in memory, enough for a zstd window of 8 MiB. A batch that needs
/// more is spooled to a file.
const MAX_SCRATCH_BYTES: usize = 9 << 20;
/// The compression ratio that is assumed when memory is first leased for a batch.
const TYPICAL_RATIO: usize = 8;

/// Why a batch is not ready to be appended.
enum Stopped {
    Failed(JobError),
    /// The batch needs lengthy processing, and all threads that are allowed to do such work are busy.
    NeedsTurn,
    NeedsMemory,
}

impl From<BatchError> for Stopped {
    fn from(error: BatchError) -> Self {
        match error {
            BatchError::DecompressMemory { .. } => Self::NeedsMemory,
            error => Self::Failed(error.into()),
        }
    }
}

/// The buffer size for recompressing `records_bytes` with any codec, capped at the largest batch that is held in memory.
fn output_capacity(records_bytes: u64) -> usize {
    (records_bytes + records_bytes / 4 + 1024).min(MAX_IN_MEMORY_BYTES as u64) as usize
}

fn grow_to(lease: &mut Lease, bytes: u64) -> bool {
    bytes <= lease.bytes() || lease.try_grow(bytes - lease.bytes()).is_ok()
}

impl<'a> PendingBatch<'a> {
    /// Appends a batch directly from the connection's read buffer, unless that needs memory from the `receive` budget, which
    /// stalled peers may hold.
    pub(super) async fn try_in_place(
        &self,
        body: &[u8],
        state: &Arc<ConnectionState>,
    ) -> Option<Result<Appended, JobError>> {
        if self.target_compression().is_some() || self.partition.is_copying() {
            return None;
        }
        // This block scope keeps its variables out of the future of every request, which makes that future smaller.
        let waiting = {
            let prepared = self.validator().map_err(Stopped::from).and_then(|mut validator| {
                validator.update(body);
                self.prepare(&validator, &[IoSlice::new(body)], None, None)
            });
            let header = match prepared {
                // Only the header is needed: a batch is never recompressed here, because no memory was leased for that.
                Ok((header, _)) => header,
                Err(Stopped::Failed(error)) => return Some(Err(error)),
                Err(Stopped::NeedsTurn | Stopped::NeedsMemory) => return None,
            };
            if let Some(result) =
                self.partition.disk.try_write(|| self.append(&header, &[IoSlice::new(body)]))
            {
                return Some(result);
            }
            let holder = Holder::new("produce batch", state.id);
            let lease = self.appender.streams.try_lease(FUTURE_BYTES, holder).ok()?;
            Box::pin(async move {
                let _held = (lease, state.waits_for_memory());
                let _no_copy = self.partition.wait_for_copy().await?;
                self.partition.disk.write(|| self.append(&header, &[IoSlice::new(body)])).await
            })
        };
        Some(waiting.await)
    }

    /// The memory that the batch needs apart from the compression codecs.
    fn required_bytes(&self) -> u64 {
        ChunkChain::lease_bytes(self.header.body_size_bytes()) + FUTURE_BYTES
    }

    /// Leases memory for a batch whose bytes may take long to arrive, if that leaves three quarters of it to other batches.
    pub(super) fn try_lease_ahead(&self, holder: Holder) -> Option<Lease> {
        let budget = &self.appender.receive;
        let bytes = self.required_bytes();
        let leaves_enough = |used| budget.has_available(3 * used + 4 * bytes);
        // An upper bound usually decides, and the exact use would recall the credits of all threads.
        let bound = budget.limit() / 16;
        let is_spare = budget.stays_within(0, bound) && leaves_enough(bound) || leaves_enough(budget.used());
        is_spare.then(|| budget.try_lease(bytes, holder).ok())?
    }

    /// The bytes to lease for a batch that has arrived. They include an estimate for the compression codecs, so that the lease
    /// seldom has to grow.
    pub(super) fn lease_bytes(&self) -> u64 {
        let body_bytes = self.header.body_size_bytes();
        let required = self.required_bytes();
        let records_bytes = body_bytes * if self.codec() == Codec::None { 1 } else { TYPICAL_RATIO };
        let scratch = match self.codec() {
            Codec::Zstd | Codec::Snappy => records_bytes.min(2 << 20) + (512 << 10),
            _ => 160 << 10,
        };
        let scratch = scratch.min(max_working_memory_bytes(self.codec(), body_bytes, &self.appender.limits));
        let output = ChunkChain::lease_bytes(output_capacity(records_bytes as u64));
        match scratch as u64
            + self.target_compression().map_or(0, |to| compressor_memory_bytes(to) as u64 + output)
        {
            0 => required,
            estimate => (required + estimate).min(self.appender.receive.attainable() / 4 * 3).max(required),
        }
    }

    /// Reads the batch into the memory of `lease` and appends it.
    pub(super) async fn receive_in_memory(
        &self,
        frame: &mut Frame<'_>,
        mut lease: Lease,
    ) -> Result<Result<Appended, JobError>, FrameError> {
        let _owes_progress = frame.receiver().state.holds(Holding::Receive);
        let body_bytes = self.header.body_size_bytes();
        let mut validator = match self.validator() {
            Ok(validator) => validator,
            Err(error) => return frame.skip(self.header.size_bytes()).await.map(|()| Err(error.into())),
        };
        frame.skip(HEADER_SIZE_BYTES).await?;
        let mut chain = ChunkChain::new(
            &self.appender.chunks,
            lease.split(ChunkChain::lease_bytes(body_bytes)),
            body_bytes,
        );
        let mut checked = 0;
        frame
            .read_chain(&mut chain, |chain| {
                for slice in chain.slices(checked) {
                    validator.update(&slice);
                }
                checked = chain.len();
            })
            .await?;
        frame.receiver().release_if_empty();
        grow_to(&mut lease, self.lease_bytes() - chain.lease().bytes());
        let mut turn = None;
        loop {
            let prepared = self.prepare(&validator, &chain.slices(0), Some(&mut lease), turn.take());
            match prepared {
                Ok((ref header, ref output)) => {
                    return Ok(self.append_in_turn(header, output.as_ref().unwrap_or(&chain)).await);
                }
                Err(Stopped::Failed(error)) => return Ok(Err(error)),
                Err(Stopped::NeedsMemory) => break,
                Err(Stopped::NeedsTurn) => {}
            }
            turn = Some(self.appender.in_memory_jobs.acquire(1).await);
        }
        lease.shrink_to(FUTURE_BYTES);
        let holder = Holder::new("spooled batch", frame.receiver().state.id);
        Ok(self.move_to_spool(&validator, chain, holder).await)
    }

    /// Validates, recompresses and appends a body that the broker has built.
    pub(super) async fn append_from_memory(&self, body: &[u8]) -> Result<Appended, JobError> {
        let mut validator = self.validator()?;
        validator.update(body);
        let turn = Some(self.appender.in_memory_jobs.acquire(1).await);
        let (chain_bytes, holder) = (ChunkChain::lease_bytes(body.len()), Holder::new("own batch", 0));
        let mut lease = self.appender.receive.try_lease(chain_bytes + FUTURE_BYTES, holder)?;
        let mut chain = ChunkChain::new(&self.appender.chunks, lease.split(chain_bytes), body.len());
        chain.extend(body);
        match self.prepare(&validator, &[IoSlice::new(body)], Some(&mut lease), turn) {
            Ok((header, output)) => self.append_in_turn(&header, output.as_ref().unwrap_or(&chain)).await,
            Err(Stopped::Failed(error)) => Err(error),
            Err(Stopped::NeedsMemory | Stopped::NeedsTurn) => {
                lease.shrink_to(FUTURE_BYTES);
                self.move_to_spool(&validator, chain, holder).await
            }
        }
    }

    async fn append_in_turn(&self, header: &BatchHeader, body: &ChunkChain) -> Result<Appended, JobError> {
        let _no_copy = self.partition.wait_for_copy().await?;
        self.partition.disk.write_bulk(|| self.append(header, &body.slices(0))).await
    }

    /// Validates and recompresses a batch without waiting. Returns the header to append, and the body if it has changed. The
    /// memory in `lease` covers the future ([`FUTURE_BYTES`]), and the rest is for the codecs.
    fn prepare(
        &self,
        validator: &BatchValidator,
        body: &[IoSlice<'_>],
        mut lease: Option<&mut Lease>,
        mut turn: Option<Permit<'a>>,
    ) -> Result<(BatchHeader, Option<ChunkChain>), Stopped> {
        // An error in estimating the decompression memory is ignored: validation reports the corrupt stream, or the CRC
        // error if the CRC is wrong too.
        let scratch_bytes = Body::from_slices(body)
            .working_memory_bytes(&self.header, &self.appender.limits)
            .unwrap_or(0)
            .min(MAX_SCRATCH_BYTES) as u64;
        let mut validate = |scratch: &mut Scratch| self.validate(validator, body, scratch, &mut turn);
        let summary = if scratch_bytes == 0 {
            validate(&mut Scratch::with_limit(0))
        } else if let Some(result) = self.appender.scratches.with(self.codec(), scratch_bytes, &mut validate)
        {
            result
        } else {
            let lease = lease.as_deref_mut().ok_or(Stopped::NeedsMemory)?;
            // Validate even if the memory lease cannot grow, because the batch may need less decompression history than was
            // estimated.
            grow_to(lease, FUTURE_BYTES + scratch_bytes);
            validate(&mut Scratch::with_limit((lease.bytes() - FUTURE_BYTES) as usize))
        }?;
        let Some(rewrite) = self.rewrite(&summary) else {
            return Ok((self.stamped(&summary, self.received_ms), None));
        };

        let lease = lease.ok_or(Stopped::NeedsMemory)?;
        let capacity = output_capacity(summary.records_size_bytes);
        let output_bytes = ChunkChain::lease_bytes(capacity);
        let is_long = summary.records_size_bytes > SHORT_RECOMPRESSION_BYTES;
        if is_long && !self.has_turn(&mut turn) {
            return Err(Stopped::NeedsTurn);
        }
        if !grow_to(
            lease,
            FUTURE_BYTES + scratch_bytes + compressor_memory_bytes(rewrite.to) as u64 + output_bytes,
        ) {
            return Err(Stopped::NeedsMemory);
        }
        let mut output = ChunkChain::new(&self.appender.chunks, lease.split(output_bytes), capacity);
        let mut recompress = || {
            let scratch = &mut Scratch::with_limit(scratch_bytes as usize);
            self.recompress(Body::from_slices(body), &summary, rewrite, scratch, |bytes| {
                if output.extend(bytes) == bytes.len() { Ok(()) } else { Err(Stopped::NeedsMemory) }
            })
        };
        let header = if is_long { block_in_place(recompress) } else { recompress() }?;
        Ok((header, Some(output)))
    }

    fn validate(
        &self,
        validator: &BatchValidator,
        body: &[IoSlice<'_>],
        scratch: &mut Scratch,
        turn: &mut Option<Permit<'a>>,
    ) -> Result<BatchSummary, Stopped> {
        let mut abandoned = false;
        let summary = validator.clone().finish_with(body, scratch, |rest| {
            if self.has_turn(turn) { block_in_place(rest) } else { abandoned = true }
        });
        if abandoned { Err(Stopped::NeedsTurn) } else { Ok(summary?) }
    }

    fn has_turn(&self, turn: &mut Option<Permit<'a>>) -> bool {
        *turn = turn.take().or_else(|| self.appender.in_memory_jobs.try_acquire(1));
        turn.is_some()
    }
}
