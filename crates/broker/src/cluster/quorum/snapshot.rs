//! Metadata snapshots: `<end offset>-<epoch>.checkpoint`, and `bootstrap.checkpoint` of a formatted directory.
//!
//! Invariant: a file under its final name is whole and synced; a snapshot that is being written ends in `.part`. A snapshot
//! without its footer was truncated later, and is not read.
//!
//! A fix that changes a metadata image needs a new `STAMP`, which makes cluster members fetch their metadata again.
//! Control records take offsets, so the image must advance past them (`MetadataReplay::skip_to`).

use std::cell::RefCell;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use weir_metadata::image::MetadataImage;
use weir_metadata::{MetadataRecord, VersionedRecord};
use weir_protocol::messages::{SnapshotFooterRecord, SnapshotHeaderRecord};
use weir_protocol::records::{
    BatchBuilder, BatchError, BatchHeader, Codec, ControlRecordType, HEADER_SIZE_BYTES, ReadAt, RecordView,
};
use weir_protocol::wire::{RawTag, Reader};
use weir_storage::disk::Disk;

use super::voters::Quorum;
use crate::replica::replay::{ReplayError, for_each_batch_in, for_each_batch_of};

const SUFFIX: &str = ".checkpoint";
/// A data batch of a snapshot is closed when it has this many bytes.
const BATCH_BYTES: usize = 256 * 1024;
/// The most bytes that decoding one metadata record may allocate.
pub(super) const RECORD_DECODE_BYTES: usize = 8 << 20;
/// The tagged field of the header record that holds [`STAMP`]. Kafka skips tags that it does not know.
const STAMP_TAG: u32 = 0x7765;
/// A version stamp for the rules by which a snapshot's writer applied metadata records. A fix that changes the resulting
/// image needs a new stamp, which makes cluster members fetch their metadata again.
const STAMP: &[u8] = b"weir-image-1";
/// An upper bound on the size of a snapshot's header batch, including weir's version stamp.
const MAX_HEADER_BATCH_BYTES: usize = 1024;

/// A snapshot on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotFile {
    /// The first offset that the snapshot does not contain.
    pub(super) end_offset: i64,
    /// The epoch of the snapshot's last record.
    pub(super) epoch: i32,
    pub(super) path: PathBuf,
}

/// The snapshots in `dir`, oldest first; partial files that a crash left are removed.
pub(super) fn list(disk: &Disk, dir: &Path) -> io::Result<Vec<SnapshotFile>> {
    let mut found = Vec::new();
    for (name, _) in disk.list(dir)? {
        let path = dir.join(&name);
        if name.ends_with(".checkpoint.part") || name.ends_with(".checkpoint.deleted") {
            disk.remove_file(&path)?;
            continue;
        }
        found.extend(named(dir, &name));
    }
    found.sort();
    Ok(found)
}

/// Parses a metadata snapshot's end offset and epoch from its file name; `None` if `name` is not that of a snapshot.
pub(super) fn named(dir: &Path, name: &str) -> Option<SnapshotFile> {
    let (end, epoch) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    Some(SnapshotFile { end_offset: end.parse().ok()?, epoch: epoch.parse().ok()?, path: dir.join(name) })
}

/// Reads a snapshot: the metadata, and its quorum records. Input is untrusted.
pub(super) fn read(disk: &Disk, snapshot: &SnapshotFile) -> Result<(MetadataImage, Quorum), ReplayError> {
    read_within(disk, snapshot, |_, _| Ok(()))
}

/// Reads a metadata snapshot as [`read`] does, within a memory limit. `reserve` is called with the growing image and the
/// size of the buffers that are about to be allocated.
pub(super) fn read_within<E: From<ReplayError>>(
    disk: &Disk,
    snapshot: &SnapshotFile,
    reserve: impl FnMut(&MetadataImage, u64) -> Result<(), E>,
) -> Result<(MetadataImage, Quorum), E> {
    let what = snapshot.path.display().to_string();
    let io_error = |error| ReplayError::Io { what: what.clone(), error };
    let file = disk.open_read(&snapshot.path).map_err(io_error)?;
    let size = file.metadata().map_err(io_error)?.len();
    parse(&|out, at| file.read_exact_at(out, at), size, &what, (snapshot.end_offset, snapshot.epoch), reserve)
}

