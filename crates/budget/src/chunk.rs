//! Pools of equally sized memory chunks, recycled last-in first-out so that warm memory is used again first.
//!
//! Invariant: an uncached pool allocates only when it has no idle chunk, so chunks in use plus idle never exceed the most that leases
//! ever allowed at once. [`ChunkPool::trim`] gives idle memory back to the allocator. If the chunks' budget also covers
//! other memory, [`ChunkPool::beside`] frees idle chunks so that both fit in the budget.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::account::Accounted;
use crate::lease::{Budget, Lease};
use crate::lock::lock;
use crate::pool::Pool;
use crate::report::Holder;
use crate::shard::{Padded, count_shared_lock, own_shard};

/// Size in bytes of the chunks that chains are made of.
pub const CHUNK_BYTES: usize = 16 * 1024;
/// The most bytes of idle chunks that a cached pool keeps for one thread.
const SHARD_BYTES: usize = 1 << 20;

/// A pool that keeps freed memory chunks for reuse. Its clones share the same pool.
#[derive(Clone, Debug)]
pub struct ChunkPool(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    chunk_bytes: usize,
    idle: Mutex<Idle>,
    /// The idle chunks that each thread uses first. Only a cached pool has them, because they need a lease.
    shards: Box<[Padded<Mutex<Idle>>]>,
}

#[derive(Debug)]
struct Idle {
    chunks: Vec<Box<[u8]>>,
    fewest: usize,
    accounted: Accounted,
    /// The lease that covers the pool's idle chunks, if the pool is a cache.
    lease: Option<Lease>,
    /// The number of chunks in use, unless the pool is a cache.
    lent: usize,
    /// Bytes leased from the chunks' budget for memory other than chunks.
    beside: u64,
}

impl Default for ChunkPool {
    fn default() -> Self {
        Self::new()
    }
}

impl ChunkPool {
    /// An empty pool of the chunks that chains are made of, [`CHUNK_BYTES`] each.
    pub fn new() -> Self {
        Self::of(CHUNK_BYTES)
    }

    /// An empty pool of chunks of `chunk_bytes` each.
    pub fn of(chunk_bytes: usize) -> Self {
        ChunkPool(Arc::new(Inner { chunk_bytes, idle: Idle::new(None), shards: Box::default() }))
    }

    /// Creates a chunk pool that frees its idle chunks when `memory` is short. They are leased from `cache`, a
    /// [`Lifetime::Cache`](crate::Lifetime::Cache) budget of `memory`, so this pool needs no [`ChunkPool::beside`].
    pub fn cached(chunk_bytes: usize, memory: &Pool, cache: &Budget) -> Self {
        let idle = || Idle::new(Some(cache.empty_lease(Holder::new("idle chunks", 0))));
        let shards = (0..if chunk_bytes < SHARD_BYTES { memory.shards() } else { 0 })
            .map(|_| Padded(idle()))
            .collect();
        let pool = ChunkPool(Arc::new(Inner { chunk_bytes, idle: idle(), shards }));
        let weak = Arc::downgrade(&pool.0);
        memory.on_pressure(move || {
            if let Some(inner) = weak.upgrade() {
                ChunkPool(inner).free(|_| usize::MAX);
            }
        });
        pool
    }

    /// Size of every chunk of this pool in bytes.
    pub fn chunk_bytes(&self) -> usize {
        self.0.chunk_bytes
    }

    /// Takes a chunk, which has arbitrary old contents. The caller must hold a lease that covers it.
    pub fn take(&self) -> Chunk {
        let own = self.0.own().and_then(|mut idle| idle.pop(self.0.chunk_bytes));
        let recycled = own.or_else(|| self.0.shared().pop(self.0.chunk_bytes));
        let bytes = recycled.unwrap_or_else(|| vec![0; self.0.chunk_bytes].into_boxed_slice());
        Chunk { bytes, pool: self.clone() }
    }

    /// The total size in bytes of the unused chunks that this pool keeps for reuse.
    pub fn idle_bytes(&self) -> u64 {
        self.0.all().map(|idle| (lock(idle).chunks.len() * self.0.chunk_bytes) as u64).sum()
    }

