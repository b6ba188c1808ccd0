//! `weir-summary`: the state of a log directory's logs at its last clean shutdown, which spares startup reading their files.
//!
//! The file is only a cache. Each entry has a fingerprint of its log's files and is used only while they are unchanged
//! (`log/recovery/summarized.rs`), so it stays in place while the broker runs and also serves a startup after a crash. Kafka
//! and earlier releases of weir ignore it.
//!
//! Format: [`MAGIC`], then entries in any order. An entry is {u32 length, u32 CRC-32C, body}, and its body has the fields of
//! [`LogSummary`]. Integers are big-endian, and a u16 length in bytes precedes each field of variable size.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use weir_protocol::records::Crc32c;
use weir_protocol::wire::Uuid;

use crate::dir::log_dir::LogDir;
use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::fs::fingerprint::{self, ChangeTime};
use crate::segment::time_index::TimestampOffset;
use crate::topic_partition::TopicPartition;

const FILE_NAME: &str = "weir-summary";
const TEMPORARY_SUFFIX: &str = ".tmp";
/// The first bytes of the file. A change of the format, or of what a fingerprint covers, needs a new version in them.
const MAGIC: &[u8] = b"weir-summary 1\n";
const FRAME_BYTES: usize = 8;
/// The largest entry, with its length and CRC. That is enough for about 2,000 segments; a larger log gets no entry.
const MAX_ENTRY_BYTES: usize = 32 << 10;
/// Longer than one tick of the clock with which the kernel stamps files.
const CLOCK_TICK: Duration = Duration::from_millis(20);

/// The state of one closed log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogSummary<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: i32,
    pub(crate) topic_id: Uuid,
    /// The fingerprint of the partition's directory and its `partition.metadata`.
    pub(crate) directory_fingerprint: u64,
    /// The fingerprint of the directory and of all files from which the log's state follows.
    pub(crate) fingerprint: u64,
    pub(crate) log_end: i64,
    /// The largest timestamp of the active segment.
    pub(crate) largest: TimestampOffset,
    /// The bytes of the active segment from its last index entry on.
    pub(crate) bytes_since_entry: u64,
    pub(crate) is_compacted: bool,
    pub(crate) may_have_aborted: bool,
    /// The base offsets of the segments, in ascending order.
    pub(crate) segments: &'a [[u8; 8]],
    /// The offsets of the producer snapshots, in ascending order.
    pub(crate) snapshots: &'a [[u8; 8]],
    /// The content of `leader-epoch-checkpoint`, which is empty without that file.
    pub(crate) epochs: &'a [u8],
    /// The producers at the log end offset, in the format of a producer snapshot.
    pub(crate) producers: &'a [u8],
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}

fn take_sized<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u16::from_be_bytes(take(bytes)?);
    let (field, rest) = bytes.split_at_checked(length.into())?;
    *bytes = rest;
    Some(field)
}

/// Takes a list of ascending offsets from 0 to `log_end`.
fn take_offsets<'a>(bytes: &mut &'a [u8], log_end: i64) -> Option<&'a [[u8; 8]]> {
    let (offsets, rest) = take_sized(bytes)?.as_chunks();
    let mut previous = -1;
    let is_ascending = offsets.iter().map(|it| i64::from_be_bytes(*it)).all(|offset| {
        let is_above = offset > previous;
        previous = offset;
        is_above
    });
    (rest.is_empty() && is_ascending && previous <= log_end).then_some(offsets)
}

fn take_flag(bytes: &mut &[u8]) -> Option<bool> {
    let [flag] = take::<1>(bytes)?;
    (flag <= 1).then_some(flag == 1)
}

impl<'a> LogSummary<'a> {
    /// Parses the entry at the start of `bytes`, and returns it with its size. Input is untrusted.
    pub(crate) fn parse(mut bytes: &'a [u8]) -> Option<(Self, usize)> {
        let length = u32::from_be_bytes(take(&mut bytes)?) as usize;
        let crc = u32::from_be_bytes(take(&mut bytes)?);
        let body = bytes.get(..length).filter(|body| Crc32c::of(body) == crc)?;
        Some((Self::parse_body(body)?, FRAME_BYTES + length))
    }

    /// Parses an entry without its length and CRC. Input is untrusted.
    pub(crate) fn parse_body(mut body: &'a [u8]) -> Option<Self> {
        let bytes = &mut body;
        let log_end = i64::from_be_bytes(take(bytes)?);
        let summary = Self {
            log_end,
            topic: std::str::from_utf8(take_sized(bytes)?).ok()?,
            segments: take_offsets(bytes, log_end).filter(|offsets| !offsets.is_empty())?,
            snapshots: take_offsets(bytes, log_end)?,
            epochs: take_sized(bytes)?,
            producers: take_sized(bytes)?,
            partition: i32::from_be_bytes(take(bytes)?),
            topic_id: Uuid(take(bytes)?),
            directory_fingerprint: u64::from_be_bytes(take(bytes)?),
            fingerprint: u64::from_be_bytes(take(bytes)?),
            largest: TimestampOffset {
                timestamp: i64::from_be_bytes(take(bytes)?),
                offset: i64::from_be_bytes(take(bytes)?),
            },
            bytes_since_entry: u64::from_be_bytes(take(bytes)?),
            is_compacted: take_flag(bytes)?,
            may_have_aborted: take_flag(bytes)?,
        };
        bytes.is_empty().then_some(summary)
    }

