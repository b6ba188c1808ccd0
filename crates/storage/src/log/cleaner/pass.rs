//! One pass of the cleaner over one log: maps the dirty keys, groups the segments and decides what stays of each batch.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use weir_budget::{Budget, BudgetError, Holder};
use weir_protocol::records::{BatchError, BatchHeader, HEADER_SIZE_BYTES, READ_WINDOW_BYTES};

use super::filter::{Filter, STAGING_BYTES, Selected, emptied};
use super::key_map::KeyMap;
use super::output::{OUTPUT_BYTES, Output};
use super::records::StoredBody;
use super::transactions::{Ended, Transactions};
use super::{CleanerConfig, CleanerError, CleanerStats};
use crate::error::{IoContext, StorageError};
use crate::fs::file_handles::Access;
use crate::log::Log;
use crate::log::abort_check::STEP_BYTES;
use crate::producer::control::{ControlMarker, MarkerType};
use crate::segment::offset_index::INDEX_SUFFIX;
use crate::segment::scan::{ScanError, Scanner, StoredBatch};
use crate::segment::time_index::TIME_INDEX_SUFFIX;
use crate::segment::{Find, LOG_SUFFIX, Segment, transaction_index};

/// A batch up to this size is read into memory once and processed there.
const WINDOW_BYTES: usize = 128 << 10;
/// The total buffer memory of a cleaner pass. It covers two segment scans at once (one with a small buffer), one more read
/// buffer for a batch too large for its scan's buffer, and the buffers for staging and output.
const BUFFER_BYTES: usize = WINDOW_BYTES + 2 * READ_WINDOW_BYTES + STAGING_BYTES + OUTPUT_BYTES;
/// The most segments merged into one. It bounds the number of renames during which readers and writers must wait.
const MAX_GROUP_SEGMENTS: usize = 128;

impl Log {
    /// Runs one pass over the cleanable section, whether or not it is due. If the keys do not fit the map, it cleans up to
    /// the first that does not, and the log stays due. Call it from one thread at a time.
    ///
    /// All memory is leased from `memory`. `pace` is called with the bytes read and written; it may sleep, and stops the pass by
    /// returning false.
    ///
    /// # Errors
    /// See [`CleanerError`]. No error loses a record.
    pub fn clean(
        &self,
        config: &CleanerConfig,
        memory: &Budget,
        now_ms: i64,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<CleanerStats, CleanerError> {
        if self.has_stuck_swap() {
            let reason = "a segment swap failed halfway; fix the disk and restart the broker to complete it";
            return Err(StorageError::corrupt(&self.dir, reason).into());
        }
        // Read the log's truncation count under the lock that a truncation holds, so that the count includes no truncation
        // that is still in progress.
        let truncations =
            self.lock_paths().map(|_paths| self.cleaning.truncations.load(Ordering::Acquire))?;
        let backlog = self.cleaner_backlog(config, now_ms)?;
        let dirty = backlog.first_dirty_offset..backlog.end_offset;
        if dirty.is_empty() {
            return Ok(CleanerStats { end_offset: dirty.start, ..CleanerStats::default() });
        }
        // The markers that decide the dirty section's transactions may be after the recovery point. If a power failure took a
        // commit marker, the records that its transaction has superseded would be lost.
        if self.producer_count() > 0 {
            self.flush(now_ms).map_err(|error| match error {
                StorageError::Closed { .. } => CleanerError::Interrupted,
                error => error.into(),
            })?;
        }
        let mut lease = memory.try_lease(BUFFER_BYTES as u64, Holder::new("buffers and key map", 0))?;
        let max_map_bytes = config.max_map_bytes.min(memory.available() / 2);
        let keys = (dirty.end - dirty.start) as u64;
        let map = KeyMap::new(dirty.start, keys, max_map_bytes, config.map_load_factor, |bytes| {
            lease.try_grow(bytes)
        })?;
        self.integrity.mark_compacted();
        self.cleaning.checkpoint.fetch_max(0, Ordering::AcqRel);
        // Set a new target offset for cleaning only once the previous one is reached. Otherwise a busy log would always need
        // another pass.
        if self.cleaning.target.load(Ordering::Acquire) <= dirty.start {
            self.cleaning.target.store(dirty.end, Ordering::Release);
        }
        let mut pass = Pass {
            log: self,
            map,
            filter: Filter::new(&self.log_dir, memory),
            transactions: Transactions::new(self, memory),
            now_ms,
            delete_horizon_ms: now_ms.saturating_add(config.delete_retention_ms),
            truncations,
            pace,
            stats: CleanerStats { end_offset: dirty.end, ..CleanerStats::default() },
        };
        let segments = self.all_segments();
        let cleaned = pass.run(&segments, dirty, memory);
        let _no_truncation = self.lock_paths()?;
        if self.cleaning.truncations.load(Ordering::Acquire) != truncations {
            return Err(CleanerError::Interrupted);
        }
        cleaned?;
        self.cleaning.checkpoint.store(pass.stats.end_offset, Ordering::Release);
        Ok(pass.stats)
    }

    /// Whether recovery needs this batch to find a producer's epoch and sequence.
    fn is_last_of_producer(&self, header: &BatchHeader) -> bool {
        header.has_producer_id() && self.writer.lock().producers.is_last_batch(header)
    }
}

/// A batch with a verified CRC.
struct Batch<'a> {
    segment: &'a Segment,
    position: u64,
    header: BatchHeader,
    body: StoredBody<'a>,
}