    /// Frees the chunks that were not needed since the last call. Meant to be called every few seconds.
    pub fn trim(&self) {
        self.free(|idle| idle.fewest);
    }

    /// Frees as many idle chunks as `count` returns. If a memory lease covers the idle chunks, it shrinks only here, so that
    /// recycling a chunk does not touch the memory budget.
    fn free(&self, count: fn(&Idle) -> usize) {
        for idle in self.0.all() {
            let mut idle = lock(idle);
            let keep = idle.chunks.len() - count(&idle).min(idle.chunks.len());
            let unneeded = idle.split_off(keep, self.0.chunk_bytes);
            idle.chunks.shrink_to(keep);
            idle.fewest = keep;
            let kept = (keep * self.0.chunk_bytes) as u64;
            let lease =
                idle.lease.as_mut().filter(|it| it.bytes() > kept).map(|it| it.split(it.bytes() - kept));
            drop((idle, unneeded, lease));
        }
    }

    /// Accounts for `bytes` of non-chunk memory leased from the chunks' budget, whose limit is `limit`. No lease covers
    /// idle chunks, so it frees those that would exceed the limit together with that memory. Call it after taking the
    /// lease and before allocating, and drop the result once the memory is freed.
    pub fn beside(&self, bytes: u64, limit: u64) -> Beside {
        let displaced = {
            let mut idle = lock(&self.0.idle);
            idle.beside += bytes;
            let most = limit.saturating_sub(idle.beside) / (self.0.chunk_bytes as u64).max(1);
            let keep = usize::try_from(most).unwrap_or(usize::MAX).saturating_sub(idle.lent);
            let keep = keep.min(idle.chunks.len());
            idle.split_off(keep, self.0.chunk_bytes)
        };
        drop(displaced);
        Beside { pool: self.clone(), bytes }
    }

    fn put_back(&self, bytes: Box<[u8]>) {
        let own = self.0.own().filter(|idle| (idle.chunks.len() + 1) * self.0.chunk_bytes <= SHARD_BYTES);
        let mut idle = own.unwrap_or_else(|| self.0.shared());
        let needed = ((idle.chunks.len() + 1) * self.0.chunk_bytes) as u64;
        if idle.lease.as_mut().is_none_or(|lease| lease.try_cover(needed).is_ok()) {
            idle.chunks.push(bytes);
        }
        idle.lent -= usize::from(idle.lease.is_none());
        idle.settle(self.0.chunk_bytes);
    }
}

impl Inner {
    fn own(&self) -> Option<MutexGuard<'_, Idle>> {
        self.shards.get(own_shard(self.shards.len())).map(|shard| lock(&shard.0))
    }

    fn shared(&self) -> MutexGuard<'_, Idle> {
        count_shared_lock();
        lock(&self.idle)
    }

    fn all(&self) -> impl Iterator<Item = &Mutex<Idle>> {
        self.shards.iter().map(|shard| &shard.0).chain([&self.idle])
    }
}

impl Idle {
    fn new(lease: Option<Lease>) -> Mutex<Self> {
        Mutex::new(Idle {
            chunks: Vec::new(),
            fewest: 0,
            accounted: Accounted::new(0),
            lease,
            lent: 0,
            beside: 0,
        })
    }

    fn pop(&mut self, chunk_bytes: usize) -> Option<Box<[u8]>> {
        let chunk = self.chunks.pop();
        self.lent += usize::from(self.lease.is_none());
        self.settle(chunk_bytes);
        chunk
    }

    /// Removes all but `keep` chunks. They stay accounted until the result has freed them.
    fn split_off(&mut self, keep: usize, chunk_bytes: usize) -> (Vec<Box<[u8]>>, Accounted) {
        let removed = self.chunks.split_off(keep);
        self.fewest = self.fewest.min(keep);
        let bytes = if self.lease.is_none() { removed.len() * chunk_bytes } else { 0 };
        (removed, self.accounted.split(bytes as u64))
    }

