//! The positions of the last few appended batches, so that a reader at the end of a log needs no index and no read.

use std::time::{Duration, Instant};

/// Batches are assumed to stay in the page cache for this long after their append.
const FRESH_FOR: Duration = Duration::from_millis(200);
/// The number of recently appended batches whose positions a log remembers. [`Batches`] then fills an allocation of 384 bytes.
const BATCHES: usize = 15;

/// The offsets and the file position of a batch that was recently appended to the active segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecentBatch {
    pub(crate) base_offset: i64,
    pub(crate) last_offset: i64,
    pub(crate) position: u32,
    pub(crate) size_bytes: u32,
}

/// The batches that were most recently appended to a log. No memory is allocated until the first append.
#[derive(Debug, Default)]
pub(crate) struct RecentBatches {
    batches: Option<Box<Batches>>,
    next: u8,
    count: u8,
}

#[derive(Debug, Default)]
struct Batches {
    ring: [RecentBatch; BATCHES],
    /// A time, and an offset from which all batches were appended since then.
    fresh: Option<(Instant, i64)>,
}

impl RecentBatches {
    pub(crate) fn push(&mut self, batch: RecentBatch) {
        let batches = self.batches.get_or_insert_with(Box::default);
        let now = Instant::now();
        batches.fresh.take_if(|(since, _)| now - *since >= FRESH_FOR / 2);
        batches.fresh.get_or_insert((now, batch.base_offset));
        if let Some(place) = batches.ring.get_mut(usize::from(self.next)) {
            *place = batch;
        }
        self.next = (self.next + 1) % BATCHES as u8;
        self.count = (self.count + 1).min(BATCHES as u8);
    }

    /// The batch that contains `offset`, searched from newest to oldest.
    pub(crate) fn find(&self, offset: i64) -> Option<RecentBatch> {
        let batches = self.batches.as_ref()?;
        (1..=usize::from(self.count))
            .filter_map(|back| batches.ring.get((usize::from(self.next) + BATCHES - back) % BATCHES))
            .take_while(|batch| batch.last_offset >= offset)
            .find(|batch| batch.base_offset <= offset)
            .copied()
    }

    /// Whether `offset` was appended only a moment ago.
    pub(crate) fn is_fresh(&self, offset: i64) -> bool {
        let fresh = self.batches.as_ref().and_then(|it| it.fresh);
        fresh.is_some_and(|(since, first)| offset >= first && since.elapsed() < FRESH_FOR)
    }

    /// Forgets all batches, once their positions no longer refer to the active segment.
    pub(crate) fn clear(&mut self) {
        (self.next, self.count) = (0, 0);
    }

    /// Forgets all batches and frees their memory.
    pub(crate) fn shrink(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.batches.as_ref().map_or(0, |batches| std::mem::size_of_val(&**batches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_batches_are_found_and_older_ones_are_not() {
        let mut recent = RecentBatches::default();
        assert!(recent.find(0).is_none());
        for n in 0..100i64 {
            recent.push(RecentBatch {
                base_offset: n * 10,
                last_offset: n * 10 + 9,
                position: n as u32,
                size_bytes: 1,
            });
            for offset in 0..(n + 1) * 10 {
                let expected = (offset / 10 > n - BATCHES as i64).then_some((offset / 10) as u32);
                assert_eq!(recent.find(offset).map(|batch| batch.position), expected);
            }
            assert!(recent.find((n + 1) * 10).is_none());
        }
        recent.clear();
        assert!(recent.find(995).is_none());
    }
}
