//! Checks a log's state before it is written. A violation is a bug of ours, and must not reach the disk.
//!
//! The log then refuses every change until a restart recovers it from its files. It counts as read-only, so a cluster member
//! fails its log directory, which moves the leaderships.

use std::sync::Arc;

use crate::error::StorageError;
use crate::log::{Log, Writer};
use crate::segment::offset_index::OffsetPosition;

impl Log {
    /// Fails if the log must not be changed, because a truncation is unfinished or an invariant is violated.
    pub(super) fn ensure_consistent(&self, writer: &mut Writer) -> Result<(), StorageError> {
        self.ensure_invariants(writer)?;
        match writer.truncation {
            None => Ok(()),
            Some(_) => Err(self.read_only_error("a truncation failed and is not finished yet")),
        }
    }

    /// Fails from the first violation on. An unfinished truncation suspends the invariants.
    pub(super) fn ensure_invariants(&self, writer: &mut Writer) -> Result<(), StorageError> {
        if writer.has_violation {
            return Err(
                self.read_only_error("the log's state is inconsistent; restart the broker to recover it")
            );
        }
        let Some(violation) = self.violation(writer).filter(|_| writer.truncation.is_none()) else {
            return Ok(());
        };
        (writer.has_violation, writer.read_only) = (true, None);
        let end = self.offsets.log_end_relaxed();
        let reason = format!(
            "{violation} (log end {end}); report this bug, and restart the broker to recover the log"
        );
        Err(self.note_failure(writer, "change", self.read_only_error(reason), 0))
    }

    pub(super) fn read_only_error(&self, reason: impl Into<Arc<str>>) -> StorageError {
        StorageError::ReadOnly { topic_partition: self.topic_partition.clone(), reason: reason.into() }
    }

    /// A release build makes only the checks that need no lock.
    fn violation(&self, writer: &Writer) -> Option<&'static str> {
        let (offsets, end) = (&self.offsets, self.offsets.log_end_relaxed());
        // A follower rolls at the base offset of its next batch, which can be after a gap.
        let producers_end = writer.producers.map_end_offset();
        Some(match () {
            () if offsets.log_start() > end => "the log start is beyond the log end",
            () if offsets.high_watermark() > end => "the high watermark is beyond the log end",
            () if offsets.written_end() != end => "an append was left unfinished",
            () if self.unsynced.recovery_point() > end => "the recovery point is beyond the log end",
            () if producers_end < end => "the producer state lacks batches",
            () if writer.snapshots.last() > Some(&producers_end) => {
                "a producer snapshot is beyond the log end"
            }
            () if writer.active.size_bytes() > 0 && writer.index.largest.offset >= end => {
                "the time index is beyond the log end"
            }
            () if cfg!(debug_assertions) => return self.violation_under_locks(writer, end),
            () => return None,
        })
    }

    fn violation_under_locks(&self, writer: &Writer, end: i64) -> Option<&'static str> {
        let (segments, active) = (self.segments.read(), &writer.active);
        let last_entry =
            active.offset_index.0.last_unwritten().map(|it| OffsetPosition::decode(&it, active.base_offset));
        Some(match () {
            () if !segments.last().is_some_and(|last| Arc::ptr_eq(last, active)) => {
                "the active segment is not the last one"
            }
            () if segments.last_chunk().is_some_and(|[a, b]| a.base_offset >= b.base_offset) => {
                "the segments are out of order"
            }
            () if writer.snapshots.last_chunk().is_some_and(|[a, b]| a >= b) => {
                "the producer snapshots are out of order"
            }
            () if last_entry
                .is_some_and(|it| it.offset >= end || u64::from(it.position) >= active.size_bytes()) =>
            {
                "the offset index is beyond the log end"
            }
            () if self.epochs.lock().latest().is_some_and(|it| it.start_offset > end) => {
                "a leader epoch begins after the log end"
            }
            () => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::log::Log;
    use crate::log::schedules::Partition;

    #[test]
    fn a_violation_stops_every_change_until_a_restart() {
        let bugs: [fn(&Log); 7] = [
            |log| log.offsets.set_log_start(99),
            |log| log.offsets.set_high_watermark(99),
            |log| log.offsets.begin_append(99),
            |log| log.unsynced.restart_at(99),
            |log| log.writer.lock().producers.set_map_end_offset(0),
            |log| log.writer.lock().snapshots.push(99),
            |log| log.writer.lock().index.largest.offset = 99,
        ];
        for bug in bugs {
            let partition = Partition::new(false, 8, 8);
            let log = &partition.log;
            bug(log);
            partition.disk.stop_after(0);
            assert!(partition.append().unwrap_err().to_string().contains("report this bug"));
            assert!(log.is_read_only() && !log.probe(0));
            assert!(log.roll(0).is_err() && log.truncate_fully_and_start_at(0, 0).is_err());
            assert!(log.apply_retention(i64::MAX).is_err() && log.delete_records(1).is_err());
            assert!(log.close(0, true).is_err());
            assert!(!partition.disk.is_stopped(), "the log has tried to write");
            assert_eq!(partition.after_power_failure(0).log.log_end_offset().get(), 8);
        }
    }
}
