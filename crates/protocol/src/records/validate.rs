//! Validates a batch before it is appended: the checks of Kafka's log validator for magic 2, in one pass.
//!
//! The work can be done while the bytes arrive ([`BatchValidator`]) or afterwards ([`validate`]). An uncompressed body is
//! validated and checksummed in the same pass; a compressed one is checksummed as it arrives and decompressed at the end,
//! through a fixed window.

use std::io::IoSlice;
use std::ops::ControlFlow;

use super::crc::Crc32c;
use super::header::{BatchHeader, NO_TIMESTAMP, TimestampType};
use super::inflate::{Rules, Source};
use super::scratch::Scratch;
use super::walk::{RecordMeta, Visitor, Walk};
use super::{BatchError, Body, Codec, InflateLimits, RecordError, RefusedBecause};

/// How many refused records of one batch are listed; all are counted.
pub(crate) const MAX_RECORD_ERRORS: usize = 16;

/// The origin of a record batch, which decides the rules that it is validated against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Origin {
    /// A producer: base offset 0, offset deltas 0, 1, 2…, no control batch, sequences where there is a producer id,
    /// no broker-set attribute, and the topic's rules on keys and timestamps. Other offset deltas of a compressed batch
    /// are reported ([`BatchSummary::offset_deltas_differ`]): some clients do not set them, and Kafka writes such a batch
    /// again. Kafka stores those of an uncompressed one unchanged, which breaks readers; here it is refused.
    #[default]
    Client,
    /// The batch comes from a coordinator of this broker. It is checked as for [`Self::Client`], but control batches are
    /// allowed and the topic's timestamp rules do not apply.
    Coordinator,
    /// The batch comes from a log or another replica. Its offset deltas increase but may have gaps from compaction, it may
    /// be empty, and the topic's rules do not apply.
    Log,
}

/// What the validation of a batch checks in addition to its format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValidateOptions {
    /// The origin of the batch, which decides the rules that it is validated against.
    pub origin: Origin,
    /// Compacted topic: every record must have a key.
    pub key_required: bool,
    /// The topic's `message.timestamp.type`; under [`TimestampType::LogAppendTime`] record timestamps are not checked.
    pub timestamp_type: TimestampType,
    /// The broker's clock, ms since the epoch.
    pub now_ms: i64,
    /// `message.timestamp.before.max.ms`: how much older than `now_ms` a record may be.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how much newer than `now_ms` a record may be.
    pub timestamp_after_max_ms: i64,
    /// The limits on decompressing the batch.
    pub limits: InflateLimits,
}

impl Default for ValidateOptions {
    /// The default options validate a client's batch, with keys optional, CreateTime and no limits on timestamps.
    fn default() -> Self {
        Self {
            origin: Origin::Client,
            key_required: false,
            timestamp_type: TimestampType::CreateTime,
            now_ms: 0,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: i64::MAX,
            limits: InflateLimits::default(),
        }
    }
}

/// A summary of a record batch that has passed validation, such as its codec, record count and decompressed size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchSummary {
    /// The body's codec.
    pub codec: Codec,
    /// The number of records in the batch.
    pub record_count: u32,
    /// Bytes of all records, decompressed.
    pub records_size_bytes: u64,
    /// Largest record timestamp ([`NO_TIMESTAMP`] if there is none); under LogAppendTime the header's.
    pub max_timestamp: i64,
    /// Offset delta of the first record with the largest timestamp. Time indexes use the batch's last offset instead (as
    /// Kafka 4.x: an index entry must not be lower than any offset with that timestamp in the batch).
    pub offset_delta_of_max_timestamp: i32,
    /// Whether the batch header's `max_timestamp` differs from the largest record timestamp. The header must then be
    /// corrected before the append ([`BatchHeader::correct_max_timestamp`]), as Kafka does.
    pub max_timestamp_differs: bool,
    /// Whether this is a client's compressed batch whose offset deltas are not 0, 1, 2… The records must then be renumbered
    /// before the append ([`Rewrite::renumbers`](super::Rewrite::renumbers)).
    pub offset_deltas_differ: bool,
}

