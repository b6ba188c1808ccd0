//! `<offset>.snapshot`: the producers of a log as of an offset, with a CRC over all of it.
//!
//! Version 1: {i16 version, u32 crc, i32 count, entries}. The CRC-32C covers everything after itself.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use crc_fast::{CrcAlgorithm, checksum_combine};
use weir_protocol::records::Crc32c;

use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;

/// The file name suffix of a producer snapshot.
pub const SNAPSHOT_SUFFIX: &str = ".snapshot";

const VERSION: i16 = 1;
/// The size in bytes of a producer snapshot's header: an `i16` version, a `u32` CRC and an `i32` entry count.
pub const SNAPSHOT_HEADER_BYTES: usize = 10;
/// The position from which the CRC-32C covers the file.
pub const SNAPSHOT_CRC_START: usize = 6;
/// The size of one producer's entry in a snapshot file, in bytes.
pub const SNAPSHOT_ENTRY_BYTES: usize = 46;

const HEADER_BYTES: usize = SNAPSHOT_HEADER_BYTES;
const CRC_START: usize = SNAPSHOT_CRC_START;
const ENTRY_BYTES: usize = SNAPSHOT_ENTRY_BYTES;
/// The number of producer entries read from a snapshot file at a time.
const WINDOW_ENTRIES: usize = 256;

/// One producer in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotEntry {
    /// The producer id.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// The sequence number of the producer's last record, or -1 for none.
    pub last_sequence: i32,
    /// The offset of the producer's last record, or -1 for none.
    pub last_offset: i64,
    /// The last offset minus the first offset of the producer's last batch.
    pub offset_delta: i32,
    /// The timestamp of the producer's last batch or marker.
    pub timestamp: i64,
    /// The epoch of the producer's transaction coordinator, or -1 for none.
    pub coordinator_epoch: i32,
    /// The first offset of the producer's open transaction, or -1 for none.
    pub current_txn_first_offset: i64,
}

/// The path of the snapshot as of `offset` in the partition directory `dir`.
pub(crate) fn path(dir: &Path, offset: i64) -> PathBuf {
    dir.join(format!("{offset:020}{SNAPSHOT_SUFFIX}"))
}

/// Reads a snapshot. Input is untrusted.
///
/// # Errors
/// [`StorageError::CorruptFile`]: another version, a wrong CRC, a count that does not match the length.
pub fn parse(bytes: &[u8], path: &Path) -> Result<Vec<SnapshotEntry>, StorageError> {
    verify(bytes, Crc32c::of(bytes.get(CRC_START..).unwrap_or_default()), bytes.len() as u64, path)?;
    Ok(bytes.get(HEADER_BYTES..).unwrap_or_default().as_chunks().0.iter().map(decode).collect())
}

/// Checks the header at the start of `bytes` against the CRC and the size of the whole file.
fn verify(bytes: &[u8], computed: u32, size_bytes: u64, path: &Path) -> Result<(), StorageError> {
    let fail = |reason: String| StorageError::corrupt(path, reason);
    let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
        return Err(fail(format!("it has {} bytes, a snapshot has at least {HEADER_BYTES}", bytes.len())));
    };
    let [v0, v1, c0, c1, c2, c3, n0, n1, n2, n3] = *header;
    let version = i16::from_be_bytes([v0, v1]);
    if version != VERSION {
        return Err(fail(format!("unknown version {version}")));
    }
    let stored = u32::from_be_bytes([c0, c1, c2, c3]);
    if stored != computed {
        return Err(fail(format!("its computed CRC is {computed:08x}, but the stored CRC is {stored:08x}")));
    }
    let count = i32::from_be_bytes([n0, n1, n2, n3]);
    let body_bytes = size_bytes.saturating_sub(HEADER_BYTES as u64);
    if u64::try_from(count).map(|count| count * ENTRY_BYTES as u64) != Ok(body_bytes) {
        return Err(fail(format!("{count} entries do not match a size of {body_bytes} bytes")));
    }
    Ok(())
}