/// Reads only the quorum records of a snapshot.
pub(super) fn read_quorum(disk: &Disk, snapshot: &SnapshotFile) -> Result<Quorum, ReplayError> {
    let what = snapshot.path.display().to_string();
    let io_error = |error| ReplayError::Io { what: what.clone(), error };
    let file = disk.open_read(&snapshot.path).map_err(io_error)?;
    let size = file.metadata().map_err(io_error)?.len();
    let mut quorum = Quorum::default();
    for_each_batch_of(&|out, at| file.read_exact_at(out, at), size, &what, |batch| {
        match batch.header.is_control() {
            true => batch.for_each_record(&what, |record| take_control(&mut quorum, &what, record)),
            false => Ok(()),
        }
    })?;
    Ok(quorum)
}

/// Whether the snapshot at `path` has the current [`STAMP`]. Those of Kafka and of earlier releases do not.
pub(super) fn is_stamped(disk: &Disk, path: &Path) -> bool {
    disk.open_read(path).is_ok_and(|file| has_stamp(&|out, at| file.read_exact_at(out, at)))
}

/// Does the check of [`is_stamped`] on the bytes of a snapshot, which are untrusted.
pub(super) fn has_stamp(source: &ReadAt<'_>) -> bool {
    const WHAT: &str = "snapshot header";
    let mut bytes = [0; HEADER_SIZE_BYTES];
    let header = source(&mut bytes, 0).ok().and_then(|()| BatchHeader::parse(&bytes).ok());
    let Some(header) = header.filter(|it| it.is_control() && it.size_bytes() <= MAX_HEADER_BATCH_BYTES)
    else {
        return false;
    };
    let mut is_found = false;
    let read: Result<(), ReplayError> =
        for_each_batch_of(source, header.size_bytes() as u64, WHAT, |batch| {
            batch.for_each_record(WHAT, |record| {
                let mut reader = Reader::new(record.value.unwrap_or_default(), MAX_HEADER_BATCH_BYTES);
                is_found |= SnapshotHeaderRecord::decode(&mut reader, 0).is_ok_and(|header| {
                    header.unknown_tags.as_slice().iter().any(|it| it.tag == STAMP_TAG && it.data == STAMP)
                });
                Ok(())
            })
        });
    read.is_ok() && is_found
}

/// Reads a snapshot of `size` bytes that covers the log up to `end_offset` and ends in `epoch`. Input is untrusted.
pub(super) fn parse<E: From<ReplayError>>(
    source: &ReadAt<'_>,
    size: u64,
    what: &str,
    (end_offset, epoch): (i64, i32),
    reserve: impl FnMut(&MetadataImage, u64) -> Result<(), E>,
) -> Result<(MetadataImage, Quorum), E> {
    let corrupt =
        |reason: String| ReplayError::Corrupt { what: what.to_string(), offset: end_offset, reason };
    let growing = RefCell::new((MetadataImage::empty(), reserve));
    let reserve_buffers = |bytes| {
        let (image, reserve) = &mut *growing.borrow_mut();
        reserve(image, bytes)
    };
    let mut quorum = Quorum::default();
    let (mut log_time_ms, mut is_whole) = (-1, false);
    for_each_batch_in(source, size, what, reserve_buffers, |batch| {
        if batch.header.is_control() {
            log_time_ms = log_time_ms.max(batch.header.max_timestamp);
            return Ok(batch.for_each_record(what, |record| {
                let kind = ControlRecordType::parse_key(record.key.unwrap_or_default());
                is_whole = matches!(kind, Ok(ControlRecordType::SnapshotFooter));
                take_control(&mut quorum, what, record)
            })?);
        }
        let (image, reserve) = &mut *growing.borrow_mut();
        batch.for_each_record(what, |record| {
            let record = decode(what, record.offset, record.value.unwrap_or_default())?.record;
            if let MetadataRecord::BeginTransaction(_)
            | MetadataRecord::EndTransaction(_)
            | MetadataRecord::AbortTransaction(_) = record
            {
                return Err(corrupt(format!("a snapshot cannot hold a {}", record.name())).into());
            }
            image.apply(&record, end_offset - 1).map_err(|error| corrupt(error.to_string()))?;
            reserve(image, 0)
        })
    })?;
    if !is_whole {
        // A snapshot that is truncated between two batches would otherwise read as metadata that has lost topics.
        return Err(corrupt("it is incomplete: the footer is missing".to_string()).into());
    }
    let (mut image, _) = growing.into_inner();
    image.skip_to(end_offset - 1);
    image.set_batch(epoch, log_time_ms);
    Ok((image, quorum))
}

/// Updates `quorum` with a KRaft control record from the metadata log or from a snapshot.
pub(super) fn take_control(
    quorum: &mut Quorum,
    what: &str,
    record: &RecordView<'_>,
) -> Result<(), ReplayError> {
    quorum.apply(record).map_err(|error| ReplayError::Corrupt {
        what: what.to_string(),
        offset: record.offset,
        reason: error.to_string(),
    })
}