    fn settle(&mut self, chunk_bytes: usize) {
        self.fewest = self.fewest.min(self.chunks.len());
        if self.lease.is_none() {
            self.accounted.set((self.chunks.len() * chunk_bytes) as u64);
        }
    }
}

/// A guard, returned by [`ChunkPool::beside`], that records memory which shares a chunk pool's budget but is not in chunks.
#[derive(Debug)]
#[must_use = "the room is there for as long as this lives"]
pub struct Beside {
    pool: ChunkPool,
    bytes: u64,
}

impl Drop for Beside {
    fn drop(&mut self) {
        lock(&self.pool.0.idle).beside -= self.bytes;
    }
}

/// A byte buffer borrowed from a pool of chunks. It returns to that pool when dropped.
#[derive(Debug)]
pub struct Chunk {
    bytes: Box<[u8]>,
    pool: ChunkPool,
}

impl std::ops::Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl std::ops::DerefMut for Chunk {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        if !bytes.is_empty() {
            self.pool.put_back(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_recycled_and_trimmed_only_when_nobody_needed_them() {
        let pool = ChunkPool::new();
        let (a, b) = (pool.take(), pool.take());
        drop((a, b));
        assert_eq!(pool.idle_bytes(), 2 * CHUNK_BYTES as u64);
        pool.trim();
        assert_eq!(pool.idle_bytes(), 2 * CHUNK_BYTES as u64, "both were in use since the last trim");
        drop(pool.take());
        pool.trim();
        assert_eq!(pool.idle_bytes(), CHUNK_BYTES as u64, "one of the two was needed");
        pool.trim();
        assert_eq!(pool.idle_bytes(), 0);
    }

    #[test]
    fn idle_chunks_give_way_to_other_memory_of_their_budget() {
        let budget = Budget::root("receive", 10_000);
        let pool = ChunkPool::of(1000);
        let mut rng = weir_testkit::rng();
        let mut next = |bound: u64| rng.u64(..bound);
        let (mut chains, mut others, mut displaced) = (Vec::new(), Vec::new(), 0);
        for _ in 0..20_000 {
            match next(5) {
                0 | 1 => {
                    let chunks = 1 + next(10);
                    if let Ok(lease) = budget.try_lease(chunks * 1000, Holder::default()) {
                        // Take a random number of chunks, because a real chain is usually not filled to its leased capacity.
                        let taken: Vec<Chunk> = (0..next(chunks + 1)).map(|_| pool.take()).collect();
                        chains.push((taken, lease));
                    }
                }
                2 => {
                    let bytes = 1 + next(6000);
                    if let Ok(lease) = budget.try_lease(bytes, Holder::default()) {
                        let before = pool.idle_bytes();
                        others.push((pool.beside(bytes, budget.limit()), lease));
                        displaced += before - pool.idle_bytes();
                    }
                }
                3 if !chains.is_empty() => drop(chains.swap_remove(next(chains.len() as u64) as usize)),
                _ if !others.is_empty() => drop(others.swap_remove(next(others.len() as u64) as usize)),
                _ => {}
            }
            let lent: usize = chains.iter().map(|(taken, _)| taken.len()).sum();
            let beside: u64 = others.iter().map(|(_, lease)| lease.bytes()).sum();
            let held = lent as u64 * 1000 + pool.idle_bytes() + beside;
            assert!(held <= budget.limit(), "{held} bytes: {lent} chunks lent, {beside} bytes beside");
        }
        weir_testkit::assert_on_fixed_seeds!(displaced > 100_000, "{displaced}");
        drop(others);
        assert_eq!(pool.0.idle.lock().unwrap().beside, 0);
    }

    #[test]
    fn a_pool_has_chunks_of_the_size_it_was_made_for() {
        let pool = ChunkPool::of(100);
        assert_eq!(pool.take().len(), 100);
        assert_eq!(pool.idle_bytes(), 100);
        assert_eq!(ChunkPool::new().take().len(), CHUNK_BYTES);
    }
}