/// Parses one producer's entry of a snapshot. Input is untrusted, and any bytes parse.
pub fn decode(bytes: &[u8; ENTRY_BYTES]) -> SnapshotEntry {
    fn at<const N: usize>(bytes: &[u8; ENTRY_BYTES], position: usize) -> [u8; N] {
        let mut out = [0; N];
        out.copy_from_slice(&bytes[position..position + N]);
        out
    }
    SnapshotEntry {
        producer_id: i64::from_be_bytes(at(bytes, 0)),
        producer_epoch: i16::from_be_bytes(at(bytes, 8)),
        last_sequence: i32::from_be_bytes(at(bytes, 10)),
        last_offset: i64::from_be_bytes(at(bytes, 14)),
        offset_delta: i32::from_be_bytes(at(bytes, 22)),
        timestamp: i64::from_be_bytes(at(bytes, 26)),
        coordinator_epoch: i32::from_be_bytes(at(bytes, 34)),
        current_txn_first_offset: i64::from_be_bytes(at(bytes, 38)),
    }
}

fn encode(entry: &SnapshotEntry, bytes: &mut Vec<u8>) {
    bytes.extend(entry.producer_id.to_be_bytes());
    bytes.extend(entry.producer_epoch.to_be_bytes());
    bytes.extend(entry.last_sequence.to_be_bytes());
    bytes.extend(entry.last_offset.to_be_bytes());
    bytes.extend(entry.offset_delta.to_be_bytes());
    bytes.extend(entry.timestamp.to_be_bytes());
    bytes.extend(entry.coordinator_epoch.to_be_bytes());
    bytes.extend(entry.current_txn_first_offset.to_be_bytes());
}

/// Serializes `entries` as a snapshot file.
pub fn format(entries: &[SnapshotEntry]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + entries.len() * ENTRY_BYTES);
    bytes.extend(VERSION.to_be_bytes());
    bytes.extend([0; 4]);
    bytes.extend((entries.len() as i32).to_be_bytes());
    for entry in entries {
        encode(entry, &mut bytes);
    }
    let crc = Crc32c::of(&bytes[CRC_START..]);
    bytes[2..CRC_START].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// Verifies the snapshot as of `offset`, then streams its entries to `visit`.
///
/// # Errors
/// [`StorageError::CorruptFile`], also when it is not there; [`StorageError::Io`].
pub(crate) fn read(
    disk: &Disk,
    dir: &Path,
    offset: i64,
    mut visit: impl FnMut(&SnapshotEntry),
) -> Result<(), StorageError> {
    let path = path(dir, offset);
    let file = match disk.open_read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(StorageError::corrupt(&path, "it is missing"));
        }
        other => other.context("read", &path)?,
    };
    let mut start = [0; 1024];
    let count = disk.read_at(&file, &path, &mut start, 0).context("read", &path)?;
    // Most snapshots are small enough that the first read got the whole file.
    if count < start.len() {
        parse(&start[..count], &path)?.iter().for_each(visit);
        return Ok(());
    }
    let mut window = vec![0; WINDOW_ENTRIES * ENTRY_BYTES];
    let mut read_from = |mut position: u64, consume: &mut dyn FnMut(&[u8])| loop {
        let count = disk.read_at(&file, &path, &mut window, position).context("read", &path)?;
        consume(&window[..count]);
        position += count as u64;
        if count < window.len() {
            return Ok::<_, StorageError>(position);
        }
    };
    let mut crc = Crc32c::new();
    let size_bytes = read_from(CRC_START as u64, &mut |bytes| crc.update(bytes))?;
    verify(&start, crc.value(), size_bytes, &path)?;
    read_from(HEADER_BYTES as u64, &mut |bytes| {
        bytes.as_chunks().0.iter().for_each(|entry| visit(&decode(entry)))
    })?;
    Ok(())
}

