//! `.txnindex`: the aborted transactions of a segment, in the order of their markers. Few segments have the file. It can
//! have millions of entries, so it is only ever streamed.
//!
//! An entry is {i16 version 0, i64 producer id, i64 first offset, i64 last offset, i64 last stable offset}.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};

use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::segment::index_file::Place;

/// The file name suffix of a transaction index.
pub const TXN_INDEX_SUFFIX: &str = ".txnindex";
/// The size of one transaction index entry, in bytes.
pub const TXN_ENTRY_BYTES: usize = 34;

/// The number of entries that are read at a time.
const WINDOW_ENTRIES: usize = 120;
const VERSION: i16 = 0;

/// One aborted transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AbortedTxn {
    /// The id of the transaction's producer.
    pub producer_id: i64,
    /// The first offset of the transaction.
    pub first_offset: i64,
    /// The offset of the abort marker.
    pub last_offset: i64,
    /// The last stable offset after the abort marker.
    pub last_stable_offset: i64,
}

impl AbortedTxn {
    /// Serializes this aborted transaction as a transaction index entry.
    pub fn encode(&self) -> [u8; TXN_ENTRY_BYTES] {
        let mut bytes = [0; TXN_ENTRY_BYTES];
        bytes[..2].copy_from_slice(&VERSION.to_be_bytes());
        bytes[2..10].copy_from_slice(&self.producer_id.to_be_bytes());
        bytes[10..18].copy_from_slice(&self.first_offset.to_be_bytes());
        bytes[18..26].copy_from_slice(&self.last_offset.to_be_bytes());
        bytes[26..34].copy_from_slice(&self.last_stable_offset.to_be_bytes());
        bytes
    }

    /// Decodes a transaction index entry; returns `None` if it has an unknown version. Input is untrusted.
    pub fn decode(bytes: &[u8; TXN_ENTRY_BYTES]) -> Option<Self> {
        fn long(bytes: &[u8; TXN_ENTRY_BYTES], position: usize) -> i64 {
            let mut out = [0; 8];
            out.copy_from_slice(&bytes[position..position + 8]);
            i64::from_be_bytes(out)
        }
        (bytes.first_chunk() == Some(&VERSION.to_be_bytes())).then(|| Self {
            producer_id: long(bytes, 2),
            first_offset: long(bytes, 10),
            last_offset: long(bytes, 18),
            last_stable_offset: long(bytes, 26),
        })
    }
}

