//! Tracks which cached bytes of a segment may have come from the disk since their CRCs were last checked.
//!
//! A cache miss also loads the following bytes, and so do the reads of followers, lookups and recovery. One miss therefore makes
//! all that the file then holds suspect, apart from one range of batches that readers have checked since. What is appended
//! later, and a file that never missed the cache, is not suspect.

use std::ops::Range;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64};

/// The positions in a segment fit in 32 bits.
#[derive(Debug, Default)]
pub(crate) struct Unchecked {
    /// The file's length at its last cache miss.
    below: AtomicU32,
    /// The start of the checked range in the high half, and its end in the low half.
    checked: AtomicU64,
    /// The offset after the batch that last extended the checked range.
    next_offset: AtomicI64,
}

fn clamp(position: u64) -> u32 {
    position.try_into().unwrap_or(u32::MAX)
}

impl Unchecked {
    /// Records that bytes from `position` on are read from the disk, in a file of `file_bytes`.
    pub(super) fn missed(&self, position: u64, file_bytes: u64) {
        self.below.fetch_max(clamp(file_bytes), AcqRel);
        self.update(|checked| checked.start..checked.end.min(position).max(checked.start));
    }

    pub(super) fn has_missed(&self) -> bool {
        self.below.load(Acquire) > 0
    }

    /// Records that the batches in `range` are intact, and that `next_offset` follows them.
    pub(crate) fn passed(&self, range: Range<u64>, next_offset: i64) {
        self.update(|checked| match range.start <= checked.end && checked.start <= range.end {
            true => checked.start.min(range.start)..checked.end.max(range.end),
            false => range.clone(),
        });
        if !range.is_empty() && unpack(self.checked.load(Acquire)).end == range.end {
            self.next_offset.store(next_offset, Release);
        }
    }

    /// The end of the checked range, and the offset that is expected there. After a miss, no batch may begin at that position.
    pub(crate) fn next(&self) -> Option<(u64, i64)> {
        let checked = unpack(self.checked.load(Acquire));
        (!checked.is_empty()).then(|| (checked.end, self.next_offset.load(Acquire)))
    }

    /// Whether any byte of `range` is suspect.
    pub(crate) fn overlaps(&self, range: Range<u64>) -> bool {
        let (end, checked) =
            (range.end.min(self.below.load(Acquire).into()), unpack(self.checked.load(Acquire)));
        range.start < end && (range.start < checked.start || checked.end < end)
    }

    fn update(&self, change: impl Fn(Range<u64>) -> Range<u64>) {
        self.checked.update(AcqRel, Acquire, |packed| {
            let Range { start, end } = change(unpack(packed));
            u64::from(clamp(start)) << 32 | u64::from(clamp(end))
        });
    }
}

fn unpack(packed: u64) -> Range<u64> {
    packed >> 32..packed & u64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_makes_the_file_suspect_until_a_reader_has_passed() {
        let file = Unchecked::default();
        assert!(!file.overlaps(0..100));
        file.missed(50, 100);
        assert_eq!([0..10, 90..110, 100..110].map(|it| file.overlaps(it)), [true, true, false]);
        file.passed(10..40, 4);
        file.passed(40..100, 10);
        file.passed(10..20, 2);
        assert_eq!(file.next(), Some((100, 10)));
        assert_eq!([9..20, 10..110].map(|it| file.overlaps(it)), [true, false]);
        file.missed(60, 110);
        assert_eq!([10..60, 10..61, 100..110].map(|it| file.overlaps(it)), [false, true, true]);
    }
}
