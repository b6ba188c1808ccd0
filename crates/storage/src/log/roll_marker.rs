//! Roll markers, which tell recovery that a gap between two segments is a loss, and not the work of the cleaner.
//!
//! An empty file `<offset>.rolled.deleted` says that the previous segment ended exactly at this base offset, and has not been
//! cleaned. It is created before its segment, and removed before the previous segment is cleaned, or once that is synced.
//! Kafka and earlier releases remove every `.deleted` file at startup, so a marker does not outlive their cleaners.

use std::io;

use crate::error::{IoContext, StorageError};
use crate::log::Log;
use crate::segment::Segment;
use crate::segment::scan::LOOKUP_WINDOW_BYTES;

pub(super) const ROLL_MARKER_SUFFIX: &str = ".rolled.deleted";

impl Log {
    /// Prepares the marker of a segment that will follow the active segment `old` at `base_offset`. Returns whether it has one.
    pub(super) fn mark_roll(&self, old: &Segment, base_offset: i64) -> io::Result<bool> {
        let (disk, path) = (self.shared.handles.disk(), self.place(base_offset).path(ROLL_MARKER_SUFFIX));
        let (place, size) = (self.place(old.base_offset), old.size_bytes());
        // A follower copies the gaps of its leader, and a truncation can end in one.
        let follows_directly = || match self.is_contiguous() {
            true => base_offset == self.log_end_offset().get(),
            false => old
                .find_end(place, size, false, &mut [0; LOOKUP_WINDOW_BYTES])
                .is_ok_and(|end| end.next_offset == base_offset),
        };
        if old.base_offset == base_offset {
            Ok(old.has_roll_marker())
        } else if self.has_synced_appends {
            Ok(false)
        } else if size > 0 && follows_directly() {
            disk.open_write(&path).map(|_| true)
        } else {
            // A roll that failed may have left the file.
            disk.remove_file(&path).map(|()| false)
        }
    }

    /// Removes the markers of the segments that begin at or below the recovery point, and returns whether there were any.
    pub(crate) fn remove_roll_markers(&self) -> Result<bool, StorageError> {
        let is_due = |segment: &Segment| {
            segment.has_roll_marker() && segment.base_offset <= self.recovery_point().get()
        };
        let due: Vec<_> = self.segments.read().iter().filter(|it| is_due(it)).cloned().collect();
        for segment in &due {
            // The path of a segment that has ended may belong to another one.
            let _no_roll = self.writer.lock();
            if !segment.has_ended() {
                self.remove_roll_marker(segment)?;
            }
        }
        Ok(!due.is_empty())
    }

    pub(super) fn remove_roll_marker(&self, segment: &Segment) -> Result<(), StorageError> {
        if segment.has_roll_marker() {
            let path = self.place(segment.base_offset).path(ROLL_MARKER_SUFFIX);
            self.shared.handles.disk().remove_file(&path).context("remove", &path)?;
            segment.set_roll_marker(false);
        }
        Ok(())
    }
}
