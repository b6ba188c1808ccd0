//! Reads ahead of backlog readers in the background, so that a fast disk works while their records are sent.
//!
//! The kernel reads ahead by less than one fetch of a partition, and only while a send reads the file. Alone, it leaves the
//! disk idle while the socket is full, and the socket idle while the disk reads. Here, a reader that has missed the page cache
//! and then continues in the same file gets a lead of a few MiB. Its later lookups and sends find everything cached,
//! and a consumer finds its batches checked.
//!
//! The loads are admitted as reads of their directory, and they stop while any other call waits there. They fill only the page
//! cache, and the number of readers with a lead is limited, so that they do not evict each other's records.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weir_storage::{FileHandle, check_ahead};

use super::disk::DiskQueues;

/// A reader whose lead is shorter gets another step. The lead must exceed one send and the reach of the kernel's read-ahead,
/// 3 MiB together, or the reader's records do not count as cached.
const LEAD_BYTES: u64 = 6 << 20;
const STEP_BYTES: u64 = 2 << 20;
/// The leads of all readers together take at most the machine's or the cgroup's memory divided by this number.
const MEMORY_DIVISOR: u64 = 16;
/// The readers with a lead: this many for each thread, which count as at least four.
const READERS_PER_THREAD: u64 = 16;
/// A reader that has been sent nothing for this long gives up its place to another.
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// The backlog readers of one log directory.
#[derive(Debug)]
pub(super) struct Prefetch {
    max_readers: usize,
    max_threads: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    readers: Vec<Reader>,
    threads: usize,
    next_id: u64,
}

/// A sequence of sends from one file.
#[derive(Debug)]
struct Reader {
    id: u64,
    file: Weak<FileHandle>,
    /// The file position at which the latest send began.
    position: u64,
    /// The file position at which the next step begins.
    loaded_to: u64,
    /// The file position that the loads should reach.
    wanted_to: u64,
    is_loading: bool,
    sent_at: Instant,
}

impl Reader {
    fn needs_step(&self) -> bool {
        !self.is_loading && self.loaded_to < self.wanted_to
    }
}

/// A load of [`STEP_BYTES`] from `start`, for a reader at `position`.
#[derive(Debug)]
struct Step {
    id: u64,
    file: Weak<FileHandle>,
    position: u64,
    start: u64,
}

impl Prefetch {
    /// `memory_bytes` is this directory's part of the memory limit, and `threads` its limit on concurrent loads.
    pub(super) fn new(memory_bytes: u64, threads: usize) -> Self {
        Self {
            max_readers: (memory_bytes / MEMORY_DIVISOR / (LEAD_BYTES + STEP_BYTES))
                .min(READERS_PER_THREAD * threads.max(4) as u64) as usize,
            max_threads: threads,
            state: Mutex::default(),
        }
    }

    /// Records a send of the bytes from `position` to `end`. Returns true if the caller must provide another thread, which is
    /// then counted already.
    fn note(&self, file: &Arc<FileHandle>, (position, end): (u64, u64), missed: bool, now: Instant) -> bool {
        let state = &mut *self.state.lock();
        let continues = |it: &&mut Reader| {
            std::ptr::eq(it.file.as_ptr(), Arc::as_ptr(file))
                && (it.position..=it.loaded_to.max(it.wanted_to)).contains(&position)
        };
        if let Some(reader) = state.readers.iter_mut().find(continues) {
            (reader.position, reader.sent_at) = (position, now);
            if reader.wanted_to == end {
                // These are still the bytes of the first miss, which are sent after their check.
                return false;
            }
            (reader.loaded_to, reader.wanted_to) = (reader.loaded_to.max(end), end + LEAD_BYTES);
            let needs_thread = reader.needs_step() && state.threads < self.max_threads;
            state.threads += usize::from(needs_thread);
            return needs_thread;
        }
        if missed && state.readers.len() == self.max_readers {
            state
                .readers
                .retain(|it| it.is_loading || now.saturating_duration_since(it.sent_at) < IDLE_AFTER);
        }
        if missed && state.readers.len() < self.max_readers {
            // The first miss loads nothing ahead, because the client may want only these records.
            state.next_id += 1;
            state.readers.push(Reader {
                id: state.next_id,
                file: Arc::downgrade(file),
                position,
                loaded_to: end,
                wanted_to: end,
                is_loading: false,
                sent_at: now,
            });
        }
        false
    }

