//! Counts the logs and segments of a log directory that startup has yet to recover.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The work that remains before a directory's logs are open. Another thread may read it during startup.
#[derive(Debug, Default)]
pub struct RecoveryBacklog {
    has_begun: AtomicBool,
    logs: AtomicUsize,
    segments: AtomicUsize,
}

impl RecoveryBacklog {
    /// Whether startup has begun to open the partitions' logs. It stays true afterwards.
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// The logs that startup has not finished opening.
    pub fn logs(&self) -> usize {
        self.logs.load(Ordering::Relaxed)
    }

    /// The segments that remain to be verified in the logs that are being recovered now, as in Kafka's metric
    /// `remainingSegmentsToRecover`.
    pub fn segments(&self) -> usize {
        self.segments.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
    }

    pub(crate) fn add_log(&self) {
        self.logs.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn finish_log(&self) {
        self.logs.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn add_segments(&self, count: usize) -> PendingSegments<'_> {
        self.segments.fetch_add(count, Ordering::Relaxed);
        PendingSegments { backlog: self, count }
    }
}

/// One log's segments in a [`RecoveryBacklog`]. Dropping it removes the rest, because recovery may end early.
pub(crate) struct PendingSegments<'a> {
    backlog: &'a RecoveryBacklog,
    count: usize,
}

impl PendingSegments<'_> {
    pub(crate) fn finish_one(&mut self) {
        if self.count > 0 {
            self.count -= 1;
            self.backlog.segments.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for PendingSegments<'_> {
    fn drop(&mut self) {
        self.backlog.segments.fetch_sub(self.count, Ordering::Relaxed);
    }
}
