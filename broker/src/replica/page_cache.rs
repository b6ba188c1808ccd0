//! Whether the page cache can still grow. Once it cannot, a reader of a backlog evicts what it has passed.
//!
//! With free memory it evicts nothing, so records that are read again stay cached.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::runtime::machine;

/// How long the result of checking whether the page cache is full is reused. A fast disk reads a few tens of MiB in this
/// time.
const VALID_FOR: Duration = Duration::from_millis(20);

/// The result of the last check of the page cache, and when it was made.
#[derive(Debug, Default)]
pub(crate) struct PageCache(Mutex<Option<(bool, Instant)>>);

impl PageCache {
    /// Whether less than a quarter of the machine's or a cgroup's memory is unused; the page cache counts as used. This reads files
    /// in `/proc` and `/sys`, so call it only after a cache miss.
    pub(crate) fn is_full(&self) -> bool {
        let mut last = self.0.lock();
        last.take_if(|(_, at)| at.elapsed() >= VALID_FOR);
        last.get_or_insert_with(|| (machine::lacks_free_memory(), Instant::now())).0
    }
}
