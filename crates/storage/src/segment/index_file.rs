//! A file of fixed-size entries in growing order: what the offset index and the time index have in common.
//!
//! New entries gather in a short tail in memory and go to the file in groups, so that an append costs no system call
//! for its index and no index costs more memory than its tail. Nothing is mapped. A lookup tries the block in which
//! the last one ended, or else narrows down with reads of one entry and then takes one block.
//! Entries are hints for the caller to check; nothing here trusts them.

use std::ffi::OsString;
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::fs::file_handles::{Access, FileHandle, FileHandles, HandleSlot};
use crate::fs::no_wait;
use crate::sync::Mutex;
use crate::sync::rank::INDEX;

/// The number of entries buffered in memory before they are written.
const TAIL_ENTRIES: usize = 16;
/// The size of the block that an index lookup reads in its last step, in bytes.
const BLOCK_BYTES: usize = 4096;
/// The unit in which `FileHandle::search_hint` stores where the last index lookup ended.
const HINT_ENTRIES: u32 = 32;

/// The location of a segment's files: their directory and base offset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) handles: &'a FileHandles,
    pub(crate) dir: &'a Path,
    pub(crate) base_offset: i64,
}

impl Place<'_> {
    pub(crate) fn path(&self, suffix: &str) -> PathBuf {
        let mut path = OsString::with_capacity(self.dir.as_os_str().len() + 21 + suffix.len());
        path.push(self.dir);
        // Writing to a string cannot fail.
        let _ = write!(path, "/{:020}{suffix}", self.base_offset);
        path.into()
    }
}

/// A segment's index file, whose entries have `N` bytes each.
#[derive(Debug)]
pub(crate) struct IndexFile<const N: usize> {
    slot: Arc<HandleSlot>,
    suffix: &'static str,
    state: Mutex<State<N>, INDEX>,
}

#[derive(Debug)]
struct State<const N: usize> {
    /// Whether the index file's length has been read yet.
    loaded: bool,
    /// The file is longer than its entries (a JVM broker preallocates it).
    needs_trim: bool,
    /// Whether the index file was written since its last sync.
    unsynced: bool,
    /// Whether entries may have been removed from the file since its last sync.
    was_shortened: bool,
    in_file: u32,
    tail: Vec<[u8; N]>,
    /// The index's last entry, once it is known. It is cached because every append to the log reads it, even one that adds
    /// no index entry.
    last: Option<[u8; N]>,
}

impl<const N: usize> IndexFile<N> {
    /// The index of a segment that exists; its file is read on first use.
    pub(crate) fn existing(suffix: &'static str) -> Self {
        Self::with_state(suffix, false)
    }

    /// The empty index of a new segment. The content of any leftover file is ignored.
    pub(crate) fn empty(suffix: &'static str) -> Self {
        Self::with_state(suffix, true)
    }

    fn with_state(suffix: &'static str, fresh: bool) -> Self {
        let state = State {
            loaded: fresh,
            needs_trim: fresh,
            unsynced: false,
            was_shortened: false,
            in_file: 0,
            tail: Vec::new(),
            last: None,
        };
        Self { slot: Arc::default(), suffix, state: Mutex::new(state) }
    }

    fn handle(&self, place: Place<'_>, access: Access) -> io::Result<Arc<FileHandle>> {
        place.handles.get(&self.slot, access, || place.path(self.suffix))
    }

    fn read_slot(&self, place: Place<'_>, handle: &FileHandle, slot: u32) -> io::Result<[u8; N]> {
        let mut entry = [0; N];
        let position = u64::from(slot) * N as u64;
        let count = place.handles.disk().read_at(handle.file(), handle.path(), &mut entry, position)?;
        if count < N { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(entry) }
    }