/// What the cleaner does with a batch.
#[derive(Clone, Copy)]
enum Verdict {
    Copy,
    /// Rewrite the selected records, and set the delete horizon if one is given.
    Rewrite(Selected, Option<i64>),
    Empty,
    Drop,
}

struct Pass<'a> {
    log: &'a Log,
    map: KeyMap,
    filter: Filter<'a>,
    transactions: Transactions<'a>,
    now_ms: i64,
    delete_horizon_ms: i64,
    truncations: u64,
    pace: &'a mut dyn FnMut(u64) -> bool,
    /// The statistics of this cleaner pass. Their `end_offset` is where the pass stopped adding keys to its key map, and the
    /// pass changes no record from there on.
    stats: CleanerStats,
}

impl<'a> Pass<'a> {
    fn run(
        &mut self,
        segments: &[Arc<Segment>],
        dirty: Range<i64>,
        memory: &Budget,
    ) -> Result<(), CleanerError> {
        let mut unchecked = self.log.aborts.first_unverified(dirty.start);
        while unchecked < dirty.end {
            unchecked = self.log.retry_on_removal(|| self.log.check_aborts(unchecked..dirty.end, 1))?;
            self.pace(self.log.segment_for(unchecked).0.size_bytes().min(STEP_BYTES))?;
        }
        let mut window = vec![0; WINDOW_BYTES];
        for pair in segments.windows(2) {
            if pair[0].base_offset < self.stats.end_offset && pair[1].base_offset > dirty.start {
                let mapped = self.map_segment(&pair[0], pair[1].base_offset, dirty.start, &mut window);
                interrupt_if_removed(mapped, &pair[..1])?;
            }
        }
        (self.stats.keys, self.stats.map_utilization) = (self.map.len(), self.map.utilization());
        self.transactions = Transactions::new(self.log, memory);
        let mut rest = segments;
        while rest.len() > 1 && rest[0].base_offset < self.stats.end_offset {
            let count = self.group_length(rest);
            let cleaned = self.clean_group(&rest[..=count], &mut window);
            let output = interrupt_if_removed(cleaned, &rest[..count])?;
            if let Some(output) = output {
                self.log.swap_in(&rest[..count], &output, self.truncations)?;
            }
            rest = &rest[count..];
        }
        Ok(())
    }

    fn pace(&mut self, bytes: u64) -> Result<(), CleanerError> {
        if (self.pace)(bytes) && !self.log.is_out_of_service() {
            Ok(())
        } else {
            Err(CleanerError::Interrupted)
        }
    }

    fn map_segment(
        &mut self,
        segment: &Segment,
        next_base: i64,
        from: i64,
        window: &mut [u8],
    ) -> Result<(), CleanerError> {
        let size = segment.size_bytes();
        let start = match self.log.find_in(segment, from.max(segment.base_offset), size)? {
            Find::Found(batch) => batch.position,
            Find::Hole { .. } | Find::PastEnd { .. } => size,
        };
        let log = self.log;
        scan(log, segment, next_base, start..size, window, |batch| {
            let header = &batch.header;
            self.stats.mapped_bytes += header.size_bytes() as u64;
            self.pace(header.size_bytes() as u64)?;
            if header.is_control() {
                return self.on_control(batch).map(|_| true);
            }
            if self.transactions.on_data(header)? {
                return Ok(true);
            }
            let (map, end_offset) = (&mut self.map, &mut self.stats.end_offset);
            let mapped = self.filter.select(header, batch.body, |records| {
                map.prefetch(records.iter().filter_map(|it| it.key_hash));
                for record in records {
                    let offset = header.base_offset + record.offset_delta;
                    if (from..*end_offset).contains(&offset)
                        && record.key_hash.is_some_and(|hash| !map.put(hash, offset))
                    {
                        *end_offset = offset;
                    }
                }
                0
            });
            mapped.map_err(|error| batch.error(log, error))?;
            Ok(header.next_offset() <= self.stats.end_offset)
        })
    }

