//! Publishes the log end, the high watermark and the first unstable offset to lock-free readers.
//!
//! An open transaction is published before any offset that covers its first batch, and readers load the high
//! watermark first. So the last stable offset never passes an open transaction.
//!
//! The high watermark passes a batch for which `flush.messages` requires a sync only once that sync has succeeded. Where
//! that property is unset, every batch requires one while the log is its partition's only copy.

use std::time::Duration;

use crate::log::{Log, Writer};

/// How long to wait for the writer's lock. A writer that holds it for longer is assumed to be waiting for the disk.
const WRITER_TIMEOUT: Duration = Duration::from_millis(5);

impl Log {
    /// With `manual`, appends leave the high watermark to [`Self::advance_high_watermark`]. Off by default. A log
    /// opens with its high watermark at the log end, unless its manager has replication enabled.
    pub fn set_manual_high_watermark(&self, manual: bool) {
        self.offsets.set_high_watermark_manual(manual);
    }

    /// Tells the log whether no other replica is in sync. A log opens as the only copy, unless its manager has replication
    /// enabled. This change does not move the high watermark.
    pub fn set_only_copy(&self, is_only_copy: bool) {
        self.unsynced.set_only_copy(is_only_copy);
    }

    /// The log end offset, or the first offset that awaits a sync. No replica may acknowledge a record from there on.
    pub fn acknowledgeable_end(&self) -> i64 {
        let log_end = self.offsets.log_end();
        self.unsynced.first_awaited().map_or(log_end, |first| first.min(log_end))
    }

    /// Whether the log has records that the high watermark passes only after a sync.
    pub fn awaits_sync(&self) -> bool {
        let log_end = self.offsets.log_end();
        self.unsynced.first_awaited().is_some_and(|first| first < log_end)
    }

    /// Raises the high watermark to `offset`, at most to the log end, and returns whether it moved. Beyond
    /// [`Self::acknowledgeable_end`], it moves with the next flush. Waits briefly for an append in progress only while a
    /// transaction is unstable.
    pub fn advance_high_watermark(&self, offset: i64) -> bool {
        let moved = self.offsets.advance_high_watermark(offset, &self.unsynced);
        if moved && self.offsets.has_unstable() {
            match self.writer.try_lock_for(WRITER_TIMEOUT) {
                Some(mut writer) => self.publish_first_unstable(&mut writer, self.high_watermark().get()),
                None => self.offsets.set_first_unstable_stale(true),
            }
        }
        moved
    }

    /// Whether the last stable offset may be out of date, because the log's writer lock was busy when the high watermark
    /// advanced. It then advances later without an append, so a reader that waits for it must poll. Call this before
    /// [`Self::last_stable_offset`].
    pub fn is_last_stable_offset_late(&self) -> bool {
        self.refresh_first_unstable();
        self.offsets.is_first_unstable_stale()
    }

    /// Updates the first unstable offset after an advance of the high watermark that could not do so, because the log's
    /// writer lock was busy.
    pub(super) fn refresh_first_unstable(&self) {
        if self.offsets.is_first_unstable_stale()
            && let Some(mut writer) = self.writer.try_lock()
        {
            // Mark the first unstable offset as current only after publishing it, so that a reader that finds it marked
            // current also sees its new value.
            let high_watermark = self.high_watermark().get();
            self.publish_first_unstable(&mut writer, high_watermark);
            self.offsets.mark_first_unstable_current(high_watermark);
        }
    }

    pub(super) fn publish_append(&self, writer: &mut Writer, next_offset: i64) {
        let manual = self.offsets.is_high_watermark_manual();
        // A transaction stops holding back the last stable offset only once the high watermark has passed its marker.
        self.publish_first_unstable(writer, self.high_watermark().get());
        self.offsets.finish_append(next_offset);
        if !manual && self.offsets.advance_high_watermark(next_offset, &self.unsynced) {
            self.publish_first_unstable(writer, self.high_watermark().get());
        }
    }

    /// Notes that everything below `offset` is on the disk, and moves a high watermark that has waited for that.
    pub(super) fn publish_flush(&self, writer: &mut Writer, offset: i64, now_ms: i64) {
        self.unsynced.mark_flushed(offset, now_ms);
        if self.offsets.advance_high_watermark(0, &self.unsynced) {
            self.publish_first_unstable(writer, self.high_watermark().get());
        }
    }

    pub(super) fn publish_first_unstable(&self, writer: &mut Writer, high_watermark: i64) {
        writer.producers.on_high_watermark(high_watermark);
        self.offsets.set_first_unstable(writer.producers.first_unstable_offset());
    }

    pub(super) fn publish_truncation(&self, end_offset: i64) {
        self.offsets.truncate(end_offset, &self.tier.copied_end);
    }
}