/// Parses consecutive entries of an index. Input is untrusted.
///
/// # Errors
/// [`StorageError::CorruptFile`]: a partial entry, an unknown version, offsets that do not increase or are below
/// `base_offset`.
pub fn parse(bytes: &[u8], base_offset: i64, path: &Path) -> Result<Vec<AbortedTxn>, StorageError> {
    let (chunks, rest) = bytes.as_chunks::<TXN_ENTRY_BYTES>();
    if !rest.is_empty() {
        return Err(StorageError::corrupt(
            path,
            format!("its size of {} bytes is not a multiple of {TXN_ENTRY_BYTES}", bytes.len()),
        ));
    }
    let mut entries: Vec<AbortedTxn> = Vec::new();
    for (index, chunk) in chunks.iter().enumerate() {
        let entry = AbortedTxn::decode(chunk)
            .ok_or_else(|| StorageError::corrupt(path, format!("entry {index} has an unknown version")))?;
        let floor = entries.last().map_or(base_offset - 1, |last| last.last_offset);
        if entry.last_offset <= floor || entry.first_offset > entry.last_offset || entry.producer_id < 0 {
            return Err(StorageError::corrupt(
                path,
                format!(
                    "entry {index} (first offset {}, last {}) is invalid",
                    entry.first_offset, entry.last_offset
                ),
            ));
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Extends the digest of a list of entries, which is 0 for an empty list.
pub(crate) fn digest(before: u64, entry: &AbortedTxn) -> u64 {
    let mut hasher = DefaultHasher::new();
    (before, entry).hash(&mut hasher);
    hasher.finish()
}

/// Reads the entries that an index had when it was opened, in order and through a small window.
pub(crate) struct Reader<'a> {
    disk: &'a Disk,
    path: PathBuf,
    /// `None` for a missing file, which has no entries.
    file: Option<File>,
    size_bytes: u64,
    position: u64,
    /// The lowest marker offset that the next window may have.
    floor: i64,
    window: std::vec::IntoIter<AbortedTxn>,
}

impl<'a> Reader<'a> {
    pub(crate) fn open(place: Place<'a>) -> Result<Self, StorageError> {
        let (disk, path) = (place.handles.disk(), place.path(TXN_INDEX_SUFFIX));
        let file = match disk.open_read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.context("open", &path)?),
        };
        let size_bytes =
            file.as_ref().map_or(Ok(0), |it| it.metadata().map(|it| it.len())).context("stat", &path)?;
        Ok(Self {
            disk,
            path,
            file,
            size_bytes,
            position: 0,
            floor: place.base_offset,
            window: Vec::new().into_iter(),
        })
    }

    pub(crate) fn entry_count(&self) -> u64 {
        self.size_bytes / TXN_ENTRY_BYTES as u64
    }

    fn read(&self, position: u64, count: usize) -> Result<Vec<AbortedTxn>, StorageError> {
        let mut window = [0; WINDOW_ENTRIES * TXN_ENTRY_BYTES];
        let bytes =
            &mut window[..(self.size_bytes - position).min((count * TXN_ENTRY_BYTES) as u64) as usize];
        let Some(file) = self.file.as_ref().filter(|_| !bytes.is_empty()) else { return Ok(Vec::new()) };
        if self.disk.read_at(file, &self.path, bytes, position).context("read", &self.path)? < bytes.len() {
            return Err(StorageError::corrupt(&self.path, "it was truncated"));
        }
        parse(bytes, self.floor, &self.path)
    }

    /// Skips most of the entries whose markers are below `offset`. Call it before the first entry is read.
    pub(crate) fn seek(&mut self, offset: i64) -> Result<(), StorageError> {
        let (mut first, mut end) = (0, self.entry_count());
        while end - first > WINDOW_ENTRIES as u64 {
            let middle = first.midpoint(end);
            // Two entries are read, because only their order shows that they are not zeroed.
            match self.read((middle - 1) * TXN_ENTRY_BYTES as u64, 2)?.first() {
                Some(before) if before.last_offset < offset => {
                    (first, self.floor) = (middle, before.last_offset + 1)
                }
                _ => end = middle,
            }
        }
        self.position = first * TXN_ENTRY_BYTES as u64;
        Ok(())
    }

    /// The next entry, unless its marker is at or above `end`.
    ///
    /// # Errors
    /// As [`parse`], once the corruption is reached; [`StorageError::Io`].
    pub(crate) fn next_below(&mut self, end: i64) -> Result<Option<AbortedTxn>, StorageError> {
        if self.window.len() == 0 {
            let entries = self.read(self.position, WINDOW_ENTRIES)?;
            self.position += (entries.len() * TXN_ENTRY_BYTES) as u64;
            self.floor = entries.last().map_or(self.floor, |last| last.last_offset.saturating_add(1));
            self.window = entries.into_iter();
        }
        let is_below = self.window.as_slice().first().is_some_and(|next| next.last_offset < end);
        Ok(if is_below { self.window.next() } else { None })
    }

    /// Passes the remaining entries whose markers are below `end` to `each`.
    pub(crate) fn for_each_below(
        &mut self,
        end: i64,
        mut each: impl FnMut(&AbortedTxn),
    ) -> Result<(), StorageError> {
        while let Some(entry) = self.next_below(end)? {
            each(&entry);
        }
        Ok(())
    }
}

/// Whether the index has an entry whose marker is at or above `offset`.
pub(crate) fn has_entry_from(place: Place<'_>, offset: i64) -> Result<bool, StorageError> {
    let mut index = Reader::open(place)?;
    index.seek(offset)?;
    index.for_each_below(offset, |_| {})?;
    Ok(index.next_below(i64::MAX)?.is_some())
}

