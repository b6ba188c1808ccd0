//! A follower's append of a batch that is too large for memory. Its parts go straight into the active segment.
//!
//! The parts lie after the segment's size, so no reader sees them, and a crash leaves them as a torn write. The writer lock is
//! held for one part at a time. Any other change of the log's end truncates the parts, and the batch must be fetched again.

use std::io::IoSlice;
use std::sync::{Arc, Weak};

use weir_protocol::records::{BatchHeader, CRC_COVERED_START, Crc32c, HEADER_SIZE_BYTES};

use crate::error::StorageError;
use crate::log::body::Body;
use crate::log::replicated::{Replicated, check_header};
use crate::log::{Log, Writer};
use crate::producer::control::MARKER_WINDOW_BYTES;

/// What the active segment's file has after its last batch.
#[derive(Debug)]
pub(super) enum Excess {
    None,
    /// A failed write may have left bytes.
    Torn,
    /// The parts of a [`PartialBatch`], which was abandoned if it no longer exists.
    Partial(Weak<()>),
}

impl Excess {
    pub(super) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Partial(batch) if batch.strong_count() == 0)
    }
}

/// A batch that a follower has begun to write, created by [`Log::begin_partial`]. Dropping it abandons the batch.
#[derive(Debug)]
pub struct PartialBatch {
    header: BatchHeader,
    crc: Crc32c,
    body_bytes: usize,
    /// The beginning of a control batch's body.
    marker: Vec<u8>,
    identity: Arc<()>,
}

impl PartialBatch {
    /// The number of bytes of the body that are still to be written.
    pub fn missing_bytes(&self) -> usize {
        self.header.body_size_bytes() - self.body_bytes
    }
}

impl Log {
    /// Writes the header of a batch that was fetched under `leader_epoch`. [`Self::write_part`] writes its body.
    ///
    /// # Errors
    /// As [`Self::append_replicated`].
    pub fn begin_partial(
        &self,
        header: &BatchHeader,
        leader_epoch: i32,
        now_ms: i64,
    ) -> Result<PartialBatch, StorageError> {
        check_header(header, 0, leader_epoch).map_err(|reason| self.invalid(reason))?;
        let (config, bytes) = (self.config(), header.to_bytes());
        let _reserve = self.reserve_for_appends();
        let mut writer = self.begin_replicated(header, &config, now_ms)?;
        // A new segment begins at the log end even before a gap, because the log continues there if the batch is abandoned.
        let base_offset = self.log_end_offset().get();
        let from_log_end = i32::try_from(header.last_offset() - base_offset)
            .map_or(*header, |last_offset_delta| BatchHeader { base_offset, last_offset_delta, ..*header });
        self.roll_before_append(&mut writer, &from_log_end, now_ms, &config)?;
        let segment = Arc::clone(&writer.active);
        self.write_at_end(&mut writer, (&segment, 0), &bytes, Body::Memory(&[]), &config)
            .map_err(|error| self.note_failure(&mut writer, "append", error, now_ms))?;
        let (identity, mut crc) = (Arc::new(()), Crc32c::new());
        crc.update(&bytes[CRC_COVERED_START..]);
        writer.excess = Excess::Partial(Arc::downgrade(&identity));
        Ok(PartialBatch { header: *header, crc, body_bytes: 0, marker: Vec::new(), identity })
    }

    /// Writes the next part of a batch's body. Returns `false` if the log's end has changed since the batch was begun.
    ///
    /// # Errors
    /// As [`Self::append_replicated`].
    pub fn write_part(
        &self,
        batch: &mut PartialBatch,
        part: &[u8],
        now_ms: i64,
    ) -> Result<bool, StorageError> {
        if part.len() > batch.missing_bytes() {
            return Err(self.invalid("its body is longer than its header declares".to_owned()));
        }
        batch.crc.update(part);
        if batch.header.is_control() {
            batch.marker.extend(part.iter().take(MARKER_WINDOW_BYTES - batch.marker.len()));
        }
        let (config, _reserve) = (self.config(), self.reserve_for_appends());
        let mut writer = self.writer.lock();
        if !self.can_continue(&mut writer, batch)? {
            return Ok(false);
        }
        let (segment, written) = (Arc::clone(&writer.active), (HEADER_SIZE_BYTES + batch.body_bytes) as u64);
        if let Err(error) =
            self.write_at_end(&mut writer, (&segment, written), part, Body::Memory(&[]), &config)
        {
            self.discard_partial(&mut writer);
            return Err(self.note_failure(&mut writer, "append", error, now_ms));
        }
        batch.body_bytes += part.len();
        Ok(true)
    }

    /// Checks the CRC of a batch whose body is written, and adds it to the log. Returns `None` if the log's end has changed
    /// since the batch was begun.
    ///
    /// # Errors
    /// As [`Self::append_replicated`].
    pub fn finish_partial(
        &self,
        batch: PartialBatch,
        now_ms: i64,
    ) -> Result<Option<Replicated>, StorageError> {
        let (config, header, _reserve) = (self.config(), &batch.header, self.reserve_for_appends());
        let marker = Body::Memory(&[IoSlice::new(&batch.marker)]).marker(header)?;
        let mut writer = self.writer.lock();
        if !self.can_continue(&mut writer, &batch)? {
            return Ok(None);
        }
        if batch.missing_bytes() > 0 || batch.crc.value() != header.crc {
            self.discard_partial(&mut writer);
            return Err(
                self.invalid(format!("the CRC of the batch at offset {} is wrong", header.base_offset))
            );
        }
        writer.excess = Excess::None;
        self.index_abort(&mut writer, header, marker.as_ref(), now_ms)?;
        self.publish_batch(&mut writer, header, header.size_bytes() as u64, marker.as_ref(), now_ms, &config);
        Ok(Some(self.end_replicated(header.size_bytes(), now_ms)))
    }

    fn can_continue(&self, writer: &mut Writer, batch: &PartialBatch) -> Result<bool, StorageError> {
        self.ensure_in_service(writer)?;
        self.ensure_consistent(writer)?;
        let is_current =
            matches!(&writer.excess, Excess::Partial(it) if it.as_ptr() == Arc::as_ptr(&batch.identity));
        Ok(is_current && self.log_dir.is_online())
    }

    /// Truncates the parts of a batch. If that fails, the next append tries again.
    pub(super) fn discard_partial(&self, writer: &mut Writer) {
        if let Excess::Partial(_) = writer.excess {
            writer.excess = Excess::Torn;
            let _ = self.trim_active_segment(writer);
        }
    }
}
