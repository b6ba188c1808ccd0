//! Limits the segments of all logs by a memory budget and by `max.segments`.
//!
//! The fixed memory of each log covers two segments, the active one and a spare, so retention can always roll and delete.
//! Every further segment is charged to the budget. The charge depends only on the files, so what fitted while running fits
//! at startup.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use weir_budget::Budget;

use crate::charge::Charge;
use crate::error::StorageError;

/// The number of segments per log whose memory is included in the fixed memory charged for each partition.
pub(crate) const PREPAID_SEGMENTS: usize = 2;
/// A segment larger than this, sealed because it could not grow, is exempt from `max.segments`.
pub(crate) const FULL_SEGMENT_BYTES: u64 = 1 << 30;
const WARN_INTERVAL_MS: i64 = 10_000;

/// The reason why a log starts a new segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RollReason {
    /// The log rolls because of `segment.bytes`, `segment.ms` or a full index.
    Settings,
    /// Retention needs the roll to delete records. Even if `max.segments` is reached, the log may use the one spare segment
    /// that its fixed memory covers.
    Retention,
    /// The active segment of a log with retention has reached the largest possible size. This roll may exceed `max.segments`
    /// and use the spare leased memory.
    Full,
}

/// A limit on the number and the memory of segments, shared by many logs.
#[derive(Debug)]
pub struct SegmentQuota {
    limit: usize,
    deferring_logs: AtomicUsize,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    charge: Charge,
    segments: usize,
    logs: usize,
    /// The number of segments that are charged to the memory budget. Two segments per log are not charged, because each
    /// partition's fixed memory covers them.
    charged: usize,
    /// The number of segments on disk whose memory is leased in advance while startup loads the logs.
    reserved: usize,
    deferred_rolls: u64,
    warned_ms: i64,
}

/// The number of segments to lease memory for: `charged`, plus spare segments for logs that must roll because their active
/// segment has the largest possible size ([`RollReason::Full`]). Each spare segment holds up to 2 GiB of records.
fn with_headroom(charged: usize) -> usize {
    if charged == 0 { 0 } else { charged + (16 + charged / 8).min(1024) }
}

impl Inner {
    fn sealed(&self) -> usize {
        self.segments.saturating_sub(self.logs)
    }

    fn release_unused(&mut self) {
        self.charge.shrink_to(with_headroom(self.charged.max(self.reserved)));
    }

    /// Leases memory for `charged` segments, and for some spare ones if the budget allows.
    fn cover(&mut self, charged: usize) -> bool {
        self.charge.cover(with_headroom(charged)) || self.charge.cover(charged)
    }
}

impl SegmentQuota {
    /// The memory per segment in bytes, without its open files. The fixed memory of a log covers two segments; the others
    /// are charged to the memory budget for segments.
    pub const SEGMENT_BYTES: u64 = 512;

