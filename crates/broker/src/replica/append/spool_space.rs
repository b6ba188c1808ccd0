//! Limits the disk space (`max.spool.bytes`) and the file descriptors of spools.
//!
//! | part | charged | purpose |
//! |---|---|---|
//! | 3/8 | as bytes arrive | a declared size costs nothing |
//! | 1/2 | for the whole rest of a batch, when the first part is full | some batches always finish; a larger one is admitted alone |
//! | 1/8 | without waiting | batches that are moved out of memory |

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use weir_queue::{Permit, Queue, Wait};

use crate::replica::counted::Counted;

/// The bytes of spool space that one permit stands for: one file system block.
const UNIT_BYTES: u64 = 4096;

struct Part {
    free: Queue,
    units: u64,
}

impl Part {
    fn new(bytes: u64) -> Self {
        let units = (bytes / UNIT_BYTES).clamp(1, u32::MAX.into());
        Self { free: Queue::new(Wait::SpoolSpace, units as usize), units }
    }

    /// The number of permits for `bytes`, capped at the total number of permits.
    fn permits(&self, bytes: u64) -> u32 {
        bytes.div_ceil(UNIT_BYTES).min(self.units) as u32
    }
}

/// The statistics about spooled batches that `/metrics` reports.
#[derive(Default)]
pub(crate) struct SpoolUsage {
    pub(crate) limit_bytes: u64,
    pub(crate) bytes: AtomicU64,
    pub(crate) files: AtomicU64,
    pub(crate) waiters: AtomicU64,
    /// Batches spooled since startup.
    pub(crate) batches: AtomicU64,
}

/// The disk space that a broker may use for spool files, which hold batches temporarily.
pub(crate) struct SpoolSpace {
    pub(crate) usage: SpoolUsage,
    arriving: Part,
    finishing: Part,
    moved: Part,
    files: Queue,
    moved_files: Queue,
}

/// The disk space and the file descriptor reserved for one spool file.
pub(super) struct Claim<'a> {
    space: &'a SpoolSpace,
    written: Counted<'a>,
    _file: (Counted<'a>, Permit<'a>),
    arrived: Option<Permit<'a>>,
    /// The spool space that is reserved for all remaining bytes of the batch.
    rest: Option<Permit<'a>>,
}

impl SpoolSpace {
    pub(super) fn new(limit_bytes: u64, files: usize) -> Self {
        Self {
            usage: SpoolUsage { limit_bytes, ..SpoolUsage::default() },
            arriving: Part::new(limit_bytes / 8 * 3),
            finishing: Part::new(limit_bytes / 2),
            moved: Part::new(limit_bytes / 8),
            files: Queue::new(Wait::SpoolFiles, files - files / 4),
            moved_files: Queue::new(Wait::SpoolFiles, files / 4),
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.usage.waiters.load(Relaxed) > 0
    }

    /// Waits until a file descriptor is available for a spool file.
    pub(super) async fn claim(&self) -> Claim<'_> {
        self.new_claim(self.acquire(&self.files, 1).await, None, 0)
    }

    /// Claims spool file space without waiting, for a batch that already occupies memory and so must not wait.
    pub(super) fn try_claim(&self, bytes: u64) -> Option<Claim<'_>> {
        let take = |part: fn(&Self) -> &Part| part(self).free.try_acquire(part(self).permits(bytes));
        let space = take(|space| &space.moved).or_else(|| take(|space| &space.finishing))?;
        let file = self.moved_files.try_acquire(1).or_else(|| self.files.try_acquire(1))?;
        Some(self.new_claim(file, Some(space), bytes))
    }

    fn new_claim<'a>(&'a self, file: Permit<'a>, rest: Option<Permit<'a>>, bytes: u64) -> Claim<'a> {
        self.usage.batches.fetch_add(1, Relaxed);
        let _file = (Counted::new(&self.usage.files, 1), file);
        Claim { space: self, written: Counted::new(&self.usage.bytes, bytes), _file, arrived: None, rest }
    }

    async fn acquire<'a>(&self, from: &'a Queue, count: u32) -> Permit<'a> {
        if let Some(permit) = from.try_acquire(count) {
            return permit;
        }
        let _waiting = Counted::new(&self.usage.waiters, 1);
        from.acquire(count).await
    }
}

impl Claim<'_> {
    /// Waits for the disk space to spool the next `next_bytes` of a batch that has `left_bytes` remaining.
    pub(super) async fn reserve(&mut self, next_bytes: u64, left_bytes: u64) {
        if self.rest.is_some() {
            return;
        }
        let SpoolSpace { arriving, finishing, .. } = self.space;
        let count = arriving.permits(next_bytes);
        let more = match arriving.free.try_acquire(count) {
            Some(more) => more,
            None => tokio::select! {
                biased;
                more = arriving.free.acquire_uncounted(count) => more,
                rest = self.space.acquire(&finishing.free, finishing.permits(left_bytes)) => {
                    self.rest = Some(rest);
                    return;
                }
            },
        };
        match &mut self.arrived {
            Some(arrived) => arrived.merge(more),
            none => *none = Some(more),
        }
    }

    /// Counts the bytes written to a spool file, and releases the disk space that was reserved for bytes that did not
    /// arrive.
    pub(super) fn wrote(&mut self, bytes: u64) {
        let written = self.written.add(bytes);
        if let Some(arrived) = &mut self.arrived {
            let used = written.div_ceil(UNIT_BYTES) as usize;
            drop(arrived.split(arrived.num_permits().saturating_sub(used)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[tokio::test]
    async fn interleaved_batches_all_finish_within_the_limit_or_one_oversized_batch() {
        for (batch_mib, bound_mib) in [(1, 16), (3, 16), (8, 16), (40, 6 + 40)] {
            let space = Arc::new(SpoolSpace::new(16 * MIB, 32));
            let mut senders = tokio::task::JoinSet::new();
            for _ in 0..50 {
                let space = Arc::clone(&space);
                senders.spawn(async move {
                    let (mut claim, mut left) = (space.claim().await, batch_mib * MIB);
                    while left > 0 {
                        claim.reserve(left.min(MIB), left).await;
                        claim.wrote(left.min(700_001));
                        left = left.saturating_sub(700_001);
                        assert!(space.usage.bytes.load(Relaxed) <= bound_mib * MIB);
                        assert!(space.usage.files.load(Relaxed) <= 32);
                        crate::runtime::scheduling::yield_now().await;
                    }
                });
            }
            senders.join_all().await;
            assert_eq!((space.usage.bytes.load(Relaxed), space.has_waiters()), (0, false));
        }
    }
}
