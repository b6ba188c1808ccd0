//! Receives one partition's batches from a Fetch response into charged buffers, batch by batch. Input is untrusted.

use std::collections::VecDeque;

use tokio::time::{Instant, timeout_at};
use weir_net::{Frame, FrameError, ReceiveError, SMALL_BYTES};
use weir_protocol::records::{
    BatchHeader, CRC_COVERED_START, Codec, Crc32c, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES, MAGIC_POSITION,
    MAGIC_V2,
};
use weir_rpc::fetch::Watchdog;

use super::aborted::Aborted;
use super::session::Wanted;
use crate::consumer::decode::{Chunk, Position};
use crate::consumer::memory::{
    Block, CHUNK_BYTES, Charge, Grant, Link, MemoryPool, Receipt, SHORT_PAUSE, Transfer,
};
use crate::consumer::partition::Stop;
use crate::consumer::record::Span;
use crate::consumer::shared::Shared;
use crate::{Error, TopicPartition};

pub(super) struct BatchReader<'a, 'g> {
    shared: &'a Shared,
    id: &'a TopicPartition,
    version: u64,
    grant: &'a mut Grant<'g>,
    watchdog: &'a Watchdog,
    link: &'a mut Link,
    /// The arrival of the last buffer that was charged, under a shared limit.
    transfer: Option<Transfer<'a>>,
    chunk_bytes: usize,
    /// The buffer into which batches are being received, and the total length of the complete batches in it.
    open: Option<(Block, usize)>,
    /// The log position after the last batch that was received completely.
    end: Position,
    /// The offset after the last batch that was queued for delivery to the application.
    queued_offset: i64,
    /// The number of records in the batches that were not skipped, and their size as compressed.
    pub(super) records: u64,
    pub(super) record_bytes: u64,
    pub(super) receipt: Receipt,
}

/// Why the rest of a partition's records is not read.
enum Halt {
    Frame(FrameError),
    /// Reading stops because the partition was revoked, paused or moved to another position.
    Unwanted,
    Unreadable {
        last_offset: i64,
        reason: String,
    },
    TooLarge {
        header: BatchHeader,
    },
}

impl From<FrameError> for Halt {
    fn from(error: FrameError) -> Self {
        Self::Frame(error)
    }
}

impl<'a, 'g> BatchReader<'a, 'g> {
    pub(super) fn new(
        shared: &'a Shared,
        id: &'a TopicPartition,
        wanted: &Wanted,
        grant: &'a mut Grant<'g>,
        watchdog: &'a Watchdog,
        link: &'a mut Link,
    ) -> Self {
        let chunk_bytes = CHUNK_BYTES.min((shared.account.pool.limit() / 32).next_power_of_two());
        let end = Position { offset: wanted.offset, epoch: -1 };
        Self {
            shared,
            id,
            version: wanted.version,
            grant,
            watchdog,
            link,
            transfer: None,
            chunk_bytes,
            open: None,
            end,
            queued_offset: wanted.offset,
            records: 0,
            record_bytes: 0,
            receipt: Receipt::default(),
        }
    }

    /// Queues the whole batches in the next `size` bytes, and returns whether there were any. It may leave bytes unread.
    /// `is_first` marks the response's first records, which always begin with a whole batch (KIP-74).
    pub(super) async fn read(
        &mut self,
        frame: &mut Frame<'_>,
        size: usize,
        aborted: Aborted,
        is_first: bool,
    ) -> Result<bool, FrameError> {
        let (start, remaining) = (self.end.offset, frame.remaining());
        let result = self.read_batches(frame, remaining - size, aborted).await;
        self.end_transfer();
        let is_wanted = self.flush().is_ok();
        match result {
            Err(Halt::Frame(error)) => return Err(error),
            Err(Halt::Unreadable { last_offset, reason }) => self.fail(last_offset, reason),
            Err(Halt::TooLarge { header }) => {
                let offsets = (header.base_offset.max(self.end.offset), header.last_offset());
                self.stop(self.shared.account.too_large_error(
                    self.id.clone(),
                    offsets,
                    self.needed_bytes(&header),
                ));
            }
            Ok(()) if is_first && frame.remaining() == remaining => {
                self.fail(
                    start,
                    format!("the batch is corrupt: its length exceeds the {size} bytes that the broker has"),
                );
            }
            Err(Halt::Unwanted) => {
                self.shared.account.pool.count_discarded(frame.remaining() - (remaining - size))
            }
            Ok(()) => {}
        }
        Ok(is_wanted && self.end.offset > start)
    }

