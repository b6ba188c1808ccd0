//! Decompression contexts and buffers that are reused from batch to batch.

use std::sync::Arc;

use parking_lot::Mutex;
use weir_budget::{Budget, Holder, Lease};
use weir_protocol::records::{Codec, Scratch};

use crate::plan::Memory;

/// Sizes are rounded up to this, so that similar batches share a scratch.
const GRAIN_BYTES: u64 = 64 << 10;

struct Entry {
    codec: Codec,
    scratch: Scratch,
    lease: Lease,
    recently_used: bool,
}

/// Holds at most one scratch for each codec and thread that decompresses.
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

    /// Runs `work` with a scratch of at least `bytes`; `None` if the cache cannot provide one now.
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

    /// Frees what was not used since the last call.
    pub(crate) fn trim(&self) {
        let is_unused = |entry: &mut Entry| !std::mem::take(&mut entry.recently_used);
        // Leases are released outside the lock, because the pool calls `clear`.
        let _unused: Vec<Entry> = self.idle.lock().extract_if(.., is_unused).collect();
    }

    /// Frees all cached scratch buffers that are not in use.
    fn clear(&self) {
        let _all = std::mem::take(&mut *self.idle.lock());
    }
}
