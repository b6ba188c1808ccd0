//! Pools of equally sized memory chunks, recycled last-in first-out so that warm memory is used again first.
//!
//! Invariant: an uncached pool allocates only when it has no idle chunk, so chunks in use plus idle never exceed the most that leases
//! ever allowed at once. [`ChunkPool::trim`] gives idle memory back to the allocator.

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
    /// [`Lifetime::Cache`](crate::Lifetime::Cache) budget of `memory`.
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
            let removed = idle.chunks.split_off(keep);
            // The chunks stay accounted until they are freed.
            let unleased_bytes = if idle.lease.is_none() { removed.len() * self.0.chunk_bytes } else { 0 };
            let unneeded = (removed, idle.accounted.split(unleased_bytes as u64));
            idle.chunks.shrink_to(keep);
            idle.fewest = keep;
            let kept = (keep * self.0.chunk_bytes) as u64;
            let lease =
                idle.lease.as_mut().filter(|it| it.bytes() > kept).map(|it| it.split(it.bytes() - kept));
            drop((idle, unneeded, lease));
        }
    }

    fn put_back(&self, bytes: Box<[u8]>) {
        let own = self.0.own().filter(|idle| (idle.chunks.len() + 1) * self.0.chunk_bytes <= SHARD_BYTES);
        let mut idle = own.unwrap_or_else(|| self.0.shared());
        let needed = ((idle.chunks.len() + 1) * self.0.chunk_bytes) as u64;
        if idle.lease.as_mut().is_none_or(|lease| lease.try_cover(needed).is_ok()) {
            idle.chunks.push(bytes);
        }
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
        Mutex::new(Idle { chunks: Vec::new(), fewest: 0, accounted: Accounted::new(0), lease })
    }

    fn pop(&mut self, chunk_bytes: usize) -> Option<Box<[u8]>> {
        let chunk = self.chunks.pop();
        self.settle(chunk_bytes);
        chunk
    }

    fn settle(&mut self, chunk_bytes: usize) {
        self.fewest = self.fewest.min(self.chunks.len());
        if self.lease.is_none() {
            self.accounted.set((self.chunks.len() * chunk_bytes) as u64);
        }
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
    fn a_pool_has_chunks_of_the_size_it_was_made_for() {
        let pool = ChunkPool::of(100);
        assert_eq!(pool.take().len(), 100);
        assert_eq!(pool.idle_bytes(), 100);
        assert_eq!(ChunkPool::new().take().len(), CHUNK_BYTES);
    }
}
