//! Summarizes a closed log, and opens a log from its summary without reading its files.
//!
//! Invariants: a log is summarized only when its files are synced, agree with its state in memory, and need no cleanup. A
//! summary is used only if none of those files has changed since, and the recovery point is the log end offset. It therefore
//! yields what reading the files would, and never skips a batch that recovery would verify. In any other case the log is
//! opened from its files.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use super::{Loaded, Loader, files};
use crate::dir::partition_metadata::PARTITION_METADATA;
use crate::dir::summary::LogSummary;
use crate::error::StorageError;
use crate::fs::fingerprint::{ChangeTime, Fingerprint};
use crate::log::Log;
use crate::log::leader_epoch::{LEADER_EPOCH_CHECKPOINT, LeaderEpochs};
use crate::log::state::Aborts;
use crate::producer::snapshot;
use crate::producer::state::ProducerState;
use crate::segment::index_file::Place;
use crate::segment::offset_index::INDEX_SUFFIX;
use crate::segment::time_index::TIME_INDEX_SUFFIX;
use crate::segment::{IndexBuilder, LOG_SUFFIX, Segment};

/// A log with more producers, or more segments, is not summarized. That bounds the memory for writing its entry.
const MAX_PRODUCERS: usize = 256;
const MAX_SEGMENTS: usize = 2000;

/// How a log was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::log) enum Origin {
    Files,
    /// Records are missing between two segments. The log is not summarized, so that every startup reports them.
    FilesWithGap,
    /// The log was opened from the summary with this fingerprint.
    Summary(u64),
}

/// The fingerprint of a partition's directory and its `partition.metadata`. While it is unchanged, so are the names of the
/// log's files and its topic id.
pub(crate) fn directory_fingerprint(dir: &Path) -> Option<Fingerprint> {
    let mut fingerprint = Fingerprint::default();
    fingerprint.add(dir).ok()?;
    fingerprint.add(&dir.join(PARTITION_METADATA)).ok()?;
    Some(fingerprint)
}

/// What `stat` says about the files that opening a log depends on.
struct Inspected {
    directory_fingerprint: u64,
    fingerprint: Fingerprint,
    epochs_bytes: u64,
    segment_bytes: Vec<u64>,
}

/// Inspects the log with the base offsets `segments`, whose active segment is at `active`. Returns `None` if a file is
/// missing.
fn inspect(active: Place<'_>, segments: &[i64]) -> Option<Inspected> {
    let mut fingerprint = directory_fingerprint(active.dir)?;
    let directory_fingerprint = fingerprint.value();
    let epochs_bytes = match fingerprint.add(&active.dir.join(LEADER_EPOCH_CHECKPOINT)) {
        Err(error) if error.kind() == ErrorKind::NotFound => 0,
        other => other.ok()?,
    };
    for suffix in [INDEX_SUFFIX, TIME_INDEX_SUFFIX] {
        fingerprint.add(&active.path(suffix)).ok()?;
    }
    let mut segment_bytes = Vec::with_capacity(segments.len());
    for &base_offset in segments {
        segment_bytes.push(fingerprint.add(&Place { base_offset, ..active }.path(LOG_SUFFIX)).ok()?);
    }
    Some(Inspected { directory_fingerprint, fingerprint, epochs_bytes, segment_bytes })
}

impl Log {
    /// Whether startup opened this log from its summary.
    pub(crate) fn is_from_summary(&self) -> bool {
        matches!(self.origin, Origin::Summary(_))
    }

    /// Removes the producer snapshots that opening the log from its files would remove. Call it once the log is closed and
    /// synced.
    pub(crate) fn remove_stray_snapshots(&self) -> Result<(), StorageError> {
        let (disk, mut writer) = (self.shared.handles.disk(), self.writer.lock());
        files::remove_stray_snapshots(disk, &self.dir, &mut writer.snapshots, &self.all_segments())
    }