/// Appends an aborted transaction to the segment's transaction index file.
pub(crate) fn append(place: Place<'_>, txn: &AbortedTxn) -> Result<(), StorageError> {
    let path = place.path(TXN_INDEX_SUFFIX);
    let disk = place.handles.disk();
    let file = disk.open_write(&path).context("open", &path)?;
    let length = file.metadata().context("stat", &path)?.len();
    let end = length - length % TXN_ENTRY_BYTES as u64;
    disk.write_all_at(&file, &path, &txn.encode(), end).context("write", &path).inspect_err(|_| {
        // Truncate the partly written index entry. If the truncation fails too, the next entry overwrites it.
        let _ = disk.set_length(&file, &path, end);
    })
}

/// Replaces the index by the entries that `fill` passes to its argument, durably, because they may be below the recovery
/// point. Returns their number. If there are none, the file is removed. If `fill` fails, the old file stays.
pub(crate) fn replace(
    place: Place<'_>,
    fill: impl FnOnce(&mut dyn FnMut(&AbortedTxn)) -> Result<(), StorageError>,
) -> Result<u64, StorageError> {
    let (disk, path) = (place.handles.disk(), place.path(TXN_INDEX_SUFFIX));
    let (mut count, mut filled) = (0, Ok(()));
    let write = |out: &mut dyn io::Write| {
        let mut written = Ok(());
        filled = fill(&mut |entry| {
            count += 1;
            if written.is_ok() {
                written = out.write_all(&entry.encode());
            }
        });
        if filled.is_ok() { written } else { Err(io::ErrorKind::Other.into()) }
    };
    // Not simulated (directory): no flush follows if the scrub or a read repairs the index of an old segment.
    let replaced = disk.replace_with(&path, ".tmp", true, write);
    filled?;
    replaced.context("write", &path)?;
    if count == 0 {
        disk.remove_file(&path).context("remove", &path)?;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::file_handles::FileHandles;

    fn txn(n: i64) -> AbortedTxn {
        AbortedTxn {
            producer_id: n,
            first_offset: n * 10,
            last_offset: 5 + n * 10,
            last_stable_offset: 6 + n * 10,
        }
    }

    fn read_from(place: Place<'_>, offset: i64) -> Result<Vec<AbortedTxn>, StorageError> {
        let (mut index, mut entries) = (Reader::open(place)?, Vec::new());
        index.seek(offset)?;
        index.for_each_below(offset, |_| {})?;
        index.for_each_below(i64::MAX, |entry| entries.push(*entry)).map(|()| entries)
    }

    #[test]
    fn the_index_reads_back_as_written_and_damage_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let handles = FileHandles::new(Disk::new(), 8);
        let place = Place { handles: &handles, dir: dir.path(), base_offset: 0 };
        assert!(read_from(place, 0).unwrap().is_empty());
        append(place, &txn(0)).unwrap();
        append(place, &txn(1)).unwrap();
        assert_eq!(read_from(place, 0).unwrap(), [txn(0), txn(1)]);
        let many: Vec<AbortedTxn> = (0..1000).map(txn).collect();
        let fill = |add: &mut dyn FnMut(&AbortedTxn)| {
            many.iter().for_each(add);
            Ok(())
        };
        assert_eq!(replace(place, fill).unwrap(), 1000);
        replace(place, |_| Err(StorageError::corrupt(dir.path(), "failed"))).unwrap_err();
        for skipped in [0, 1, 119, 120, 499, 500, 501, 999, 1000] {
            assert_eq!(read_from(place, 5 + skipped as i64 * 10).unwrap(), many[skipped..]);
        }
        let path = place.path(TXN_INDEX_SUFFIX);
        let good = std::fs::read(&path).unwrap();
        for damaged in [&good[..40], &[0; 68][..], &[0; 34_000][..], &[7; 34][..]] {
            std::fs::write(&path, damaged).unwrap();
            assert!(matches!(read_from(place, 9000), Err(StorageError::CorruptFile { .. })));
        }
        replace(place, |_| Ok(())).unwrap();
        assert!(!path.exists());
    }
}
