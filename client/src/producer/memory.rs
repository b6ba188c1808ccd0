//! `buffer.memory`: the only source of batch buffers, which it recycles.
//!
//! Invariant: buffers in use, idle buffers and the compressor's share never exceed the limit. Nothing else is allocated
//! per record or per batch, apart from [`BATCH_OVERHEAD_BYTES`].

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_protocol::wire::Sink;

use super::config::Settings;
use crate::storage::Storage;

/// The bytes charged per batch for its queue entry, shared result and request framing, with a topic name of
/// the maximum length.
pub(super) const BATCH_OVERHEAD_BYTES: usize = 1 << 10;
const MIN_BUFFER_BYTES: usize = 1 << 10;

#[derive(Debug)]
pub(super) struct Memory {
    /// The bytes available for batches: `buffer.memory` less the part that is set aside for the compressor.
    limit_bytes: usize,
    /// The buffer capacity in bytes for a full producer batch. Larger buffers are not recycled.
    full_bytes: usize,
    ledger: Mutex<Ledger>,
    /// When a batch's buffer is released, this wakes the first `send` call that is waiting for memory.
    pub(super) released: Notify,
}

#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Usage {
    pub(super) batch_bytes: usize,
    pub(super) idle_bytes: usize,
    pub(super) compressor_bytes: usize,
    pub(super) peak_bytes: usize,
}

#[derive(Debug, Default)]
struct Ledger {
    usage: Usage,
    /// The idle buffers by capacity. No list is empty.
    idle: BTreeMap<usize, Vec<Storage>>,
    /// The lowest total size that the producer's idle buffers have had since idle memory was last freed. That much memory
    /// has been unused ever since.
    spare_bytes: usize,
}

/// A buffer that counts against `buffer.memory` until it is dropped.
pub(super) struct Buffer {
    /// The buffer's storage. The first `len` bytes are in use, and the rest have arbitrary contents.
    pub(super) bytes: Storage,
    pub(super) len: usize,
    memory: Arc<Memory>,
}

impl Memory {
    pub(super) fn new(settings: &Settings) -> Arc<Self> {
        Arc::new(Self {
            limit_bytes: settings.config.buffer_memory - settings.compressor_bytes,
            full_bytes: settings.body_bytes,
            ledger: Mutex::default(),
            released: Notify::new(),
        })
    }

    /// Takes a batch buffer of at least `bytes` from the producer's memory. Returns `None` if the buffer does not fit in the
    /// memory limit now.
    pub(super) fn take(self: &Arc<Self>, bytes: usize) -> Option<Buffer> {
        let capacity = bytes.max(bytes.max(MIN_BUFFER_BYTES).next_power_of_two().min(self.full_bytes));
        let cost = capacity + BATCH_OVERHEAD_BYTES;
        let mut ledger = self.ledger.lock();
        let free_bytes = (self.limit_bytes - ledger.usage.batch_bytes).checked_sub(cost)?;
        let recycled = ledger.pop(capacity);
        ledger.shrink_idle(free_bytes);
        ledger.usage.batch_bytes += cost;
        ledger.note_peak();
        drop(ledger);
        let bytes = recycled.unwrap_or_else(|| Storage::new(capacity));
        Some(Buffer { bytes, len: 0, memory: self.clone() })
    }

    /// Records how much of its share of `buffer.memory` the compressor is using.
    pub(super) fn set_compressor_bytes(&self, bytes: usize) {
        let mut ledger = self.ledger.lock();
        ledger.usage.compressor_bytes = bytes;
        ledger.note_peak();
    }

    /// Frees as many bytes of idle buffers as have stayed unused since the last call.
    pub(super) fn trim(&self) {
        let mut ledger = self.ledger.lock();
        let keep_bytes = ledger.usage.idle_bytes - ledger.spare_bytes;
        ledger.shrink_idle(keep_bytes);
        ledger.spare_bytes = ledger.usage.idle_bytes;
    }

    /// Frees the idle buffers of a producer that has ended.
    pub(super) fn close(&self) {
        self.ledger.lock().shrink_idle(0);
    }

    pub(super) fn usage(&self) -> Usage {
        self.ledger.lock().usage
    }
}

impl Ledger {
    fn pop(&mut self, capacity: usize) -> Option<Storage> {
        let list = self.idle.get_mut(&capacity)?;
        let bytes = list.pop();
        if list.is_empty() {
            self.idle.remove(&capacity);
        }
        self.usage.idle_bytes -= capacity + BATCH_OVERHEAD_BYTES;
        self.spare_bytes = self.spare_bytes.min(self.usage.idle_bytes);
        bytes
    }

    fn shrink_idle(&mut self, most_bytes: usize) {
        while self.usage.idle_bytes > most_bytes
            && let Some(&capacity) = self.idle.keys().next()
        {
            self.pop(capacity);
        }
    }

    fn note_peak(&mut self) {
        let Usage { batch_bytes, idle_bytes, compressor_bytes, peak_bytes } = &mut self.usage;
        *peak_bytes = (*peak_bytes).max(*batch_bytes + *idle_bytes + *compressor_bytes);
    }
}

/// A writer into the unused end of a buffer. What is written must fit.
pub(super) struct Tail<'a>(&'a mut [u8]);

impl Sink for Tail<'_> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        let (target, rest) = std::mem::take(&mut self.0).split_at_mut(bytes.len());
        target.copy_from_slice(bytes);
        self.0 = rest;
    }
}

impl Buffer {
    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(super) fn append(&mut self, write: impl FnOnce(&mut Tail<'_>)) {
        let capacity = self.capacity();
        let mut tail = Tail(&mut self.bytes[self.len..]);
        write(&mut tail);
        self.len = capacity - tail.0.len();
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let capacity = self.capacity();
        let recycled = (capacity <= self.memory.full_bytes).then_some(std::mem::take(&mut self.bytes));
        let cost = capacity + BATCH_OVERHEAD_BYTES;
        let mut ledger = self.memory.ledger.lock();
        ledger.usage.batch_bytes -= cost;
        if let Some(bytes) = recycled {
            ledger.usage.idle_bytes += cost;
            ledger.idle.entry(capacity).or_default().push(bytes);
        }
        drop(ledger);
        self.memory.released.notify_one();
    }
}
