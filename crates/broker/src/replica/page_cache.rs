//! Decides whether a reader of a backlog evicts the pages that it has passed, so that they do not displace the ends of the logs.
//!
//! It does so only if the page cache is small and cannot grow, and no other reader is approaching those pages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_storage::FileHandle;

use crate::runtime::machine;

/// With more memory than this, the ends of the logs are read long before a backlog displaces them.
const SMALL_BYTES: u64 = 2 << 30;
/// How long the result of checking whether the page cache is full is reused. A fast disk reads a few tens of MiB in this
/// time.
const VALID_FOR: Duration = Duration::from_millis(20);
const MAX_READERS: usize = 32;
/// A reader that has been sent nothing for this long is not approaching.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// The latest send to one reader.
#[derive(Debug)]
struct Reader {
    /// The address of the file's handle.
    file: usize,
    position: u64,
    end: u64,
    sent_at: Instant,
}

/// The page cache, as the readers of one log directory use it.
#[derive(Debug)]
pub(crate) struct PageCache {
    memory_bytes: u64,
    /// The result of the last check of the free memory, and when it was made.
    is_full: Mutex<Option<(bool, Instant)>>,
    /// The least recently served reader comes first.
    readers: Mutex<Vec<Reader>>,
}

impl PageCache {
    /// `memory_bytes` is the machine's or the cgroup's memory.
    pub(super) fn new(memory_bytes: u64) -> Self {
        Self { memory_bytes, is_full: Mutex::default(), readers: Mutex::default() }
    }

    /// Records a send of the bytes from `position` to `end`.
    pub(super) fn note(&self, file: &Arc<FileHandle>, position: u64, end: u64, now: Instant) {
        if self.memory_bytes > SMALL_BYTES {
            return;
        }
        let (mut readers, file) = (self.readers.lock(), Arc::as_ptr(file).addr());
        let earlier =
            readers.iter().position(|it| it.file == file && (it.position..=it.end).contains(&position));
        if let Some(index) = earlier.or((readers.len() == MAX_READERS).then_some(0)) {
            readers.remove(index);
        }
        readers.push(Reader { file, position, end, sent_at: now });
    }

    /// Evicts the pages before `position` if they should not stay. It may block, so call it only after a cache miss.
    pub(crate) fn release_before(&self, file: &Arc<FileHandle>, position: u64) {
        if self.is_expendable(file, position, Instant::now()) && self.is_full() {
            file.evict_before(position);
        }
    }

    fn is_expendable(&self, file: &Arc<FileHandle>, position: u64, now: Instant) -> bool {
        // The kernel would evict the pages before a more distant reader has reached them.
        let near = position.saturating_sub(self.memory_bytes / 4)..position;
        let approaches = |it: &Reader| {
            it.file == Arc::as_ptr(file).addr() && near.contains(&it.end) && now - it.sent_at < IDLE_AFTER
        };
        self.memory_bytes <= SMALL_BYTES && !self.readers.lock().iter().any(approaches)
    }

    fn is_full(&self) -> bool {
        let mut last = self.is_full.lock();
        last.take_if(|(_, at)| at.elapsed() >= VALID_FOR);
        last.get_or_insert_with(|| (machine::lacks_free_memory(), Instant::now())).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn pages_stay_in_a_large_cache_and_for_an_approaching_reader() {
        let [file, other] =
            [(); 2].map(|()| Arc::new(FileHandle::adopt(tempfile::tempfile().unwrap(), "segment".into())));
        let (cache, now) = (PageCache::new(256 * MIB), Instant::now());
        let evicts = |file, mib, now| {
            cache.note(file, mib * MIB, (mib + 1) * MIB, now);
            cache.is_expendable(file, mib * MIB, now)
        };
        assert!((0..8).all(|mib| evicts(&file, mib, now)));
        assert!((8..100).all(|mib| evicts(&file, mib - 8, now) && !evicts(&file, mib, now)));
        assert!(evicts(&other, 100, now) && evicts(&file, 200, now) && evicts(&file, 100, now + IDLE_AFTER));
        assert!((10..100).all(|step| evicts(&file, step * 100, now)));
        assert_eq!(cache.readers.lock().len(), MAX_READERS);
        assert!(!PageCache::new(SMALL_BYTES + 1).is_expendable(&file, 100 * MIB, now));
    }
}