    /// Returns the transaction that a control batch ends, or `None` if the batch is not a transaction marker.
    fn on_control(&mut self, batch: &Batch<'_>) -> Result<Option<Ended>, CleanerError> {
        let StoredBody::Memory(body) = batch.body else { return Ok(None) };
        let Some(marker) = ControlMarker::parse(body, batch.header.base_timestamp) else { return Ok(None) };
        let ended = self.transactions.on_marker(&batch.header)?;
        if marker.kind == MarkerType::Abort && ended.has_visible_records {
            // Rebuild the incomplete transaction index and end the pass. Continuing would let aborted records supersede
            // committed ones.
            let reason = format!("it lacks the transaction aborted at offset {}", batch.header.base_offset);
            self.log.rebuild_transaction_index(batch.segment, &reason)?;
            let path = self.log.place(batch.segment.base_offset).path(transaction_index::TXN_INDEX_SUFFIX);
            return Err(StorageError::corrupt(&path, format!("{reason}, and was rebuilt")).into());
        }
        Ok(Some(ended))
    }

    /// Returns how many segments from the start of `segments` the cleaner can merge into one, without exceeding the size
    /// limits of a segment and its indexes.
    fn group_length(&self, segments: &[Arc<Segment>]) -> usize {
        let config = self.log.config();
        let limits = [config.segment_bytes, config.segment_index_bytes, config.segment_index_bytes];
        let mut totals = [0; 3];
        let fitting = segments.windows(2).take(MAX_GROUP_SEGMENTS).take_while(|pair| {
            let place = self.log.place(pair[0].base_offset);
            let length = |suffix| place.handles.disk().length(&place.path(suffix)).unwrap_or(0);
            let sizes = [pair[0].size_bytes(), length(INDEX_SUFFIX), length(TIME_INDEX_SUFFIX)];
            totals = std::array::from_fn(|index| totals[index] + sizes[index]);
            pair[0].base_offset < self.stats.end_offset
                && totals.iter().zip(limits).all(|(total, limit)| *total <= u64::from(limit))
                && (sizes[0] == 0 || pair[1].base_offset - 1 - segments[0].base_offset <= i64::from(i32::MAX))
        });
        fitting.count().max(1)
    }