    /// Serializes the entry with its length and CRC. Returns `None` if it is too large.
    pub(crate) fn format(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend([0; FRAME_BYTES]);
        bytes.extend(self.log_end.to_be_bytes());
        let (segments, snapshots) = (self.segments.as_flattened(), self.snapshots.as_flattened());
        for field in [self.topic.as_bytes(), segments, snapshots, self.epochs, self.producers] {
            bytes.extend(u16::try_from(field.len()).ok()?.to_be_bytes());
            bytes.extend_from_slice(field);
        }
        bytes.extend(self.partition.to_be_bytes());
        bytes.extend(self.topic_id.0);
        bytes.extend(self.directory_fingerprint.to_be_bytes());
        bytes.extend(self.fingerprint.to_be_bytes());
        bytes.extend(self.largest.timestamp.to_be_bytes());
        bytes.extend(self.largest.offset.to_be_bytes());
        bytes.extend(self.bytes_since_entry.to_be_bytes());
        bytes.extend([u8::from(self.is_compacted), u8::from(self.may_have_aborted)]);
        let (frame, body) = bytes.split_at_mut(FRAME_BYTES);
        frame.copy_from_slice([body.len() as u32, Crc32c::of(body)].map(u32::to_be_bytes).as_flattened());
        (bytes.len() <= MAX_ENTRY_BYTES).then_some(bytes)
    }
}

/// Where a log's entry is in the file, and the part of it that startup needs before it opens the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Located {
    position: u64,
    size_bytes: u32,
    pub(crate) segments: u32,
    pub(crate) topic_id: Uuid,
    pub(crate) directory_fingerprint: u64,
}

/// A partition that is on disk, its entry in the summary if it has one, and the caller's own data about it.
pub(crate) type Found<T> = (TopicPartition, Option<Located>, T);

/// The open summary of a log directory.
#[derive(Debug)]
pub(crate) struct SummaryFile {
    disk: Disk,
    file: File,
    path: PathBuf,
}

impl SummaryFile {
    /// Returns `None` if the directory has no summary that can be used.
    pub(crate) fn open(dir: &LogDir) -> Option<Self> {
        let path = dir.path().join(FILE_NAME);
        let file = dir.disk().open_read(&path).ok().filter(|_| fingerprint::is_local(&path))?;
        Some(Self { disk: dir.disk().clone(), file, path })
    }

    /// Finds the entries of `partitions`, which must be sorted, and stores each beside its name.
    ///
    /// # Errors
    /// [`StorageError::CorruptFile`], [`StorageError::Io`]. The entries before the failure are stored, and can be used.
    pub(crate) fn locate<T>(&self, partitions: &mut [Found<T>]) -> Result<(), StorageError> {
        let mut window = vec![0; 2 * MAX_ENTRY_BYTES];
        if self.read_at(&mut window[..MAGIC.len()], 0)? != MAGIC {
            return Err(StorageError::corrupt(&self.path, "it has an unknown version"));
        }
        let mut position = MAGIC.len() as u64;
        loop {
            let mut rest = self.read_at(&mut window, position)?;
            let start = position;
            if rest.is_empty() {
                return Ok(());
            }
            while let Some((entry, size_bytes)) = LogSummary::parse(rest) {
                let found = partitions.binary_search_by(|(name, ..)| {
                    (name.topic(), name.partition()).cmp(&(entry.topic, entry.partition))
                });
                if let Ok(index) = found {
                    partitions[index].1 = Some(Located {
                        position,
                        size_bytes: size_bytes as u32,
                        segments: entry.segments.len() as u32,
                        topic_id: entry.topic_id,
                        directory_fingerprint: entry.directory_fingerprint,
                    });
                }
                position += size_bytes as u64;
                rest = &rest[size_bytes..];
            }
            if position == start {
                return Err(StorageError::corrupt(
                    &self.path,
                    format!("no valid entry begins at byte {start}"),
                ));
            }
        }
    }

    /// Reads an entry into `buffer`. Returns `None` if that fails.
    pub(crate) fn read<'a>(&self, entry: &Located, buffer: &'a mut Vec<u8>) -> Option<LogSummary<'a>> {
        buffer.resize(entry.size_bytes as usize, 0);
        Some(LogSummary::parse(self.read_at(buffer, entry.position).ok()?)?.0)
    }

    fn read_at<'a>(&self, buffer: &'a mut [u8], position: u64) -> Result<&'a [u8], StorageError> {
        let count =
            self.disk.read_at(&self.file, &self.path, buffer, position).context("read", &self.path)?;
        Ok(&buffer[..count])
    }
}

/// Replaces the summary of `dir`. `fill` gets the time before which the files of a summarized log must have last changed, and
/// a function that adds a serialized entry.
pub(crate) fn write(
    dir: &LogDir,
    fill: impl FnOnce(ChangeTime, &(dyn Fn(&[u8]) + Sync)),
) -> Result<(), StorageError> {
    let path = dir.path().join(FILE_NAME);
    // Let the file system's clock advance, or the logs that were closed last would get no entry.
    std::thread::sleep(CLOCK_TICK);
    // Not simulated: a torn summary is detected, but would cost the next startup its shortcut.
    let written = dir.disk().replace_buffered(&path, TEMPORARY_SUFFIX, true, |out| {
        out.write_all(MAGIC)?;
        out.flush()?;
        let began = ChangeTime::of(&dir.path().join(format!("{FILE_NAME}{TEMPORARY_SUFFIX}")))?;
        let state = Mutex::new((out, io::Result::Ok(())));
        fill(began, &|entry| {
            let (out, outcome) = &mut *state.lock();
            if outcome.is_ok() {
                *outcome = out.write_all(entry);
            }
        });
        state.into_inner().1
    });
    written.context("write", &path)
}

/// Removes the summary of `dir`, if it has one.
pub(crate) fn remove(dir: &LogDir) -> Result<(), StorageError> {
    let path = dir.path().join(FILE_NAME);
    if path.exists() { dir.disk().remove_file(&path).context("remove", &path) } else { Ok(()) }
}