    /// Reads one partition's batches from a Fetch response, until its records end or only a partial batch is left. `after`
    /// is the number of bytes in the response that follow this partition's records.
    async fn read_batches(
        &mut self,
        frame: &mut Frame<'_>,
        after: usize,
        mut aborted: Aborted,
    ) -> Result<(), Halt> {
        while frame.remaining() - after > MAGIC_POSITION {
            let left = frame.remaining() - after;
            let bytes = frame.peek("batch header", left.min(HEADER_SIZE_BYTES)).await?;
            let Some(header) = self.parse_header(bytes)? else { break };
            if header.size_bytes() > left {
                self.receipt.next_batch_bytes = Some(header.size_bytes());
                break;
            }
            if !header.is_control() {
                self.receipt.batches += 1;
                self.receipt.bytes += header.size_bytes();
            }
            let is_aborted = aborted.contains(&header);
            let is_compressed = !matches!(header.compression(), Ok(Codec::None));
            if is_aborted
                || header.is_control()
                || header.record_count == 0
                || header.last_offset() < self.end.offset
            {
                self.skip(frame, &header).await?;
                continue;
            }
            self.link.batch_bytes = header.size_bytes();
            if is_compressed && header.size_bytes() > 4 * self.chunk_bytes {
                self.receive_in_parts(frame, &header).await?;
            } else {
                self.receive(frame, &header, left).await?;
            }
            self.records += u64::try_from(header.record_count).unwrap_or(0);
            self.record_bytes += header.size_bytes().saturating_sub(HEADER_SIZE_BYTES) as u64;
        }
        Ok(())
    }

    fn parse_header(&self, bytes: &[u8]) -> Result<Option<BatchHeader>, Halt> {
        let offset = bytes.first_chunk().map_or(0, |bytes| i64::from_be_bytes(*bytes));
        let unreadable = |last_offset: i64, reason| Halt::Unreadable {
            last_offset: last_offset.max(self.end.offset),
            reason,
        };
        match bytes.get(MAGIC_POSITION).map(|magic| *magic as i8) {
            // A broker that converts old message formats pads its response with a partial message, which is ignored.
            _ if offset < 0 && bytes.len() >= LOG_OVERHEAD_BYTES => Ok(None),
            Some(magic @ 0..MAGIC_V2) => {
                Err(unreadable(offset, format!("message format v{magic} is not supported, only v2")))
            }
            _ => {
                BatchHeader::parse_prefix(bytes).transpose().map_err(|error| unreadable(0, error.to_string()))
            }
        }
    }

    async fn skip(&mut self, frame: &mut Frame<'_>, header: &BatchHeader) -> Result<(), Halt> {
        // The CRC is checked even for a batch that is skipped, because a corrupt header must not hide records.
        let mut crc = Crc32c::new();
        frame.skip(CRC_COVERED_START).await?;
        let mut left = header.size_bytes() - CRC_COVERED_START;
        while left > 0 {
            let bytes = frame.peek("batch", left.min(SMALL_BYTES)).await?;
            crc.update(bytes);
            let count = bytes.len();
            frame.take_arrived(count);
            left -= count;
            self.watchdog.progress();
        }
        self.complete(header, || crc.value())
    }

    /// Receives a batch into the current buffer, or into a new one. A new buffer is sized to also hold later batches, but
    /// not beyond the `left` bytes of records that remain to be read.
    async fn receive(
        &mut self,
        frame: &mut Frame<'_>,
        header: &BatchHeader,
        left: usize,
    ) -> Result<(), Halt> {
        let size = header.size_bytes();
        let (mut block, len) = match self.open.take_if(|(block, len)| block.len() - *len >= size) {
            Some(open) => open,
            None => {
                let shared_bytes = self.shared.account.buffer_bytes(self.chunk_bytes);
                let capacity = (size * (shared_bytes / size).max(1)).min(left);
                (self.admit(self.shared.account.pool.cost(capacity), header).await?.allocate(capacity), 0)
            }
        };
        let batch = &mut block[len..len + size];
        let result = match self.fill(frame, batch, 0).await {
            Ok(()) => self.complete(header, || Crc32c::of(&batch[CRC_COVERED_START..])),
            Err(error) => Err(error.into()),
        };
        self.open = Some((block, if result.is_ok() { len + size } else { len }));
        result
    }

    /// Receives a large compressed batch into several buffers. They are freed as they are decompressed, so a
    /// large record does not need its size twice.
    async fn receive_in_parts(&mut self, frame: &mut Frame<'_>, header: &BatchHeader) -> Result<(), Halt> {
        let (size, part_bytes) = (header.size_bytes(), self.chunk_bytes);
        let mut charge =
            self.admit(size.div_ceil(part_bytes) * self.shared.account.pool.cost(part_bytes), header).await?;
        let (mut spans, mut crc) = (VecDeque::new(), Crc32c::new());
        for start in (0..size).step_by(part_bytes) {
            let (mut block, len) = (charge.allocate(part_bytes), part_bytes.min(size - start));
            self.fill(frame, &mut block[..len], start).await?;
            crc.update(&block[CRC_COVERED_START.saturating_sub(start)..len]);
            spans.push_back(Span::new(self.id, block, len));
        }
        self.complete(header, || crc.value())?;
        self.queue(spans)
    }