    /// Finds out how many entries the file holds: whole ones, without zeros at the end.
    fn load(&self, place: Place<'_>, state: &mut State<N>) -> io::Result<()> {
        if state.loaded {
            return Ok(());
        }
        let handle = self.handle(place, Access::Read)?;
        let length = handle.file().metadata()?.len();
        let mut count = u32::try_from(length / N as u64).unwrap_or(u32::MAX);
        let last = count.checked_sub(1).map(|slot| self.read_slot(place, &handle, slot)).transpose()?;
        if last == Some([0; N]) {
            // Trailing zeros are not index entries. The first entry of a time index may be all zero, but then it is the only
            // one.
            let (mut low, mut high) = (0, count - 1);
            while low < high {
                let middle = low + (high - low) / 2;
                if self.read_slot(place, &handle, middle)? == [0; N] {
                    high = middle;
                } else {
                    low = middle + 1;
                }
            }
            count = low;
        }
        state.in_file = count;
        state.last = last.filter(|last| *last != [0; N]);
        state.needs_trim = u64::from(count) * N as u64 != length;
        state.loaded = true;
        Ok(())
    }

    /// The index entry with the number `slot`; `None` beyond the last one.
    pub(crate) fn entry(&self, place: Place<'_>, slot: u32) -> io::Result<Option<[u8; N]>> {
        let in_file = {
            let mut state = no_wait::lock(&self.state)?;
            self.load(place, &mut state)?;
            if slot >= state.in_file {
                return Ok(state.tail.get((slot - state.in_file) as usize).copied());
            }
            state.in_file
        };
        debug_assert!(slot < in_file);
        self.read_slot(place, &*self.handle(place, Access::Read)?, slot).map(Some)
    }

    /// True when the file is longer than its entries: zeros, or a part of an entry, follow.
    pub(crate) fn has_trailing_bytes(&self, place: Place<'_>) -> io::Result<bool> {
        let mut state = no_wait::lock(&self.state)?;
        self.load(place, &mut state)?;
        Ok(state.needs_trim)
    }

    /// The number of entries. [`io::ErrorKind::NotFound`] when the file is missing.
    pub(crate) fn entries(&self, place: Place<'_>) -> io::Result<u32> {
        let mut state = no_wait::lock(&self.state)?;
        self.load(place, &mut state)?;
        Ok(state.in_file + state.tail.len() as u32)
    }

    /// The last entry of the index.
    pub(crate) fn last(&self, place: Place<'_>) -> io::Result<Option<[u8; N]>> {
        let in_file = {
            let mut state = no_wait::lock(&self.state)?;
            self.load(place, &mut state)?;
            if let Some(last) = state.tail.last().or(state.last.as_ref()) {
                return Ok(Some(*last));
            }
            state.in_file
        };
        let Some(slot) = in_file.checked_sub(1) else { return Ok(None) };
        let last = self.read_slot(place, &*self.handle(place, Access::Read)?, slot)?;
        let mut state = self.state.lock();
        if state.in_file == in_file {
            state.last = Some(last);
        }
        Ok(Some(last))
    }

    /// The last entry that is not in the file yet, unless another thread has the index.
    pub(crate) fn last_unwritten(&self) -> Option<[u8; N]> {
        self.state.try_lock()?.tail.last().copied()
    }

    /// The last entry that is in the file, if it is known.
    pub(crate) fn last_written(&self) -> Option<[u8; N]> {
        self.state.lock().last
    }

    /// Adds an index entry in memory. Once [`TAIL_ENTRIES`] are buffered, they are written to the file.
    pub(crate) fn append(&self, place: Place<'_>, entry: [u8; N]) -> io::Result<()> {
        let mut state = no_wait::lock(&self.state)?;
        self.load(place, &mut state)?;
        state.tail.push(entry);
        if state.tail.len() >= TAIL_ENTRIES { self.write_tail(place, &mut state) } else { Ok(()) }
    }

    /// Writes the index entries that are buffered in memory to the file.
    pub(crate) fn flush_tail(&self, place: Place<'_>) -> io::Result<()> {
        let mut state = self.state.lock();
        self.write_tail(place, &mut state)?;
        // Free the buffer of unwritten entries, because the memory charged for a sealed segment does not cover it.
        state.tail = Vec::new();
        Ok(())
    }

