//! Reservations of bytes in the consumer's memory pool, called charges, and the buffers that they account for.

use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;
use parking_lot::Mutex;

use super::ledger::{Ledger, Use};
use super::policy::Purpose;
use super::{MemoryPool, Shortage};
use crate::storage::{PAGE_BYTES, Storage};

/// The bytes charged to the memory pool per buffer for its bookkeeping: its `Arc`, its queue entry and its entry in the
/// pool's counters.
const OVERHEAD_BYTES: usize = 384;
/// The size of the largest buffer that is rounded to a size class and kept for reuse.
const MAX_REUSED_BYTES: usize = 8 << 20;

/// A reservation of bytes in the consumer's memory pool. It cannot be cloned, and dropping it releases the bytes.
#[derive(Debug)]
pub(in crate::consumer) struct Charge {
    pool: MemoryPool,
    account: u64,
    usage: Mutex<Use>,
    bytes: usize,
    /// A freed buffer to keep for reuse. It must be added to the memory pool's idle buffers in the same step that releases
    /// its reserved bytes.
    freed: Option<MmapMut>,
}

impl Charge {
    /// Creates the guard for `bytes` that the memory pool already counts as used.
    pub(super) fn new(pool: &MemoryPool, account: u64, usage: Use, bytes: usize) -> Self {
        Self { pool: pool.clone(), account, usage: Mutex::new(usage), bytes, freed: None }
    }

    pub(in crate::consumer) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Allocates a buffer of at least `len` bytes, and moves its [`MemoryPool::cost`] from this charge to that buffer.
    pub(in crate::consumer) fn allocate(&mut self, len: usize) -> Block {
        let cost = self.pool.cost(len);
        self.bytes -= cost;
        let charge = Self::new(&self.pool, self.account, *self.usage.get_mut(), cost);
        let capacity = cost - OVERHEAD_BYTES;
        let reused = self.pool.0.ledger.lock().take_idle(capacity);
        Block { storage: reused.map_or_else(|| Storage::new(capacity), Storage::Mapped), charge }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut ledger = self.pool.0.ledger.lock();
        ledger.remove(self.account, *self.usage.get_mut(), self.bytes);
        if let Some(map) = self.freed.take() {
            ledger.keep_idle(map);
        }
        ledger.report();
        drop(ledger);
        if self.bytes > 0 {
            self.pool.wake();
        }
    }
}

/// A buffer with arbitrary initial contents, together with its reservation in the consumer's memory pool.
#[derive(Debug)]
pub(in crate::consumer) struct Block {
    // The buffer is declared before its memory reservation, so that it is freed before the reservation is released.
    storage: Storage,
    charge: Charge,
}

impl Block {
    /// Allocates a buffer that does not count toward the memory pool yet. [`Block::cover`] charges its bytes to the pool as
    /// they are needed.
    pub(super) fn uncharged(pool: &MemoryPool, account: u64, len: usize) -> Self {
        Self {
            storage: Storage::new(pool.capacity(len)),
            charge: Charge::new(pool, account, Use::Decoding, 0),
        }
    }

    /// Charges the buffer's first `len` bytes to the consumer's memory pool. Call it before writing them.
    pub(in crate::consumer) fn cover(&mut self, len: usize) -> Result<(), Shortage> {
        let bytes = len.next_multiple_of(PAGE_BYTES).min(self.len()) + OVERHEAD_BYTES;
        let charge = &mut self.charge;
        if bytes > charge.bytes {
            charge.pool.charge_decoding(charge.account, Purpose::Output, bytes - charge.bytes)?;
            charge.bytes = bytes;
        }
        Ok(())
    }

    pub(in crate::consumer) fn charged_bytes(&self) -> usize {
        self.charge.bytes
    }

    /// Notes that the application now refers to this buffer.
    pub(in crate::consumer) fn hand_over(&self) {
        self.change_use(|usage| matches!(usage, Use::Prefetched | Use::Decoding), Ledger::begin_hold);
    }

    /// Notes that this buffer has batches which wait in a partition's queue.
    pub(in crate::consumer) fn mark_prefetched(&self) {
        self.change_use(|usage| matches!(usage, Use::Held(_) | Use::Decoding), |_| Use::Prefetched);
    }

    fn change_use(&self, from: impl FnOnce(Use) -> bool, to: impl FnOnce(&mut Ledger) -> Use) {
        let Charge { pool, account, usage, bytes, .. } = &self.charge;
        let mut usage = usage.lock();
        if from(*usage) {
            let mut ledger = pool.0.ledger.lock();
            ledger.remove(*account, *usage, *bytes);
            *usage = to(&mut ledger);
            ledger.add(*account, *usage, *bytes);
            drop(ledger);
            pool.wake();
        }
    }

    /// Copies `bytes` into a buffer that does not count toward `buffer.memory`.
    pub(in crate::consumer) fn detached(&self, bytes: &[u8]) -> Self {
        let Charge { pool, account, .. } = &self.charge;
        pool.0.ledger.lock().add(*account, Use::Detached, bytes.len());
        Self {
            storage: Storage::Heap(bytes.into()),
            charge: Charge::new(pool, *account, Use::Detached, bytes.len()),
        }
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        if self.charge.pool.is_reused(self.len())
            && self.charge.bytes >= self.len()
            && let Storage::Mapped(map) = std::mem::take(&mut self.storage)
        {
            self.charge.freed = Some(map);
        }
    }
}

impl Deref for Block {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.storage
    }
}

impl DerefMut for Block {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.storage
    }
}

impl MemoryPool {
    pub(super) fn is_reused(&self, len: usize) -> bool {
        len <= (self.limit() / 8).min(MAX_REUSED_BYTES)
    }

    /// Reused buffers have four size classes per power of two.
    fn capacity(&self, len: usize) -> usize {
        match len {
            ..=PAGE_BYTES => len.next_multiple_of(16),
            _ if self.is_reused(len) => len.next_multiple_of((len.next_power_of_two() / 8).max(PAGE_BYTES)),
            _ => len.next_multiple_of(PAGE_BYTES),
        }
    }

    /// The bytes that a buffer of at least `len` bytes takes from the memory pool.
    pub(in crate::consumer) fn cost(&self, len: usize) -> usize {
        self.capacity(len) + OVERHEAD_BYTES
    }

    /// An upper bound of the bytes that a buffer takes ([`MemoryPool::cost`]) in a memory pool that is just large enough for
    /// that buffer.
    pub(in crate::consumer) fn exact_cost(len: usize) -> usize {
        len.next_multiple_of(PAGE_BYTES) + OVERHEAD_BYTES
    }
}
