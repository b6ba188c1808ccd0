//! Keeps the small batches that waiting consumers are about to fetch, so that no fetch reads them back from the page cache.
//!
//! The partitions share a few rings of a fixed size, which are leased as caches. Nothing waits for a ring's lock: a batch is
//! then not stored, or is read from its file.
//!
//! The first ring in use keeps the buffer of one sent response for the next, because the allocator has no fast path for that size.
//!
//! A batch is found by its open file, its position and the partition's leader epoch. Only a follower truncates its log, so the
//! bytes that a leader has written at a position do not change within its epoch.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use weir_budget::{Budget, Holder, Lease};
use weir_protocol::records::BatchHeader;
use weir_storage::{AppendInfo, FileHandle, FileRange, Isolation};

use crate::plan::Memory;
use crate::replica::Partition;

const RING_BYTES: usize = 256 << 10;
/// A fetch response sends larger batches from their files without a copy.
const MAX_BATCH_BYTES: usize = 64 << 10;
const MAX_BATCHES: usize = 64;
/// The sizes of the response buffers that are reused. The allocator's thread caches serve smaller ones.
const SPARE_BYTES: RangeInclusive<usize> = 4097..=MAX_BATCH_BYTES;
/// The memory of the ring, of the spare buffer and of the entries, each of which may keep the allocation of a closed file's
/// handle.
const LEASE_BYTES: usize =
    RING_BYTES + *SPARE_BYTES.end() + MAX_BATCHES * (size_of::<Entry>() + size_of::<FileHandle>() + 16);

struct Entry {
    file: Weak<FileHandle>,
    position: u64,
    leader_epoch: i32,
    in_ring: Range<usize>,
}

struct Ring {
    bytes: Box<[u8]>,
    /// The stored batches, oldest first.
    entries: VecDeque<Entry>,
    spare: Mutex<Vec<u8>>,
    recently_used: bool,
    _lease: Lease,
}

impl Ring {
    fn new(lease: Lease) -> Self {
        let (bytes, entries) = (vec![0; RING_BYTES].into(), VecDeque::with_capacity(MAX_BATCHES));
        Self { bytes, entries, spare: Mutex::default(), recently_used: true, _lease: lease }
    }

    /// Stores the batch at `range`, whose bytes are `parts`, in place of the oldest ones.
    fn push<'a>(&mut self, range: &FileRange, leader_epoch: i32, parts: impl Iterator<Item = &'a [u8]>) {
        let size = range.length as usize;
        let after_newest = self.entries.back().map(|it| it.in_ring.end);
        let start = after_newest.filter(|end| end + size <= RING_BYTES).unwrap_or(0);
        self.entries.retain(|it| it.in_ring.end <= start || it.in_ring.start >= start + size);
        if self.entries.len() == MAX_BATCHES {
            self.entries.pop_front();
        }
        let mut end = start;
        for part in parts {
            self.bytes[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        }
        let (file, position) = (Arc::downgrade(&range.file), range.position);
        self.entries.push_back(Entry { file, position, leader_epoch, in_ring: start..end });
        self.recently_used = true;
    }

    fn copy(&self, range: &FileRange, leader_epoch: i32, out: &mut Vec<u8>) -> usize {
        let (length, mut copied) = (range.length as usize, 0);
        let follows = |entry: &Entry, copied| {
            (entry.position, entry.leader_epoch) == (range.position + copied as u64, leader_epoch)
                && std::ptr::eq(entry.file.as_ptr(), Arc::as_ptr(&range.file))
        };
        // A waiting consumer wants one of the newest batches.
        let Some(first) = self.entries.iter().rposition(|entry| follows(entry, 0)) else { return 0 };
        for entry in self.entries.range(first..) {
            if copied == length {
                break;
            } else if follows(entry, copied) {
                let count = entry.in_ring.len().min(length - copied);
                out.extend_from_slice(&self.bytes[entry.in_ring.start..][..count]);
                copied += count;
            }
        }
        copied
    }
}

/// The latest batches that were appended while a consumer waited for them.
pub(crate) struct TailCache {
    budget: Budget,
    rings: Box<[RwLock<Option<Ring>>]>,
}