    /// Removes from the file the entries that were truncated in memory.
    pub(crate) fn trim(&self, place: Place<'_>) -> io::Result<()> {
        self.trim_file(place, &mut self.state.lock())
    }

    fn trim_file(&self, place: Place<'_>, state: &mut State<N>) -> io::Result<()> {
        if state.needs_trim {
            let (handle, length) = (self.handle(place, Access::Write)?, u64::from(state.in_file) * N as u64);
            // Truncating a file to its current length still costs a write.
            if handle.file().metadata()?.len() != length {
                place.handles.disk().set_length(handle.file(), handle.path(), length)?;
                (state.unsynced, state.was_shortened) = (true, true);
            }
            state.needs_trim = false;
        }
        Ok(())
    }

    fn write_tail(&self, place: Place<'_>, state: &mut State<N>) -> io::Result<()> {
        self.trim_file(place, state)?;
        if !state.tail.is_empty() {
            let (handle, position) =
                (self.handle(place, Access::Write)?, u64::from(state.in_file) * N as u64);
            place.handles.disk().write_all_at(
                handle.file(),
                handle.path(),
                state.tail.as_flattened(),
                position,
            )?;
            state.in_file += state.tail.len() as u32;
            state.last = state.tail.last().copied();
            state.tail.clear();
            state.unsynced = true;
        }
        Ok(())
    }

    /// Writes the buffered index entries and syncs the file.
    #[track_caller]
    pub(crate) fn sync(&self, place: Place<'_>) -> io::Result<()> {
        self.write_tail(place, &mut self.state.lock())?;
        self.sync_written(place)
    }

    /// Syncs the file without the buffered entries, which needs no free space.
    #[track_caller]
    pub(crate) fn sync_written(&self, place: Place<'_>) -> io::Result<()> {
        let mut state = self.state.lock();
        self.trim_file(place, &mut state)?;
        if !state.unsynced {
            return Ok(());
        }
        let handle = self.handle(place, Access::Write)?;
        (state.unsynced, state.was_shortened) = (false, false);
        // Appends and lookups must not wait for the sync.
        drop(state);
        place.handles.disk().sync_data(handle.file(), handle.path()).inspect_err(|_| self.mark_unsynced())
    }

    /// Makes the next [`Self::sync`] sync the file, which an earlier process may have left unsynced.
    pub(crate) fn mark_unsynced(&self) {
        let mut state = self.state.lock();
        (state.unsynced, state.was_shortened) = (true, true);
    }

    /// Whether a power failure could bring removed entries back.
    pub(crate) fn was_shortened(&self) -> bool {
        self.state.lock().was_shortened
    }

    /// Writes the file again if a failed sync may have dropped its pages.
    pub(crate) fn rewrite(&self, place: Place<'_>, window: &mut [u8]) -> io::Result<()> {
        let state = self.state.lock();
        if state.unsynced {
            place.handles.disk().rewrite_if_present(&place.path(self.suffix), window)
        } else {
            Ok(())
        }
    }

    /// Keeps the first `entries` entries. On failure the other entries are still removed from memory, and the next
    /// write truncates the file.
    pub(crate) fn truncate(&self, place: Place<'_>, entries: u32) -> io::Result<()> {
        let mut state = self.state.lock();
        if !state.loaded && entries > 0 {
            self.load(place, &mut state)?;
        }
        if state.loaded && entries >= state.in_file {
            let keep = (entries - state.in_file) as usize;
            state.tail.truncate(keep);
            return Ok(());
        }
        state.tail.clear();
        state.last = None;
        state.loaded = true;
        state.in_file = entries;
        state.needs_trim = true;
        self.write_tail(place, &mut state)
    }

