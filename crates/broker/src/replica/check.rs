//! Gives the check of a consumer's batches its buffer, and loads those batches as a send would.

use std::sync::Arc;

use weir_budget::{Budget, Holder};
use weir_storage::{CheckResources, FileRange};

use super::disk::DiskQueues;
use super::prefetch;

/// The buffer through which batches are read. Without memory for it, the log uses a smaller one on the stack.
const WINDOW_BYTES: usize = 64 << 10;
/// The bytes that one load waits for.
const STEP_BYTES: u32 = 1 << 20;

pub(super) struct Check<'a> {
    pub(super) disk: &'a Arc<DiskQueues>,
    pub(super) memory: &'a Budget,
}

impl CheckResources for Check<'_> {
    fn with_window<T>(&self, check: impl FnOnce(&mut [u8]) -> T) -> T {
        let lease = self.memory.try_lease(WINDOW_BYTES as u64, Holder::new("CRC check", 0));
        check(&mut vec![0; if lease.is_ok() { WINDOW_BYTES } else { 0 }])
    }

    fn load(&self, FileRange { file, position, length }: &FileRange) -> u64 {
        let length = u64::from(STEP_BYTES.min(*length));
        if !file.is_cached(*position, length) {
            if self.disk.read_ahead.load(file, *position, length) {
                prefetch::follow(self.disk, file, *position, position + length, true);
            }
            self.disk.page_cache.release_before(file, *position);
        }
        length
    }
}