    /// Compacts all of `segments` except the last into one new segment. Returns `None` if there is only one segment to
    /// compact and compaction changes nothing in it.
    fn clean_group(
        &mut self,
        segments: &[Arc<Segment>],
        window: &mut [u8],
    ) -> Result<Option<Output<'a>>, CleanerError> {
        let (log, base_offset) = (self.log, segments[0].base_offset);
        let mut output = if segments.len() > 2 { Some(Output::create(log, base_offset)?) } else { None };
        for pair in segments.windows(2) {
            let (segment, next_base) = (&*pair[0], pair[1].base_offset);
            scan(log, segment, next_base, 0..segment.size_bytes(), window, |batch| {
                self.pace(batch.header.size_bytes() as u64)?;
                let (verdict, ended) = self.classify(batch)?;
                let output = match &mut output {
                    Some(output) => output,
                    None if matches!(verdict, Verdict::Copy) => return Ok(true),
                    none => none.insert(self.copy_prefix(batch)?),
                };
                let before = output.batches.len();
                match verdict {
                    Verdict::Copy => batch.copy_to(log, output)?,
                    Verdict::Rewrite(selected, horizon_ms) => output.append(|out| {
                        let rewritten =
                            self.filter.rewrite(&batch.header, batch.body, selected, horizon_ms, out);
                        rewritten.map_err(|error| batch.error(log, error))
                    })?,
                    Verdict::Empty => output.append(|_| Ok(emptied(&batch.header)))?,
                    Verdict::Drop => {}
                }
                // Keep an aborted transaction in the transaction index exactly as long as its abort marker is kept, because
                // the marker tells consumers where the transaction ends.
                if let (Verdict::Copy | Verdict::Rewrite(..), Some(txn)) = (verdict, ended.aborted) {
                    output.append_aborted(&txn)?;
                }
                self.pace(output.batches.len() - before).map(|()| true)
            })?;
            self.stats.read_bytes += segment.size_bytes();
        }
        let Some(mut output) = output else {
            self.stats.retained_bytes += segments[0].size_bytes();
            return Ok(None);
        };
        self.stats.retained_bytes += output.batches.len();
        let last = log.place(segments[segments.len() - 2].base_offset).path(LOG_SUFFIX);
        let modified_ms = log.log_dir.disk().modified_ms(&last).context("stat", &last)?;
        output.seal(std::time::UNIX_EPOCH + std::time::Duration::from_millis(modified_ms.unsigned_abs()))?;
        Ok(Some(output))
    }

    /// Starts the cleaned copy of a single segment by copying the unchanged batches before `first_changed`.
    fn copy_prefix(&mut self, first_changed: &Batch<'_>) -> Result<Output<'a>, CleanerError> {
        let (log, segment, end_offset) = (self.log, first_changed.segment, first_changed.header.base_offset);
        let mut output = Output::create(log, segment.base_offset)?;
        scan(
            log,
            segment,
            end_offset,
            0..first_changed.position,
            &mut vec![0; READ_WINDOW_BYTES],
            |batch| {
                batch.copy_to(log, &mut output)?;
                self.pace(2 * batch.header.size_bytes() as u64).map(|()| true)
            },
        )?;
        let mut index = log.open_transaction_index(segment)?;
        while let Some(txn) = index.next_below(end_offset)? {
            output.append_aborted(&txn)?;
        }
        Ok(output)
    }

    fn classify(&mut self, batch: &Batch<'_>) -> Result<(Verdict, Ended), CleanerError> {
        let (header, end_offset) = (&batch.header, self.stats.end_offset);
        let marker = if header.is_control() { self.on_control(batch)? } else { None };
        let ended = marker.unwrap_or_default();
        let is_aborted = !header.is_control() && self.transactions.on_data(header)?;
        let is_needed_control =
            header.is_control() && header.record_count > 0 && marker.is_none_or(|ended| ended.has_batches);
        if header.base_offset >= end_offset || is_needed_control {
            return Ok((Verdict::Copy, ended));
        }
        let is_expired = header.delete_horizon().is_some_and(|horizon_ms| horizon_ms <= self.now_ms);
        let map = &self.map;
        let selected = match (is_aborted, header.is_control()) {
            (true, _) => Ok(Selected::default()),
            (_, true) => self.filter.select(header, batch.body, |_| if is_expired { 0 } else { u64::MAX }),
            _ => self.filter.select(header, batch.body, |records| {
                map.prefetch(records.iter().filter_map(|it| it.key_hash));
                records.iter().rfold(0, |word, record| {
                    let offset = header.base_offset + record.offset_delta;
                    let is_retained = offset >= end_offset
                        || (!(record.is_tombstone && is_expired)
                            && record.key_hash.is_some_and(|hash| !map.supersedes(hash, offset)));
                    (word << 1) | u64::from(is_retained)
                })
            }),
        };
        let selected = selected.map_err(|error| batch.error(self.log, error))?;
        // Set a batch's delete horizon only if all of its keys are in the cleaner's key map, so that older values are
        // removed before the tombstones that delete them.
        let needs_horizon = (selected.has_tombstone || header.is_control())
            && header.delete_horizon().is_none()
            && header.next_offset() <= end_offset;
        let verdict = match selected.records {
            // Keep the last batch of the cleaned section even if it is empty, so that consumers can advance to the section's
            // end.
            0 if header.next_offset() < end_offset && !self.log.is_last_of_producer(header) => Verdict::Drop,
            records if records == header.record_count && (records == 0 || !needs_horizon) => Verdict::Copy,
            0 => Verdict::Empty,
            _ => Verdict::Rewrite(selected, needs_horizon.then_some(self.delete_horizon_ms)),
        };
        Ok((verdict, ended))
    }
}

