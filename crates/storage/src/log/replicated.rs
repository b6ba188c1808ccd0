//! Appends of a follower: the leader's bytes as they are, several batches with one write.
//!
//! The leader has accepted these batches, so only what would corrupt this log is refused: a wrong CRC, offsets that go
//! back, and a leader epoch above the one that was fetched under (KAFKA-18723). Input is untrusted.

use std::io::IoSlice;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, checksum};
use weir_protocol::records::{
    BatchHeader, CRC_COVERED_START, Crc32c, FetchedBatchError, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES,
    MAGIC_POSITION, check_fetched_batch,
};

use crate::config::LogConfig;
use crate::error::StorageError;
use crate::log::body::Body;
use crate::log::{Log, Writer};
use crate::segment::scan::parse_old;
use crate::sync::MutexGuard;
use crate::sync::rank::WRITER;

/// The result of a follower's append.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Replicated {
    /// Bytes of the batches that were appended.
    pub size_bytes: usize,
    /// The batches await a sync, so the follower must flush before its next fetch acknowledges them.
    pub needs_flush: bool,
}

/// The size of the batch of any magic that `bytes` begin with; `None` if they end before its length does. A negative
/// length counts as 0, which an append refuses.
pub fn batch_size_bytes(bytes: &[u8]) -> Option<usize> {
    let length = i32::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    Some(LOG_OVERHEAD_BYTES + length.max(0) as usize)
}

/// Iterates over the complete batches at the start of `bytes`.
fn whole_batches(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (batch, rest) = bytes.split_at_checked(batch_size_bytes(bytes)?)?;
        bytes = rest;
        Some(batch)
    })
}

fn header_of(batch: &[u8]) -> Result<BatchHeader, String> {
    let header = match batch.get(MAGIC_POSITION) {
        Some(0 | 1) => parse_old(batch).map(|(header, _)| Ok(header)),
        _ => BatchHeader::parse_prefix(batch),
    };
    header
        .ok_or_else(|| format!("its {} bytes are not a record batch", batch.len()))?
        .map_err(|error| error.to_string())
}

fn has_right_crc(header: &BatchHeader, batch: &[u8]) -> bool {
    match header.magic {
        0 | 1 => checksum(CrcAlgorithm::Crc32IsoHdlc, &batch[MAGIC_POSITION..]) == u64::from(header.crc),
        _ => Crc32c::of(&batch[CRC_COVERED_START..]) == header.crc,
    }
}

/// Checks the header fields that the CRC does not protect. `next_offset` is the offset after the previous batch.
pub(super) fn check_header(header: &BatchHeader, next_offset: i64, leader_epoch: i32) -> Result<(), String> {
    let (offset, delta, epoch) =
        (header.base_offset, header.last_offset_delta, header.partition_leader_epoch);
    let has_valid_end = delta >= 0 && offset.checked_add(i64::from(delta) + 1).is_some();
    match check_fetched_batch(leader_epoch, next_offset, epoch, offset) {
        Ok(()) if has_valid_end => Ok(()),
        Ok(()) | Err(FetchedBatchError::Overlaps) => {
            Err(format!("its base offset is {offset} and its last offset delta {delta}"))
        }
        Err(FetchedBatchError::LaterEpoch) => {
            Err(format!("offset {offset} has leader epoch {epoch}, but was fetched under {leader_epoch}"))
        }
    }
}

impl Log {
    /// Appends the whole batches at the beginning of `bytes`, which were fetched under `leader_epoch`. Offsets may have
    /// gaps. It stops before an invalid batch, which is an error only when it comes first.
    ///
    /// # Errors
    /// [`StorageError::InvalidBatch`]; [`StorageError::UnexpectedOffset`] for a batch below the log end; disk errors as
    /// in [`Self::append_as_leader`], after which some of the batches may be in the log.
    pub fn append_replicated(
        &self,
        bytes: &[u8],
        leader_epoch: i32,
        now_ms: i64,
    ) -> Result<Replicated, StorageError> {
        let (mut size_bytes, mut first, mut next_offset, mut has_gap) = (0, None, 0, false);
        for batch in whole_batches(bytes) {
            let checked = header_of(batch).and_then(|header| {
                if !has_right_crc(&header, batch) {
                    return Err(format!("the CRC of the batch at offset {} is wrong", header.base_offset));
                }
                check_header(&header, next_offset, leader_epoch).map(|()| header)
            });
            match checked {
                Ok(header) => {
                    has_gap |= first.is_some() && header.base_offset > next_offset;
                    (first, next_offset) = (first.or(Some(header)), header.next_offset());
                }
                Err(reason) if first.is_none() => return Err(self.invalid(reason)),
                Err(_) => break,
            }
            size_bytes += batch.len();
        }
        let Some(first) = first else { return Ok(Replicated::default()) };
        let config = self.config();
        let _reserve = self.reserve_for_appends();
        let mut writer = self.begin_replicated(&first, &config, now_ms)?;
        if has_gap {
            self.expect_gap(&mut writer, now_ms)?;
        }
        let mut rest = &bytes[..size_bytes];
        while !rest.is_empty() {
            rest = &rest[self.append_run(&mut writer, rest, &config, now_ms)?..];
        }
        Ok(self.end_replicated(size_bytes, now_ms))
    }

