//! Decides when to upload a segment again after the storage plug-in's copy of it cannot be read back. It does no I/O.
//!
//! A plug-in may add every upload to a table and never delete one. So a failed check is retried without a new upload, and a
//! segment is uploaded only a few times in one leader epoch.

use std::time::{Duration, Instant};

use weir_protocol::wire::Uuid;

/// The maximum number of completed copies of one segment.
const MAX_COPIES: u32 = 5;

/// A remote segment copy that the storage plug-in has completed, but that has not been verified yet.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct UncheckedCopy {
    pub(in crate::replica) id: Uuid,
    /// The leader epoch in which the segment was copied, and the segment's base offset.
    pub(in crate::replica) place: (i32, i64),
    /// Whether this segment copy is still in the remote store. It is false once the copy has been abandoned in order to be
    /// replaced.
    pub(in crate::replica) is_stored: bool,
    copies: u32,
    since: Instant,
}

impl UncheckedCopy {
    /// Records a segment copy that awaits its check. `earlier` is the copy of the same segment that it replaces, if any.
    pub(in crate::replica) fn new(id: Uuid, place: (i32, i64), earlier: Option<Self>, now: Instant) -> Self {
        Self { id, place, is_stored: true, copies: earlier.map_or(0, |it| it.copies) + 1, since: now }
    }

    /// Whether a segment copy that keeps failing verification should be replaced. The first copy is replaced after
    /// `timeout`, and each further one after four times as long as the one before. The last allowed copy is kept.
    pub(in crate::replica) fn is_given_up(&self, timeout: Duration, now: Instant) -> bool {
        self.copies < MAX_COPIES && now - self.since >= timeout.saturating_mul(4_u32.pow(self.copies - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_copied_five_times_at_growing_intervals() {
        let start = Instant::now();
        let (mut copy, mut repeated) = (UncheckedCopy::new(Uuid::ZERO, (0, 0), None, start), Vec::new());
        for seconds in 0..10_000 {
            let now = start + Duration::from_secs(seconds);
            if copy.is_given_up(Duration::from_secs(2), now) {
                copy = UncheckedCopy::new(Uuid::ZERO, (0, 0), Some(copy), now);
                repeated.push(seconds);
            }
        }
        assert_eq!(repeated, [2, 10, 42, 170]);
    }
}