/// Reports an error of a cleaner pass as a mere interruption if retention has removed one of `segments` during the pass.
fn interrupt_if_removed<T>(
    result: Result<T, CleanerError>,
    segments: &[Arc<Segment>],
) -> Result<T, CleanerError> {
    result.map_err(|error| {
        if segments.iter().any(|segment| segment.has_ended()) { CleanerError::Interrupted } else { error }
    })
}

impl Batch<'_> {
    fn copy_to(&self, log: &Log, output: &mut Output<'_>) -> Result<(), CleanerError> {
        output.append(|out| {
            let mut written = Ok(());
            let read = self.body.with_rest(0, |body| {
                body.for_each_piece(|piece| {
                    if written.is_ok() {
                        written = out.write_all(piece);
                    }
                })
            });
            read.map_err(|error| self.error(log, io::Error::other(error)))?;
            written.context("write", &out.path)?;
            Ok(self.header)
        })
    }

    /// Classifies an error from the record streams by its cause.
    fn error(&self, log: &Log, error: io::Error) -> CleanerError {
        let reason = match error.downcast::<BudgetError>() {
            Ok(refused) => return refused.into(),
            Err(error) => match error.get_ref().and_then(|cause| cause.downcast_ref::<BatchError>()) {
                Some(cause) if !matches!(cause, BatchError::Read { .. }) => cause.to_string(),
                _ if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
                _ => return log.io_error("clean", self.segment.base_offset, error).into(),
            },
        };
        corrupt(log, self.segment, self.header.base_offset, self.position, reason)
    }
}

fn corrupt(log: &Log, segment: &Segment, offset: i64, position: u64, reason: String) -> CleanerError {
    let (topic_partition, path) =
        (log.topic_partition.clone(), log.place(segment.base_offset).path(LOG_SUFFIX));
    StorageError::CorruptBatch { topic_partition, offset, path, position, reason }.into()
}

/// Passes the verified batches at `positions`, whose offsets are below `end_offset`, to `visit` while it returns true.
fn scan(
    log: &Log,
    segment: &Segment,
    end_offset: i64,
    positions: Range<u64>,
    window: &mut [u8],
    mut visit: impl FnMut(&Batch<'_>) -> Result<bool, CleanerError>,
) -> Result<(), CleanerError> {
    let (disk, base_offset) = (log.shared.handles.disk(), segment.base_offset);
    let failed = |error| CleanerError::from(log.io_error("read", base_offset, error));
    let handle = segment.handle(log.place(base_offset), Access::Read).map_err(failed)?;
    let mut scanner = Scanner::new(disk, &handle, window, positions.start, positions.end);
    let mut expected = base_offset;
    loop {
        let scan_failed = |error| match error {
            ScanError::Io(error) => failed(error),
            ScanError::Bad { position, reason } => corrupt(log, segment, expected, position, reason),
        };
        let Some(stored) = scanner.next_batch().map_err(scan_failed)? else { return Ok(()) };
        let StoredBatch { position, header, .. } = stored;
        if !stored.is_v2() {
            let reason = format!(
                "offset {} has message format v{}, which cannot be compacted here; let Apache Kafka 4 clean the partition once",
                header.base_offset, header.magic
            );
            return Err(
                StorageError::InvalidBatch { topic_partition: log.topic_partition.clone(), reason }.into()
            );
        }
        if header.base_offset < expected || header.last_offset() >= end_offset {
            let reason = format!("its base offset {} is out of order", header.base_offset);
            return Err(corrupt(log, segment, expected, position, reason));
        }
        scanner.buffered(&stored).map_err(failed)?;
        if !scanner.has_valid_crc(&stored).map_err(scan_failed)? {
            return Err(corrupt(log, segment, header.base_offset, position, "its CRC is wrong".to_owned()));
        }
        let read = |out: &mut [u8], at: u64| {
            let count =
                disk.read_at(handle.file(), handle.path(), out, position + HEADER_SIZE_BYTES as u64 + at)?;
            if count == out.len() { Ok(()) } else { Err(io::Error::from(io::ErrorKind::UnexpectedEof)) }
        };
        let body = match scanner.buffered(&stored).map_err(failed)? {
            Some(bytes) => StoredBody::Memory(&bytes[HEADER_SIZE_BYTES..]),
            None => StoredBody::File(&read, header.body_size_bytes() as u64),
        };
        if !visit(&Batch { segment, position, header, body })? {
            return Ok(());
        }
        expected = header.next_offset();
    }
}