    /// Claims a step for the reader with the shortest lead. With `None`, the calling thread is no longer counted.
    fn next_step(&self, may_continue: bool) -> Option<Step> {
        let state = &mut *self.state.lock();
        let waiting = state.readers.iter_mut().filter(|it| may_continue && it.needs_step());
        let Some(reader) = waiting.min_by_key(|it| it.loaded_to - it.position) else {
            state.threads -= 1;
            return None;
        };
        let start = reader.loaded_to;
        (reader.is_loading, reader.loaded_to) = (true, start + STEP_BYTES);
        Some(Step { id: reader.id, file: Weak::clone(&reader.file), position: reader.position, start })
    }

    /// Ends a step. If it did not need the disk or has reached the end of the file, its reader is forgotten until the next miss.
    fn finish(&self, step: &Step, has_loaded: bool) {
        self.state.lock().readers.retain_mut(|it| {
            it.is_loading &= it.id != step.id;
            has_loaded || it.id != step.id
        });
    }
}

/// Reports that the bytes from `position` to `end` of `file` are being sent, and starts loading the following ones if they
/// belong to a backlog reader. `missed` is true if they were loaded from the disk. It never blocks.
pub(super) fn follow(disk: &Arc<DiskQueues>, file: &Arc<FileHandle>, position: u64, end: u64, missed: bool) {
    // A slow disk has no bandwidth to spare for records that may never be fetched.
    if disk.read_ahead.is_slow() || !disk.prefetch.note(file, (position, end), missed, Instant::now()) {
        return;
    }
    if !disk.try_spawn_read(load) {
        disk.prefetch.next_step(false);
    }
}

fn load(disk: &DiskQueues) {
    while let Some(step) = disk.prefetch.next_step(disk.waiting() == 0 && !disk.dir().is_hung()) {
        let file = step.file.upgrade().filter(|file| !file.is_cached(step.start, STEP_BYTES));
        let has_loaded = file.is_some_and(|file| {
            disk.page_cache.release_before(&file, step.position);
            let has_loaded = file.load(step.start, STEP_BYTES);
            if has_loaded {
                check_ahead(disk.dir().disk(), &file, step.position..step.start + STEP_BYTES);
            }
            has_loaded
        });
        disk.prefetch.finish(&step, has_loaded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn file() -> Arc<FileHandle> {
        Arc::new(FileHandle::adopt(tempfile::tempfile().unwrap(), "segment".into()))
    }

    /// Runs one thread to its end, and returns where its steps began, in MiB.
    fn steps(prefetch: &Prefetch) -> Vec<u64> {
        let steps = std::iter::from_fn(|| prefetch.next_step(true));
        steps.inspect(|step| prefetch.finish(step, true)).map(|step| step.start / MIB).collect()
    }

    fn send(prefetch: &Prefetch, file: &Arc<FileHandle>, mib: u64, missed: bool, now: Instant) -> bool {
        prefetch.note(file, (mib * MIB, (mib + 1) * MIB), missed, now)
    }

    #[test]
    fn only_a_reader_that_continues_after_a_miss_gets_a_lead() {
        let (prefetch, file, now) = (Prefetch::new(1 << 30, 1), file(), Instant::now());
        for (mib, missed) in [(0, false), (1, false), (100, true), (50, true), (10, true)] {
            assert!(!send(&prefetch, &file, mib, missed, now), "{mib}");
        }
        assert!(send(&prefetch, &file, 11, false, now));
        assert_eq!(steps(&prefetch), [12, 14, 16]);
        assert!(send(&prefetch, &file, 12, false, now));
        assert_eq!(steps(&prefetch), [18]);
        assert!(!send(&prefetch, &file, 13, false, now));

        assert!(send(&prefetch, &file, 14, false, now));
        prefetch.finish(&prefetch.next_step(true).unwrap(), false);
        assert!(steps(&prefetch).is_empty() && !send(&prefetch, &file, 15, false, now));
    }

    #[test]
    fn readers_and_threads_are_limited_and_idle_readers_are_replaced() {
        let (prefetch, files, now) = (Prefetch::new(256 * MIB, 1), [file(), file(), file()], Instant::now());
        let needs_thread = |mib| files.each_ref().map(|file| send(&prefetch, file, mib, true, now));
        assert_eq!([needs_thread(0), needs_thread(1)], [[false; 3], [true, false, false]]);
        assert_eq!(steps(&prefetch), [2, 2, 4, 4, 6, 6]);

        assert!(!send(&prefetch, &files[2], 2, true, now + IDLE_AFTER));
        assert!(send(&prefetch, &files[2], 3, true, now + IDLE_AFTER));
        assert!(prefetch.next_step(false).is_none());
        assert_eq!(prefetch.state.lock().threads, 0);
    }
}