impl TailCache {
    pub(super) fn new(memory: &Memory, rings: usize) -> Arc<Self> {
        let cache = Arc::new(Self {
            budget: memory.cache.clone(),
            rings: (0..rings).map(|_| RwLock::default()).collect(),
        });
        let weak = Arc::downgrade(&cache);
        memory.pool.on_pressure(move || {
            if let Some(cache) = weak.upgrade() {
                cache.free_if(|_| true);
            }
        });
        cache
    }

    /// Stores a batch that was just appended, if it is small and a consumer waits for it. `leader_epoch` is the partition's
    /// epoch before the append.
    pub(super) fn offer(
        &self,
        (partition, leader_epoch): (&Partition, i32),
        appended: &AppendInfo,
        header: &BatchHeader,
        body: &[IoSlice<'_>],
    ) {
        let size = header.size_bytes();
        if appended.duplicate || size > MAX_BATCH_BYTES || !partition.watchers.has_waiting_consumer() {
            return;
        }
        let (log, base_offset) = (partition.log(), appended.first_offset);
        let read = log.if_cached(|| log.read(base_offset, size as u32, false, Isolation::LogEnd));
        let Some(range) = read.and_then(|read| read.ok().filter(|it| it.base_offset == base_offset)?.range)
        else {
            return;
        };
        if range.length as usize == size && partition.check_leader(leader_epoch).is_ok() {
            let mut stored = *header;
            (stored.base_offset, stored.partition_leader_epoch) = (base_offset, leader_epoch);
            let stored = stored.to_bytes();
            let parts = std::iter::once(&stored[..]).chain(body.iter().map(|part| &part[..]));
            self.with_ring(&range, |ring| ring.push(&range, leader_epoch, parts));
        }
    }

    fn ring_of(&self, range: &FileRange) -> &RwLock<Option<Ring>> {
        // Allocations are aligned, so the address is mixed first.
        let hash = (Arc::as_ptr(&range.file).addr() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        &self.rings[((hash * self.rings.len() as u64) >> 32) as usize]
    }

    fn first_ring(&self) -> Option<RwLockReadGuard<'_, Option<Ring>>> {
        self.rings.iter().filter_map(RwLock::try_read).find(|ring| ring.is_some())
    }

    fn with_ring(&self, range: &FileRange, change: impl FnOnce(&mut Ring)) {
        let Some(mut ring) = self.ring_of(range).try_write() else { return };
        if let Some(ring) = &mut *ring {
            return change(ring);
        }
        // Leases are taken and released outside the cache's lock, because the memory pool takes that lock under pressure.
        drop(ring);
        if let Ok(lease) = self.budget.try_lease(LEASE_BYTES as u64, Holder::new("latest batches", 0)) {
            let mut ring = Ring::new(lease);
            change(&mut ring);
            let _replaced = self.ring_of(range).write().replace(ring);
        }
    }

    /// Appends to `out` the bytes at the start of `range` that are stored, and returns their number. `leader_epoch` is the
    /// partition's epoch after the range was looked up.
    pub(crate) fn copy(&self, range: &FileRange, leader_epoch: i32, out: &mut Vec<u8>) -> usize {
        self.ring_of(range)
            .try_read()
            .and_then(|ring| Some(ring.as_ref()?.copy(range, leader_epoch, out)))
            .unwrap_or(0)
    }

    /// Takes the spare response buffer if it holds `bytes`. The caller leases its whole capacity.
    pub(crate) fn take_buffer(&self, bytes: usize) -> Option<Vec<u8>> {
        let ring = SPARE_BYTES.contains(&bytes).then(|| self.first_ring())??;
        let mut spare = ring.as_ref()?.spare.try_lock()?;
        (spare.capacity() >= bytes).then(|| std::mem::take(&mut *spare))
    }

    /// Keeps the buffer of a sent response, if it is larger than the spare one.
    pub(crate) fn keep_buffer(&self, mut buffer: Vec<u8>) {
        if SPARE_BYTES.contains(&buffer.capacity())
            && let Some(ring) = self.first_ring()
            && let Some(mut spare) = ring.as_ref().and_then(|ring| ring.spare.try_lock())
            && spare.capacity() < buffer.capacity()
        {
            buffer.clear();
            *spare = buffer;
        }
    }

    /// Frees the rings in which nothing was stored since the last call.
    pub(crate) fn trim(&self) {
        self.free_if(|ring| !std::mem::take(&mut ring.recently_used));
    }

    fn free_if(&self, condition: impl Fn(&mut Ring) -> bool) {
        for ring in &self.rings {
            let _freed = ring.write().take_if(&condition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(limit_bytes: usize) -> TailCache {
        TailCache {
            budget: Budget::root("cache", limit_bytes as u64),
            rings: [(); 2].map(|()| RwLock::default()).into(),
        }
    }

    fn range(length: usize) -> FileRange {
        let file = Arc::new(FileHandle::adopt(tempfile::tempfile().unwrap(), "segment".into()));
        FileRange { file, position: 0, length: length as u32 }
    }

    fn copied(cache: &TailCache, range: &FileRange, leader_epoch: i32) -> Vec<u8> {
        let mut out = Vec::new();
        assert_eq!(cache.copy(range, leader_epoch, &mut out), out.len());
        out
    }

    #[test]
    fn a_copy_is_a_prefix_of_its_range_whatever_has_been_replaced() {
        let (cache, mut random) = (cache(2 * LEASE_BYTES), fastrand::Rng::with_seed(1));
        let mut logs = [0; 3].map(|_| (range(0), Vec::new(), Vec::new()));
        for round in 0..1000 {
            let (last, content, starts) = &mut logs[random.usize(..3)];
            let most_bytes = if round % 200 < 100 { 100 } else { MAX_BATCH_BYTES };
            let batch = vec![random.u8(..); random.usize(1..=most_bytes)];
            (last.position, last.length) = (content.len() as u64, batch.len() as u32);
            starts.push(content.len());
            content.extend_from_slice(&batch);
            if round % 7 != 0 {
                cache.with_ring(last, |ring| ring.push(last, 5, batch.chunks(1000)));
                assert!(copied(&cache, last, 5) == batch && copied(&cache, last, 6).is_empty());
            }
            let start = starts[starts.len().saturating_sub(random.usize(1..30))];
            let length = random.usize(1..=content.len() - start);
            let wanted = FileRange { position: start as u64, length: length as u32, ..last.clone() };
            assert!(content[start..start + length].starts_with(&copied(&cache, &wanted, 5)), "{round}");
            assert!(cache.ring_of(last).read().iter().all(|ring| ring.entries.len() <= MAX_BATCHES));
        }
    }

    #[test]
    fn the_largest_buffer_that_the_lease_covers_is_kept_and_handed_out_empty() {
        let (cache, most) = (cache(LEASE_BYTES), *SPARE_BYTES.end());
        cache.keep_buffer(vec![1; most]);
        cache.with_ring(&range(0), |_| ());
        assert_eq!(cache.take_buffer(5000), None);
        for size in [5000, most - 1, most + 1, 6000] {
            cache.keep_buffer(vec![1; size]);
        }
        let taken =
            [100, most, 5000, 5000].map(|size| cache.take_buffer(size).map(|it| (it.len(), it.capacity())));
        assert_eq!(taken, [None, None, Some((0, most - 1)), None]);
    }

    #[test]
    fn the_ring_needs_its_lease_and_is_freed_when_idle() {
        for (limit_bytes, stored_bytes) in [(LEASE_BYTES - 1, 0), (LEASE_BYTES, 3)] {
            let (cache, range) = (cache(limit_bytes), range(3));
            cache.with_ring(&range, |ring| ring.push(&range, 0, [&b"abc"[..]].into_iter()));
            cache.trim();
            assert_eq!(copied(&cache, &range, 0).len(), stored_bytes);
            cache.trim();
            assert_eq!((copied(&cache, &range, 0).len(), cache.budget.used()), (0, 0));
        }
    }
}