    /// Serializes the summary of a log that is closed and synced. Returns `None` if the log must be opened from its files,
    /// or if one of them has changed since `began`.
    pub(crate) fn summarize(&self, began: ChangeTime) -> Option<Vec<u8>> {
        let writer = self.writer.lock();
        let log_end = self.log_end_offset().get();
        let is_settled = writer.closed
            && writer.excess.is_none()
            && writer.read_only.is_none()
            && self.verified_end() == log_end;
        let is_whole = self.origin != Origin::FilesWithGap && self.integrity.is_whole();
        if !is_settled || !is_whole || self.segment_count() > MAX_SEGMENTS {
            return None;
        }
        let segments = self.all_segments();
        let bases: Vec<i64> = segments.iter().map(|segment| segment.base_offset).collect();
        let epochs = self.epochs.lock().file_content(log_end)?;
        let producers: Vec<_> = writer.producers.snapshot_entries().take(MAX_PRODUCERS + 1).collect();
        let may_have_aborted = self.aborts.has_indexes();
        let found = inspect(self.place(*bases.last()?), &bases)?;
        if producers.len() > MAX_PRODUCERS
            || !found.fingerprint.is_older_than(began)
            || found.epochs_bytes != epochs.len() as u64
            || !segments.iter().map(|segment| segment.size_bytes()).eq(found.segment_bytes)
        {
            return None;
        }
        let fingerprint = found.fingerprint.value();
        // The directory of an unchanged log was listed for an earlier summary.
        if self.origin != Origin::Summary(fingerprint) {
            let listed = files::list(self.shared.handles.disk(), &self.dir).ok()?.without_leftovers()?;
            if listed.segments != bases
                || listed.snapshots != writer.snapshots
                || (!listed.transaction_indexes.is_empty() && !may_have_aborted)
            {
                return None;
            }
        }
        let encode = |offsets: &[i64]| offsets.iter().map(|offset| offset.to_be_bytes()).collect::<Vec<_>>();
        let entry = LogSummary {
            topic: self.topic_partition.topic(),
            partition: self.topic_partition.partition(),
            topic_id: self.topic_id?,
            directory_fingerprint: found.directory_fingerprint,
            fingerprint,
            log_end,
            largest: writer.index.largest,
            bytes_since_entry: writer.index.bytes_since_entry,
            is_compacted: self.integrity.is_compacted(),
            may_have_aborted,
            segments: &encode(&bases),
            snapshots: &encode(&writer.snapshots),
            epochs: &epochs,
            producers: &snapshot::format(&producers),
        }
        .format();
        // An entry that does not parse, such as one with a snapshot above the log end, would hide the entries after it.
        entry.filter(|bytes| LogSummary::parse(bytes).is_some())
    }
}

impl Loader<'_> {
    /// Loads the log from its summary, or returns `None` if that does not describe it. It reads and writes no file.
    pub(super) fn load_summary(&self, summary: &LogSummary<'_>) -> Option<Loaded> {
        let (options, log_end) = (self.options, summary.log_end);
        let start_floor = options.log_start_offset.max(0);
        if options.topic_id != Some(summary.topic_id)
            || options.recovery_point != log_end
            || start_floor > log_end
            || summary.largest.offset >= log_end
            || (summary.is_compacted && self.is_contiguous())
        {
            return None;
        }
        let decode =
            |offsets: &[[u8; 8]]| offsets.iter().map(|it| i64::from_be_bytes(*it)).collect::<Vec<_>>();
        let bases = decode(summary.segments);
        let found = inspect(self.place(*bases.last()?), &bases)?;
        if found.fingerprint.value() != summary.fingerprint {
            return None;
        }
        let stored_producers = snapshot::parse(summary.producers, &options.dir).ok()?;
        let mut epochs = match summary.epochs {
            [] => LeaderEpochs::default(),
            content => LeaderEpochs::parse(content, &options.dir).ok()?,
        };
        let log_start = self.log_start(start_floor, *bases.first()?, log_end);
        epochs.truncate_from_end(log_end);
        epochs.truncate_from_start(log_start);
        let mut producers = ProducerState::new(Arc::clone(&self.shared.producer_ids));
        stored_producers.iter().for_each(|entry| producers.restore(entry, options.now_ms));
        producers.set_map_end_offset(log_end);
        let aborts = Aborts::new(if summary.may_have_aborted { &bases } else { &[] }, log_end);
        let segments: Vec<Arc<Segment>> = std::iter::zip(bases, found.segment_bytes)
            .map(|(base, size)| Arc::new(Segment::existing(base, size, self.segment_account.add())))
            .collect();
        segments.last()?.set_max_timestamp(summary.largest);
        self.origin.set(Origin::Summary(summary.fingerprint));
        Some(Loaded {
            segments,
            snapshots: decode(summary.snapshots),
            epochs,
            producers,
            index: IndexBuilder { bytes_since_entry: summary.bytes_since_entry, largest: summary.largest },
            log_start,
            log_end,
            recovery_point: log_end,
            touched: false,
            is_new: false,
            topic_id_unsynced: false,
            aborts,
            damages: Vec::new(),
        })
    }
}