    pub(super) fn begin_replicated(
        &self,
        first: &BatchHeader,
        config: &LogConfig,
        now_ms: i64,
    ) -> Result<MutexGuard<'_, Writer, WRITER>, StorageError> {
        let log_end = self.log_end_offset().get();
        // An empty follower starts at the leader's log start offset, which DeleteRecords can leave inside a batch. The first
        // fetched batch may therefore begin below the follower's log end.
        if (first.base_offset + 1..first.next_offset()).contains(&log_end)
            && self.log_start_offset().get() == log_end
        {
            self.truncate_fully_and_start_at(first.base_offset, now_ms)?;
        }
        self.free_segment_for_deferred_roll(config, now_ms);
        let mut writer = self.writer.lock();
        self.ensure_writable(&mut writer, now_ms)?;
        let expected = self.log_end_offset().get();
        if first.base_offset < expected {
            let topic_partition = self.topic_partition.clone();
            return Err(StorageError::UnexpectedOffset {
                topic_partition,
                offset: first.base_offset,
                expected,
            });
        }
        if first.base_offset > expected {
            self.expect_gap(&mut writer, now_ms)?;
        }
        // Drop any leader epoch that this broker led without writing a batch, because it may be higher than the epochs of
        // the fetched batches.
        self.truncate_epochs(&mut writer, expected)?;
        Ok(writer)
    }

    pub(super) fn end_replicated(&self, size_bytes: usize, now_ms: i64) -> Replicated {
        self.shared.producer_ids.evict_above_cap(now_ms);
        Replicated { size_bytes, needs_flush: self.awaits_sync() }
    }

    /// Appends as many of the verified `batches` as fit in one segment, and returns their size in bytes.
    fn append_run(
        &self,
        writer: &mut Writer,
        batches: &[u8],
        config: &LogConfig,
        now_ms: i64,
    ) -> Result<usize, StorageError> {
        let parsed = |bytes| whole_batches(bytes).map_while(|batch| Some((header_of(batch).ok()?, batch)));
        let mut run_bytes = 0;
        for (header, batch) in parsed(batches) {
            if run_bytes == 0 {
                self.roll_before_append(writer, &header, now_ms, config)?;
            } else if !self.can_follow_unwritten(writer, run_bytes as u64, &header, now_ms, config) {
                break;
            }
            run_bytes += batch.len();
        }
        let (run, segment) = (&batches[..run_bytes], Arc::clone(&writer.active));
        self.write_at_end(writer, (&segment, 0), run, Body::Memory(&[]), config)
            .map_err(|error| self.note_failure(writer, "append", error, now_ms))?;
        for (header, batch) in parsed(run) {
            let body = [IoSlice::new(batch.get(HEADER_SIZE_BYTES..).unwrap_or_default())];
            let marker = Body::Memory(&body).marker(&header)?;
            self.index_abort(writer, &header, marker.as_ref(), now_ms)?;
            self.publish_batch(writer, &header, batch.len() as u64, marker.as_ref(), now_ms, config);
        }
        Ok(run_bytes)
    }

    /// Prepares for fetched batches that leave an offset gap. The leader's log may have been compacted under settings that this
    /// broker never saw.
    fn expect_gap(&self, writer: &mut Writer, now_ms: i64) -> Result<(), StorageError> {
        if self.is_contiguous() {
            tracing::info!(partition = %self.topic_partition, "the leader's offsets have a gap; treating the log as compacted");
        }
        self.prepare_for_gaps().map_err(|error| self.note_failure(writer, "append", error, now_ms))
    }
}