/// Validates a batch that is in memory. Input is untrusted. Allocates nothing for an uncompressed batch; for a
/// compressed one `scratch` grows by at most [`working_memory_bytes`](super::working_memory_bytes).
///
/// # Errors
/// The first thing that is wrong, where a CRC mismatch outranks everything in the body: the content of a corrupt batch is
/// not its sender's fault.
pub fn validate(
    header: &BatchHeader,
    body: &[IoSlice<'_>],
    options: &ValidateOptions,
    scratch: &mut Scratch,
) -> Result<BatchSummary, BatchError> {
    let mut validator = BatchValidator::new(header, options)?;
    for slice in body {
        validator.update(slice);
    }
    validator.finish(body, scratch)
}

/// The bytes of records that can be decompressed and validated within a few milliseconds, however small the records are.
pub(crate) const SHORT_INFLATED_BYTES: u64 = 4 << 20;

/// Validates one record batch incrementally, as the bytes of its body arrive.
#[derive(Debug, Clone)]
pub struct BatchValidator {
    header: BatchHeader,
    codec: Codec,
    limits: InflateLimits,
    rules: Rules,
    crc: Crc32c,
    walk: Walk,
    checks: Checks,
    /// The first error found in the records. It is reported only once the CRC is known to be right.
    failed: Option<BatchError>,
    body_bytes: u64,
}

impl BatchValidator {
    /// Starts validating a batch by checking its header. The caller supplies the body afterwards.
    ///
    /// # Errors
    /// What is wrong with the header. The CRC is not known yet, so the cause may also be corruption. Either way only this
    /// batch is rejected.
    pub fn new(header: &BatchHeader, options: &ValidateOptions) -> Result<Self, BatchError> {
        let codec = header.compression()?;
        check_header(header, options.origin)?;
        let mut crc = Crc32c::new();
        crc.update(&header.crc_covered_bytes());
        Ok(Self {
            header: *header,
            codec,
            limits: options.limits,
            rules: if options.origin == Origin::Log { Rules::Stored } else { Rules::Produced },
            crc,
            walk: Walk::new(header.record_count as u32),
            checks: Checks::new(header, options),
            failed: None,
            body_bytes: 0,
        })
    }

    /// Applies `max.decompressed.message.bytes`: as in Kafka, a limit on each record of a compressed batch, without the
    /// record's length field.
    #[must_use]
    pub fn max_decompressed_record_bytes(mut self, limit: usize) -> Self {
        if self.codec != Codec::None {
            self.walk.max_record_bytes = limit;
        }
        self
    }

    /// Passes the next bytes of the batch body to the validator. The body may be split anywhere.
    pub fn update(&mut self, bytes: &[u8]) {
        self.crc.update(bytes);
        self.body_bytes += bytes.len() as u64;
        if self.codec == Codec::None
            && self.failed.is_none()
            && let Err(error) = self.walk.feed(bytes, &mut self.checks)
        {
            self.failed = Some(error);
        }
    }

    /// Ends the validation. `body` is read only if it is compressed; it must hold the bytes given to `update`.
    ///
    /// # Errors
    /// As [`validate`].
    pub(crate) fn finish(
        self,
        body: &[IoSlice<'_>],
        scratch: &mut Scratch,
    ) -> Result<BatchSummary, BatchError> {
        self.finish_with(body, scratch, |rest| rest())
    }

    /// As [`BatchValidator::finish`], but since a small body may take seconds to decompress, the work after the first
    /// [`SHORT_INFLATED_BYTES`] is handed to `run_long`, which must run it.
    ///
    /// # Errors
    /// As [`validate`].
    pub fn finish_with(
        self,
        body: &[IoSlice<'_>],
        scratch: &mut Scratch,
        run_long: impl FnOnce(&mut dyn FnMut()),
    ) -> Result<BatchSummary, BatchError> {
        self.complete(Body::from_slices(body), scratch, run_long)
    }

    /// As [`BatchValidator::finish`], for any body and under `limits` instead of those of the options. The validator is
    /// unchanged, so a batch that exceeds a limit can be tried again with more time or memory.
    ///
    /// # Errors
    /// As [`validate`], or a failed read.
    pub fn try_finish(
        &self,
        body: Body<'_>,
        limits: &InflateLimits,
        scratch: &mut Scratch,
    ) -> Result<BatchSummary, BatchError> {
        Self { limits: *limits, ..self.clone() }.complete(body, scratch, |rest| rest())
    }

    fn complete(
        mut self,
        body: Body<'_>,
        scratch: &mut Scratch,
        run_long: impl FnOnce(&mut dyn FnMut()),
    ) -> Result<BatchSummary, BatchError> {
        let expected = self.header.body_size_bytes() as u64;
        if self.body_bytes != expected {
            return Err(BatchError::BodyLength { found: self.body_bytes, expected });
        }
        let computed = self.crc.value();
        if computed != self.header.crc {
            return Err(BatchError::Crc { stored: self.header.crc, computed });
        }
        if let Some(error) = self.failed {
            return Err(error);
        }
        let mut records_size_bytes = self.body_bytes;
        let body_codec = self.header.body_codec()?;
        if body_codec != Codec::None {
            let mut source = Source::new(body_codec, body, self.rules, &self.limits, scratch)?;
            if !self.walk_inflated(&mut source, SHORT_INFLATED_BYTES)? {
                let mut rest = Ok(true);
                run_long(&mut || rest = self.walk_inflated(&mut source, u64::MAX));
                rest?;
            }
            records_size_bytes = source.inflated_bytes();
        }
        self.walk.finish()?;
        self.checks.finish()?;
        Ok(self.checks.summary(&self.header, self.codec, records_size_bytes))
    }

    /// Decompresses and validates records until about `until` bytes are decompressed. Returns whether the batch body has
    /// ended.
    fn walk_inflated(&mut self, source: &mut Source<'_, '_>, until: u64) -> Result<bool, BatchError> {
        while source.inflated_bytes() < until {
            let piece = source.fill()?;
            if piece.is_empty() {
                return Ok(true);
            }
            let length = piece.len();
            self.walk.feed(piece, &mut self.checks)?;
            source.consume(length);
        }
        Ok(false)
    }
}

fn check_header(header: &BatchHeader, origin: Origin) -> Result<(), BatchError> {
    let refuse = |what, value| Err(BatchError::HeaderField { what, value });
    if header.record_count < 0 {
        return refuse("record count is negative", i64::from(header.record_count));
    }
    if header.last_offset_delta < 0 {
        return refuse("last offset delta is negative", i64::from(header.last_offset_delta));
    }
    if origin == Origin::Log {
        if header.base_offset < 0 {
            return refuse("base offset is negative", header.base_offset);
        }
        if header.base_offset.checked_add(i64::from(header.last_offset_delta)).is_none() {
            return refuse("last offset overflows, base offset", header.base_offset);
        }
        if i64::from(header.record_count) > i64::from(header.last_offset_delta) + 1 {
            return Err(BatchError::OffsetRange {
                last_offset_delta: header.last_offset_delta,
                record_count: header.record_count,
            });
        }
        return Ok(());
    }
    if header.base_offset != 0 {
        return refuse("base offset of a produced batch must be 0", header.base_offset);
    }
    if header.record_count == 0 {
        return refuse("record count of a produced batch must be positive", 0);
    }
    if header.last_offset_delta != header.record_count - 1 {
        return Err(BatchError::OffsetRange {
            last_offset_delta: header.last_offset_delta,
            record_count: header.record_count,
        });
    }
    if header.has_producer_id() && header.base_sequence < 0 && !header.is_control() {
        return refuse(
            "base sequence of a batch with a producer id must not be negative",
            header.base_sequence.into(),
        );
    }
    if header.has_producer_id() && header.producer_epoch < 0 {
        return refuse(
            "producer epoch of a batch with a producer id must not be negative",
            header.producer_epoch.into(),
        );
    }
    if origin == Origin::Client {
        if header.is_control() {
            return refuse(
                "clients are not allowed to write control batches, attributes",
                header.attributes.into(),
            );
        }
        if header.is_transactional() && !header.has_producer_id() {
            return refuse("a transactional batch needs a producer id", header.producer_id);
        }
        if header.timestamp_type() == TimestampType::LogAppendTime || header.delete_horizon().is_some() {
            return refuse(
                "only brokers set timestamp type and delete horizon, attributes",
                header.attributes.into(),
            );
        }
    }
    Ok(())
}

/// Earliest and latest accepted timestamp. `i64::MAX`, Kafka's default, means no limit.
fn accepted_range(now_ms: i64, before_max_ms: i64, after_max_ms: i64) -> (i64, i64) {
    let earliest = if before_max_ms == i64::MAX { i64::MIN } else { now_ms.saturating_sub(before_max_ms) };
    (earliest, now_ms.saturating_add(after_max_ms))
}

/// The state of the checks on each record of a batch. They take a few comparisons, and allocate only if a record is
/// rejected.
#[derive(Debug, Clone)]
struct Checks {
    consecutive: bool,
    /// Offset deltas should be consecutive, but a deviation is reported instead of rejected.
    tolerant: bool,
    offset_deltas_differ: bool,
    last_offset_delta: i32,
    /// The offset delta expected of the next record if deltas must be consecutive, and otherwise the smallest legal one.
    next_offset_delta: i64,
    key_required: bool,
    base_timestamp: i64,
    /// Records whose timestamp delta lies in this range need no further timestamp check.
    delta_range: std::ops::RangeInclusive<i64>,
    now_ms: i64,
    /// The earliest and the latest accepted record timestamp. With `None`, the only rule is that base timestamp plus delta
    /// must not overflow.
    timestamp_limits_ms: Option<(i64, i64)>,
    max_delta: i64,
    max_delta_at: i32,
    errors: Vec<RecordError>,
    error_count: u32,
}

impl Checks {
    fn new(header: &BatchHeader, options: &ValidateOptions) -> Self {
        let limited = options.origin == Origin::Client && options.timestamp_type == TimestampType::CreateTime;
        let (earliest, latest) = if limited {
            accepted_range(options.now_ms, options.timestamp_before_max_ms, options.timestamp_after_max_ms)
        } else {
            (i64::MIN, i64::MAX)
        };
        // Saturating subtraction ensures that base timestamp plus delta fits in an i64 for every accepted timestamp delta.
        let base = header.base_timestamp;
        let delta_range = earliest.saturating_sub(base)..=latest.saturating_sub(base);
        Self {
            consecutive: options.origin != Origin::Log,
            tolerant: options.origin == Origin::Client
                && header.body_codec().is_ok_and(|codec| codec != Codec::None),
            offset_deltas_differ: false,
            last_offset_delta: header.last_offset_delta,
            next_offset_delta: 0,
            key_required: options.key_required && options.origin != Origin::Log,
            base_timestamp: base,
            delta_range,
            now_ms: options.now_ms,
            timestamp_limits_ms: limited
                .then_some((options.timestamp_before_max_ms, options.timestamp_after_max_ms)),
            max_delta: i64::MIN,
            max_delta_at: -1,
            errors: Vec::new(),
            error_count: 0,
        }
    }

    #[cold]
    fn bad_offset(&self, meta: RecordMeta) -> BatchError {
        BatchError::OffsetDelta {
            index: meta.index,
            found: meta.offset_delta,
            expected: i32::try_from(self.next_offset_delta).unwrap_or(i32::MAX).min(self.last_offset_delta),
        }
    }

    #[cold]
    fn odd_timestamp(&mut self, meta: RecordMeta) -> Result<(), BatchError> {
        let Some(timestamp) = self.base_timestamp.checked_add(meta.timestamp_delta) else {
            let fault = super::RecordFault::Overflow { field: super::Field::Timestamp };
            return Err(BatchError::Record { index: meta.index, fault });
        };
        if let Some((before, after)) = self.timestamp_limits_ms
            && timestamp != NO_TIMESTAMP
        {
            let (earliest, latest) = accepted_range(self.now_ms, before, after);
            if !(earliest..=latest).contains(&timestamp) {
                self.refuse(meta, RefusedBecause::TimestampOutOfRange { timestamp, earliest, latest });
            }
        }
        Ok(())
    }

    #[cold]
    fn refuse(&mut self, meta: RecordMeta, fault: RefusedBecause) {
        self.error_count += 1;
        if self.errors.len() < MAX_RECORD_ERRORS {
            self.errors.push(RecordError { batch_index: meta.index as i32, fault });
        }
    }

    fn finish(&mut self) -> Result<(), BatchError> {
        if self.error_count == 0 {
            return Ok(());
        }
        Err(BatchError::RecordsRefused { errors: std::mem::take(&mut self.errors), total: self.error_count })
    }

    fn summary(&self, header: &BatchHeader, codec: Codec, records_size_bytes: u64) -> BatchSummary {
        let append_time = header.timestamp_type() == TimestampType::LogAppendTime;
        let (max_timestamp, offset_delta_of_max_timestamp) = if append_time {
            (header.max_timestamp, 0)
        } else if self.max_delta_at < 0 {
            // A batch without records keeps the maximum timestamp in its header, from the time when it had records.
            (header.max_timestamp, header.last_offset_delta)
        } else {
            // Timestamps below `NO_TIMESTAMP` count as none, as in Kafka.
            let largest = self.base_timestamp.saturating_add(self.max_delta);
            (largest.max(NO_TIMESTAMP), self.max_delta_at)
        };
        BatchSummary {
            codec,
            record_count: header.record_count as u32,
            records_size_bytes,
            max_timestamp,
            offset_delta_of_max_timestamp,
            max_timestamp_differs: max_timestamp != header.max_timestamp,
            offset_deltas_differ: self.offset_deltas_differ,
        }
    }
}

impl Visitor for Checks {
    #[inline(always)]
    fn record(&mut self, meta: RecordMeta) -> Result<ControlFlow<()>, BatchError> {
        let delta = i64::from(meta.offset_delta);
        let fits = if self.consecutive {
            delta == self.next_offset_delta
        } else {
            delta >= self.next_offset_delta && meta.offset_delta <= self.last_offset_delta
        };
        if !fits {
            if !self.tolerant {
                return Err(self.bad_offset(meta));
            }
            self.offset_deltas_differ = true;
        }
        self.next_offset_delta = if self.tolerant { self.next_offset_delta } else { delta } + 1;
        if self.key_required && !meta.has_key {
            // As in Kafka, a record that is rejected for a missing key gets no further checks.
            self.refuse(meta, RefusedBecause::MissingKey);
        } else if !self.delta_range.contains(&meta.timestamp_delta) {
            self.odd_timestamp(meta)?;
        }
        if meta.timestamp_delta > self.max_delta || self.max_delta_at < 0 {
            self.max_delta = meta.timestamp_delta;
            self.max_delta_at = if self.tolerant { meta.index as i32 } else { meta.offset_delta };
        }
        Ok(ControlFlow::Continue(()))
    }

    fn may_pass(&self, last: RecordMeta) -> u32 {
        // After an error or an unexpected offset delta, the fast path is off, so that each record is checked and
        // reported.
        if self.error_count > 0 || self.offset_deltas_differ {
            return 0;
        }
        u32::try_from(self.last_offset_delta - last.offset_delta).unwrap_or(0)
    }

    fn passed(&mut self, count: u32) {
        self.next_offset_delta += i64::from(count);
    }
}