    /// Waits for memory for a batch. It first queues the batches received so far, so that it holds no memory while it waits.
    async fn admit(&mut self, cost: usize, header: &BatchHeader) -> Result<Charge, Halt> {
        self.end_transfer();
        // Batches that were only skipped hold no memory. They are queued with the records that follow, so that a poll does
        // not end between the two.
        if self.open.is_some() {
            self.flush()?;
        }
        let Self { shared, id, version, .. } = *self;
        if cost > shared.account.pool.limit() {
            return Err(Halt::TooLarge { header: *header });
        }
        let began = Instant::now();
        // A fetch for a paused partition waits for memory too, unless that delays other partitions for long.
        let is_wanted = |has_demand: bool| {
            let mut state = shared.state.lock();
            // Record that a paused partition has data. The consumer's background task then periodically wakes this fetch
            // while it waits for memory.
            state.assignment.has_paused_data |=
                state.assignment.partitions.get(id).is_some_and(|partition| partition.paused_since.is_some());
            let current =
                state.assignment.partitions.get(id).filter(|partition| partition.version == version);
            current.is_some_and(|partition| match partition.paused_since {
                None => true,
                Some(_) if has_demand => false,
                Some(_) if began.elapsed() < SHORT_PAUSE => true,
                Some(_) => !partition.is_paused_for_long() || !state.assignment.has_active_partition(),
            })
        };
        let _stopped = self.watchdog.stop();
        let mut transfer = Transfer::new(&shared.account, cost);
        if let Some(transfer) = &mut transfer {
            shared.account.expect_batch(!matches!(header.compression(), Ok(Codec::None)));
            if !transfer.wait_for_slot(self.link, || is_wanted(false)).await {
                return Err(Halt::Unwanted);
            }
        }
        let charge = shared.account.admit(cost, self.grant, is_wanted).await.ok_or(Halt::Unwanted)?;
        transfer.iter_mut().for_each(Transfer::proceed);
        self.transfer = transfer;
        Ok(charge)
    }

    fn end_transfer(&mut self) {
        if let Some(transfer) = self.transfer.take() {
            transfer.end(self.link);
        }
    }

    /// Fills `out` with the part of a batch that begins at its byte `start`.
    async fn fill(&mut self, frame: &mut Frame<'_>, out: &mut [u8], start: usize) -> Result<(), FrameError> {
        let mut filled = 0;
        while filled < out.len() {
            let read = frame.read("batch", &mut out[filled..]);
            filled += match &mut self.transfer {
                None => read.await?,
                Some(transfer) => match timeout_at(transfer.check_at, read).await {
                    Ok(count) => count.inspect(|count| transfer.advance(*count))?,
                    Err(_) if transfer.must_yield() => {
                        self.link.is_abandoned = true;
                        self.shared.account.pool.count_discarded(start + filled);
                        return Err(ReceiveError::Io(std::io::ErrorKind::TimedOut.into()).into());
                    }
                    Err(_) => continue,
                },
            };
            self.watchdog.progress();
        }
        Ok(())
    }

    fn complete(&mut self, header: &BatchHeader, crc: impl FnOnce() -> u32) -> Result<(), Halt> {
        let last_offset = header.last_offset().max(self.end.offset);
        if self.shared.config.check_crcs && crc() != header.crc {
            return Err(Halt::Unreadable {
                last_offset,
                reason: "the batch is corrupt: its CRC does not match".to_owned(),
            });
        }
        if header.next_offset() > self.end.offset {
            self.end = Position::after(header);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Halt> {
        let span =
            self.open.take().filter(|(_, len)| *len > 0).map(|(block, len)| Span::new(self.id, block, len));
        if self.end.offset == self.queued_offset {
            return Ok(());
        }
        self.queue(span.into_iter().collect())
    }

    fn queue(&mut self, spans: VecDeque<Span>) -> Result<(), Halt> {
        self.queued_offset = self.end.offset;
        let mut state = self.shared.state.lock();
        let served = state.assignment.next_version();
        let chunk = Chunk { spans, end: self.end };
        let Some(partition) = state.assignment.current(self.id, self.version) else {
            self.shared.account.pool.count_discarded(chunk.unread_bytes());
            return Err(Halt::Unwanted);
        };
        partition.push(chunk);
        partition.served = served;
        state.assignment.mark_ready(self.id);
        drop(state);
        self.shared.deliverable.notify_waiters();
        // Wake the tasks that wait for the consumer's memory pool, because a decoder that waits for memory can get it by
        // evicting the batches that were just queued.
        self.shared.account.pool.wake();
        Ok(())
    }

    /// The `buffer.memory` that the batch needs. For a compressed batch this is a lower bound, because the
    /// size of its records is unknown.
    fn needed_bytes(&self, header: &BatchHeader) -> usize {
        let size = header.size_bytes();
        match header.compression() {
            Ok(Codec::None) => MemoryPool::exact_cost(size),
            _ => size + size / 4 + (4 << 20),
        }
    }

    pub(super) fn fail(&self, last_offset: i64, reason: String) {
        self.stop(Error::UnreadableBatch {
            partition: self.id.clone(),
            base_offset: self.end.offset,
            last_offset,
            reason,
        });
    }

    fn stop(&self, error: Error) {
        self.shared.update(|assignment| {
            if assignment.current(self.id, self.version).is_some() {
                assignment.stop(self.id, Stop::Failed(error));
            }
        });
    }
}