/// Decodes the value of a metadata record.
pub(super) fn decode(what: &str, offset: i64, value: &[u8]) -> Result<VersionedRecord, ReplayError> {
    VersionedRecord::decode(value, RECORD_DECODE_BYTES).map_err(|error| ReplayError::Corrupt {
        what: what.to_string(),
        offset,
        reason: error.to_string(),
    })
}

pub(super) fn path_of(dir: &Path, end_offset: i64, epoch: i32) -> PathBuf {
    dir.join(format!("{end_offset:020}-{epoch:010}{SUFFIX}"))
}

/// Writes `image` and `quorum` as the snapshot of the image's last offset into `dir`.
pub(super) fn write(
    disk: &Disk,
    dir: &Path,
    image: &MetadataImage,
    quorum: &Quorum,
    now_ms: i64,
) -> io::Result<SnapshotFile> {
    let provenance = image.provenance();
    let (end_offset, epoch) = (provenance.last_contained_offset + 1, provenance.last_contained_epoch.max(0));
    let path = path_of(dir, end_offset, epoch);
    let log_time_ms = provenance.last_contained_log_time_ms;
    write_file(disk, &path, image.snapshot_records(), quorum, epoch, log_time_ms, now_ms)?;
    Ok(SnapshotFile { end_offset, epoch, path })
}

/// Writes the metadata snapshot at offset 0, as Kafka's storage tool does. It lists the voters of a new dynamic quorum.
pub(super) fn write_first(disk: &Disk, dir: &Path, quorum: &Quorum, now_ms: i64) -> io::Result<()> {
    write_file(disk, &path_of(dir, 0, 0), std::iter::empty(), quorum, 0, 0, now_ms)
}

/// Writes `records` with header and footer to `path`, durably.
pub(super) fn write_file(
    disk: &Disk,
    path: &Path,
    records: impl Iterator<Item = VersionedRecord>,
    quorum: &Quorum,
    epoch: i32,
    log_time_ms: i64,
    now_ms: i64,
) -> io::Result<()> {
    disk.replace_with(path, ".part", true, |file| {
        write_batches(file, records, quorum, epoch, log_time_ms, now_ms)
    })
}

fn write_batches(
    file: &mut dyn Write,
    records: impl Iterator<Item = VersionedRecord>,
    quorum: &Quorum,
    epoch: i32,
    log_time_ms: i64,
    now_ms: i64,
) -> io::Result<()> {
    let mut out = SnapshotWriter { file, offset: 0, epoch };
    let header = SnapshotHeaderRecord {
        last_contained_log_timestamp: log_time_ms,
        unknown_tags: [RawTag { tag: STAMP_TAG, data: STAMP.to_vec() }].into_iter().collect(),
        ..SnapshotHeaderRecord::default()
    };
    let mut value = Vec::new();
    header.encode(&mut value, 0).map_err(io::Error::other)?;
    out.control(ControlRecordType::SnapshotHeader, &value, now_ms)?;
    for (kind, value) in quorum.records().map_err(io::Error::other)? {
        out.control(kind, &value, now_ms)?;
    }
    let mut batch = out.batch();
    for record in records {
        let value = record.to_bytes().map_err(io::Error::other)?;
        batch.append(now_ms, None, Some(&value), &[]).map_err(io::Error::other)?;
        if batch.uncompressed_size_bytes() >= BATCH_BYTES {
            out.put(&batch)?;
            batch = out.batch();
        }
    }
    if batch.record_count() > 0 {
        out.put(&batch)?;
    }
    let mut value = Vec::new();
    SnapshotFooterRecord::default().encode(&mut value, 0).map_err(io::Error::other)?;
    out.control(ControlRecordType::SnapshotFooter, &value, now_ms)
}

struct SnapshotWriter<'a> {
    file: &'a mut dyn Write,
    offset: i64,
    epoch: i32,
}

impl SnapshotWriter<'_> {
    fn batch(&self) -> BatchBuilder {
        BatchBuilder::new(Codec::None).base_offset(self.offset).partition_leader_epoch(self.epoch)
    }

    fn put(&mut self, batch: &BatchBuilder) -> io::Result<()> {
        self.file.write_all(&batch.build().map_err(io::Error::other)?)?;
        self.offset += batch.record_count() as i64;
        Ok(())
    }

    fn control(&mut self, kind: ControlRecordType, value: &[u8], now_ms: i64) -> io::Result<()> {
        let mut batch = self.batch();
        batch.append_control(now_ms, kind, value).map_err(|error: BatchError| io::Error::other(error))?;
        self.put(&batch)
    }
}