    /// Creates a quota of `limit` segments besides the active ones, except for rolls that retention needs.
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Self::build(limit, None)
    }

    /// Creates a quota of `limit` segments like [`Self::new`], and charges the segments' memory to `budget`. `usize::MAX`
    /// means no limit.
    pub(crate) fn with_budget(limit: usize, budget: &Budget) -> Arc<Self> {
        Self::build(limit, Some(budget))
    }

    fn build(limit: usize, budget: Option<&Budget>) -> Arc<Self> {
        let charge = Charge::new(budget, "segments", Self::SEGMENT_BYTES);
        let inner = Inner {
            charge,
            segments: 0,
            logs: 0,
            charged: 0,
            reserved: 0,
            deferred_rolls: 0,
            warned_ms: i64::MIN,
        };
        Arc::new(Self { limit, deferring_logs: AtomicUsize::new(0), inner: Mutex::new(inner) })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The most segments besides the active ones, or `usize::MAX` for no limit.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Segments of all logs, the active ones included.
    pub fn used(&self) -> usize {
        self.lock().segments
    }

    /// The number of segments in all logs, not counting each log's active segment.
    pub fn beside_active(&self) -> usize {
        self.lock().sealed()
    }

    /// The number of appends that should have rolled a segment but did not, because the segment quota was exhausted.
    pub fn put_off(&self) -> u64 {
        self.lock().deferred_rolls
    }

    /// Whether some log is waiting to roll a segment because the limit on segments is reached.
    pub fn is_deferring_rolls(&self) -> bool {
        self.deferring_logs.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn is_at_cap(&self) -> bool {
        self.beside_active() >= self.limit
    }

    /// Counts a deferred roll. Returns true when a warning is due.
    pub(crate) fn count_deferred_roll(&self, now_ms: i64) -> bool {
        let mut inner = self.lock();
        inner.deferred_rolls += 1;
        let is_due = !(0..WARN_INTERVAL_MS).contains(&now_ms.saturating_sub(inner.warned_ms));
        if is_due {
            inner.warned_ms = now_ms;
        }
        is_due
    }

    /// Reserves memory for `charged` segments until [`Self::end_reservation`] is called. `segments` is the total number of
    /// segments on disk, which the error reports.
    pub(crate) fn reserve(&self, segments: usize, charged: usize) -> Result<(), StorageError> {
        let mut inner = self.lock();
        if !inner.cover(charged) {
            return Err(StorageError::SegmentsExceedBudget {
                segments,
                needed_bytes: charged as u64 * Self::SEGMENT_BYTES,
                limit_bytes: inner.charge.limit_bytes(),
            });
        }
        inner.reserved = charged;
        Ok(())
    }

    pub(crate) fn end_reservation(&self) {
        let mut inner = self.lock();
        inner.reserved = 0;
        inner.release_unused();
    }

    pub(crate) fn open_account(self: &Arc<Self>) -> Arc<SegmentAccount> {
        self.lock().logs += 1;
        Arc::new(SegmentAccount {
            quota: Arc::clone(self),
            segments: AtomicUsize::new(0),
            deferring: AtomicBool::new(false),
        })
    }
}

/// One log's account in the segment quota that all logs share.
#[derive(Debug)]
pub(crate) struct SegmentAccount {
    quota: Arc<SegmentQuota>,
    /// The log's segment count. Changed under the quota's lock.
    segments: AtomicUsize,
    deferring: AtomicBool,
}

/// A guard that counts one segment toward its log's part of the segment quota until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted(Arc<SegmentAccount>);

impl SegmentAccount {
    /// Counts a segment toward the quota without a limit check, because it is already on disk or replaces another.
    pub(crate) fn add(self: &Arc<Self>) -> Counted {
        self.count(&mut self.quota.lock())
    }

    /// Counts the new segment of a roll toward the limit on segments, if that limit allows the roll.
    pub(crate) fn try_add(self: &Arc<Self>, reason: RollReason) -> Option<Counted> {
        let mut inner = self.quota.lock();
        let has_spare = self.segments.load(Ordering::Relaxed) < PREPAID_SEGMENTS;
        let charged = inner.charged + 1;
        let admitted = match reason {
            RollReason::Retention | RollReason::Full if has_spare => true,
            RollReason::Full => inner.cover(charged),
            _ => {
                inner.sealed() < self.quota.limit && (has_spare || inner.charge.cover(with_headroom(charged)))
            }
        };
        admitted.then(|| self.count(&mut inner))
    }

    fn count(self: &Arc<Self>, inner: &mut Inner) -> Counted {
        inner.segments += 1;
        if self.segments.fetch_add(1, Ordering::Relaxed) >= PREPAID_SEGMENTS {
            inner.charged += 1;
            inner.cover(inner.charged);
        }
        Counted(Arc::clone(self))
    }

    pub(crate) fn is_deferring(&self) -> bool {
        self.deferring.load(Ordering::Relaxed)
    }

    /// Records whether this log is waiting for capacity to roll a segment. Call it under the log's writer lock.
    pub(crate) fn set_deferring(&self, deferring: bool) {
        match (self.deferring.swap(deferring, Ordering::Relaxed), deferring) {
            (false, true) => self.quota.deferring_logs.fetch_add(1, Ordering::Relaxed),
            (true, false) => self.quota.deferring_logs.fetch_sub(1, Ordering::Relaxed),
            _ => 0,
        };
    }
}

impl Drop for SegmentAccount {
    fn drop(&mut self) {
        self.set_deferring(false);
        self.quota.lock().logs -= 1;
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut inner = self.0.quota.lock();
        inner.segments -= 1;
        if self.0.segments.fetch_sub(1, Ordering::Relaxed) > PREPAID_SEGMENTS {
            inner.charged -= 1;
            inner.release_unused();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headroom_is_bounded_and_everything_is_released() {
        let budget = Budget::root("segments", 20 * SegmentQuota::SEGMENT_BYTES);
        let quota = SegmentQuota::with_budget(usize::MAX, &budget);
        let account = quota.open_account();
        let held = [RollReason::Settings, RollReason::Retention, RollReason::Full]
            .map(|reason| std::iter::from_fn(|| account.try_add(reason)).collect::<Vec<_>>());
        assert_eq!(held.each_ref().map(Vec::len), [6, 0, 16]);
        assert_eq!(
            (quota.count_deferred_roll(0), quota.count_deferred_roll(1), quota.put_off()),
            (true, false, 2)
        );
        drop(held);
        assert_eq!((quota.used(), budget.used()), (0, 0));
    }
}