    /// Drops the cached state of the index file, so that the next use reads it again. Entries that were only in memory are
    /// lost.
    #[cfg(test)]
    pub(crate) fn forget(&self) {
        let mut state = self.state.lock();
        *state = State {
            loaded: false,
            needs_trim: false,
            unsynced: false,
            was_shortened: false,
            in_file: 0,
            tail: Vec::new(),
            last: None,
        };
        self.slot.close();
    }

    /// The last index entry that satisfies the predicate `at_most`, with its number. All entries that satisfy it must
    /// precede those that do not.
    pub(crate) fn last_where(
        &self,
        place: Place<'_>,
        at_most: impl Fn(&[u8; N]) -> bool,
    ) -> io::Result<Option<(u32, [u8; N])>> {
        let in_file = {
            let mut state = no_wait::lock(&self.state)?;
            self.load(place, &mut state)?;
            let matching = state.tail.partition_point(&at_most);
            if let Some(index) = matching.checked_sub(1)
                && let Some(entry) = state.tail.get(index)
            {
                return Ok(Some((state.in_file + index as u32, *entry)));
            }
            state.in_file
        };
        if in_file == 0 {
            return Ok(None);
        }
        let handle = self.handle(place, Access::Read)?;
        let block_entries = (BLOCK_BYTES / N) as u32;
        let mut block = [0u8; BLOCK_BYTES];
        let mut search_block = |low: u32, high: u32| -> io::Result<Option<(u32, [u8; N])>> {
            let bytes = block.get_mut(..(high - low) as usize * N).unwrap_or_default();
            let position = u64::from(low) * N as u64;
            let count = place.handles.disk().read_at(handle.file(), handle.path(), bytes, position)?;
            let (entries, _) = bytes.get(..count).unwrap_or_default().as_chunks::<N>();
            let last = entries.partition_point(&at_most).checked_sub(1);
            let found = last.and_then(|index| Some((low + index as u32, *entries.get(index)?)));
            // Remember a slightly earlier position for the next lookup, because the next fetch may begin with the batch
            // before this entry.
            let hint = found.map_or(0, |(slot, _)| slot.saturating_sub(1) / HINT_ENTRIES);
            handle.search_hint.store(hint as u16, Ordering::Relaxed);
            Ok(found)
        };
        let start = u32::from(handle.search_hint.load(Ordering::Relaxed)) * HINT_ENTRIES;
        let start = start.min(in_file.saturating_sub(block_entries));
        let end = in_file.min(start + block_entries);
        let (mut low, mut high) = match search_block(start, end)? {
            None if start > 0 => (0, start),
            Some((slot, _)) if slot + 1 == end && end < in_file => (slot, in_file),
            found => return Ok(found),
        };
        while high - low > block_entries {
            let middle = low + (high - low) / 2;
            if at_most(&self.read_slot(place, &handle, middle)?) {
                low = middle;
            } else {
                high = middle;
            }
        }
        search_block(low, high)
    }

    /// Reads all entries in order, in blocks, while `visit` returns true.
    pub(crate) fn for_each(
        &self,
        place: Place<'_>,
        mut visit: impl FnMut(u32, &[u8; N]) -> bool,
    ) -> io::Result<()> {
        let (in_file, tail) = {
            let mut state = no_wait::lock(&self.state)?;
            self.load(place, &mut state)?;
            (state.in_file, state.tail.clone())
        };
        let mut slot = 0u32;
        if in_file > 0 {
            let handle = self.handle(place, Access::Read)?;
            let mut block = [0u8; BLOCK_BYTES];
            while slot < in_file {
                let wanted = ((in_file - slot) as usize).min(BLOCK_BYTES / N) * N;
                let bytes = block.get_mut(..wanted).unwrap_or_default();
                let position = u64::from(slot) * N as u64;
                let count = place.handles.disk().read_at(handle.file(), handle.path(), bytes, position)?;
                let (entries, _) = bytes.get(..count).unwrap_or_default().as_chunks::<N>();
                if entries.is_empty() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                for entry in entries {
                    if !visit(slot, entry) {
                        return Ok(());
                    }
                    slot += 1;
                }
            }
        }
        for entry in &tail {
            if !visit(slot, entry) {
                break;
            }
            slot += 1;
        }
        Ok(())
    }

