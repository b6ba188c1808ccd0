//! Decompression contexts and buffers that are reused from batch to batch.

use std::sync::Arc;

use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};
use weir_protocol::records::{Codec, Scratch};

use crate::plan::Memory;

/// The sizes of decompression buffers are rounded up to a multiple of this, so that similar batches can reuse one buffer.
const GRAIN_BYTES: u64 = 64 << 10;

struct Entry {
    codec: Codec,
    scratch: Scratch,
    lease: Lease,
    recently_used: bool,
}

/// A cache of decompression buffers. It holds at most one for each codec and each thread that decompresses.
pub(crate) struct ScratchCache {
    budget: Budget,
    idle: Mutex<Vec<Entry>>,
}

impl ScratchCache {
    pub(super) fn new(memory: &Memory) -> Arc<Self> {
        let cache = Arc::new(Self { budget: memory.cache.clone(), idle: Mutex::default() });
        let weak = Arc::downgrade(&cache);
        memory.pool.on_pressure(move || {
            if let Some(cache) = weak.upgrade() {
                cache.clear();
            }
        });
        cache
    }

    /// Runs `work` with a cached decompression buffer of at least `bytes`. Returns `None` if no such buffer is available
    /// now.
    pub(super) fn with<T>(
        &self,
        codec: Codec,
        bytes: u64,
        work: impl FnOnce(&mut Scratch) -> T,
    ) -> Option<T> {
        if bytes > Scratch::USUAL_RETAIN_BYTES as u64 {
            return None;
        }
        let mut entry = self.take(codec).filter(|entry| entry.lease.bytes() >= bytes).or_else(|| {
            let bytes = bytes.next_multiple_of(GRAIN_BYTES);
            let lease = self.budget.try_lease(bytes, Holder::new("decompression", 0)).ok()?;
            Some(Entry { codec, scratch: Scratch::with_limit(bytes as usize), lease, recently_used: true })
        })?;
        let result = work(&mut entry.scratch);
        entry.recently_used = true;
        self.idle.lock().push(entry);
        Some(result)
    }

    fn take(&self, codec: Codec) -> Option<Entry> {
        let mut idle = self.idle.lock();
        let index = idle.iter().rposition(|entry| entry.codec == codec)?;
        Some(idle.remove(index))
    }

    /// Frees the cached decompression buffers that were not used since the last call.
    pub(crate) fn trim(&self) {
        let is_unused = |entry: &mut Entry| !std::mem::take(&mut entry.recently_used);
        // The buffers' memory leases are released outside the cache's lock, because the memory pool calls `clear`, which
        // takes that lock.
        let _unused: Vec<Entry> = self.idle.lock().extract_if(.., is_unused).collect();
    }

    /// Frees all cached scratch buffers that are not in use.
    fn clear(&self) {
        let _all = std::mem::take(&mut *self.idle.lock());
    }
}