/// Syncs the snapshot as of `offset` if it exists and has producers, and returns whether it did.
#[track_caller]
pub(crate) fn sync(disk: &Disk, dir: &Path, offset: i64) -> Result<bool, StorageError> {
    let path = path(dir, offset);
    let has_producers = match disk.length(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        length => length.context("stat", &path)? > HEADER_BYTES as u64,
    };
    if has_producers {
        disk.sync_if_present(&path).context("sync", &path)?;
    }
    Ok(has_producers)
}

/// Writes the snapshot as of `offset`. It is not synced here: the CRC detects a torn file, and recovery then uses an
/// earlier snapshot or the log.
pub(crate) fn write(
    disk: &Disk,
    dir: &Path,
    offset: i64,
    entries: impl Iterator<Item = SnapshotEntry>,
) -> Result<(), StorageError> {
    let path = path(dir, offset);
    let written = disk.replace_buffered(&path, ".tmp", false, |out| {
        out.write_all(&format(&[]))?;
        let (mut count, mut crc, mut bytes) = (0u32, Crc32c::new(), Vec::new());
        for entry in entries {
            bytes.clear();
            encode(&entry, &mut bytes);
            crc.update(&bytes);
            out.write_all(&bytes)?;
            count += 1;
        }
        if count == 0 {
            return Ok(());
        }
        // The number of producers in the snapshot is known only after they are written, because entries can be evicted
        // meanwhile.
        let (body_bytes, count) = (u64::from(count) * ENTRY_BYTES as u64, count.to_be_bytes());
        let crc = checksum_combine(
            CrcAlgorithm::Crc32Iscsi,
            Crc32c::of(&count).into(),
            crc.value().into(),
            body_bytes,
        ) as u32;
        out.flush()?;
        out.get_mut().position = 0;
        out.write_all(&[&VERSION.to_be_bytes()[..], &crc.to_be_bytes(), &count].concat())
    });
    written.context("write", &path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_reads_back_as_written_and_any_flipped_bit_is_noticed() {
        let entries: Vec<SnapshotEntry> = (0..3)
            .map(|n| SnapshotEntry {
                producer_id: n,
                producer_epoch: n as i16,
                last_sequence: 10 + n as i32,
                last_offset: 100 * n,
                offset_delta: 4,
                timestamp: 1_700_000_000_000 + n,
                coordinator_epoch: -1,
                current_txn_first_offset: -1,
            })
            .collect();
        let bytes = format(&entries);
        assert_eq!(parse(&bytes, Path::new("x")).unwrap(), entries);
        for bit in 0..bytes.len() * 8 {
            let mut garbled = bytes.clone();
            garbled[bit / 8] ^= 1 << (bit % 8);
            parse(&garbled, Path::new("x")).unwrap_err();
        }
        for length in 0..bytes.len() {
            parse(&bytes[..length], Path::new("x")).unwrap_err();
        }
    }

    #[test]
    fn small_and_large_files_are_read_whole_and_refused_if_cut() {
        let dir = tempfile::tempdir().unwrap();
        for count in 0..30 {
            let entries: Vec<_> = (0..count).map(|n| decode(&[n; ENTRY_BYTES])).collect();
            let load = |bytes: &[u8]| {
                std::fs::write(path(dir.path(), 7), bytes).unwrap();
                let mut found = Vec::new();
                read(&Disk::new(), dir.path(), 7, |entry| found.push(*entry)).map(|()| found)
            };
            let bytes = format(&entries);
            assert_eq!(load(&bytes).unwrap(), entries);
            for length in [0, 3, bytes.len() - 1] {
                load(&bytes[..length]).unwrap_err();
            }
        }
    }

    #[test]
    fn a_huge_count_allocates_nothing_and_is_an_error() {
        let mut bytes = format(&[]);
        bytes[6..10].copy_from_slice(&i32::MAX.to_be_bytes());
        let crc = Crc32c::of(&bytes[6..]);
        bytes[2..6].copy_from_slice(&crc.to_be_bytes());
        assert!(parse(&bytes, Path::new("x")).unwrap_err().to_string().contains("2147483647 entries"));
    }
}