    /// Closes the index file permanently. Buffered entries stay in memory.
    pub(crate) fn retire(&self) {
        self.slot.retire();
    }

    /// Closes the index file, and frees the buffer of unwritten entries if it is empty.
    pub(crate) fn close(&self) {
        self.slot.close();
        let mut state = self.state.lock();
        if state.tail.is_empty() {
            state.tail = Vec::new();
        }
    }

    /// The heap memory that this index uses, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.state.lock().tail.capacity() * N + std::mem::size_of::<HandleSlot>() + 16
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::disk::Disk;

    fn number(entry: &[u8; 8]) -> u64 {
        u64::from_be_bytes(*entry)
    }

    #[test]
    fn lookups_agree_with_a_linear_search_at_every_size() {
        let dir = tempfile::tempdir().unwrap();
        let handles = FileHandles::new(Disk::new(), 16);
        let place = Place { handles: &handles, dir: dir.path(), base_offset: 0 };
        let index = IndexFile::<8>::empty(".index");
        let mut all = Vec::new();
        for n in 0..3000u64 {
            let value = 1 + n * 3;
            index.append(place, value.to_be_bytes()).unwrap();
            all.push(value);
            if n < 100 || n % 97 == 0 {
                for target in [0, 1, 2, value / 2, value - 1, value, value + 1] {
                    let expected = all.iter().rposition(|v| *v <= target);
                    let found = index.last_where(place, |entry| number(entry) <= target).unwrap();
                    assert_eq!(found.map(|(slot, _)| slot as usize), expected, "target {target} of {n}");
                }
            }
        }
        assert_eq!(index.entries(place).unwrap(), 3000);
        index.flush_tail(place).unwrap();
        index.forget();
        assert_eq!(index.entries(place).unwrap(), 3000);
        let mut seen = 0;
        index
            .for_each(place, |slot, entry| {
                assert_eq!(number(entry), 1 + u64::from(slot) * 3);
                seen += 1;
                true
            })
            .unwrap();
        assert_eq!(seen, 3000);
    }

    #[test]
    fn a_preallocated_file_counts_its_entries_and_is_trimmed_by_the_next_write() {
        let dir = tempfile::tempdir().unwrap();
        let handles = FileHandles::new(Disk::new(), 16);
        let place = Place { handles: &handles, dir: dir.path(), base_offset: 0 };
        for entries in [0u64, 1, 2, 700] {
            let mut bytes: Vec<u8> = (1..=entries).flat_map(u64::to_be_bytes).collect();
            bytes.resize(10_000, 0);
            std::fs::write(place.path(".index"), &bytes).unwrap();
            let index = IndexFile::<8>::existing(".index");
            assert_eq!(u64::from(index.entries(place).unwrap()), entries);
            index.append(place, (entries + 1).to_be_bytes()).unwrap();
            index.flush_tail(place).unwrap();
            assert_eq!(std::fs::metadata(place.path(".index")).unwrap().len(), (entries + 1) * 8);
        }
    }

    #[test]
    fn truncation_reaches_into_the_tail_and_into_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let handles = FileHandles::new(Disk::new(), 16);
        let place = Place { handles: &handles, dir: dir.path(), base_offset: 7 };
        let index = IndexFile::<8>::empty(".index");
        for n in 1..=40u64 {
            index.append(place, n.to_be_bytes()).unwrap();
        }
        for keep in [40u32, 36, 32, 10, 0] {
            index.truncate(place, keep).unwrap();
            assert_eq!(index.entries(place).unwrap(), keep);
            assert_eq!(index.last(place).unwrap().map(|e| number(&e)), (keep > 0).then_some(u64::from(keep)));
        }
    }
}
