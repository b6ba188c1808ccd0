//! Writes the `.cleaned` files of one new segment: batches and all three indexes.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::SystemTime;

use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES};

use super::CleanerError;
use crate::error::{IoContext, StorageError};
use crate::fs::disk::Disk;
use crate::log::Log;
use crate::log::recovery::files::CLEANED_SUFFIX;
use crate::segment::offset_index::OffsetPosition;
use crate::segment::time_index::TimestampOffset;
use crate::segment::transaction_index::{AbortedTxn, TXN_ENTRY_BYTES};
use crate::segment::{IndexBuilder, SEGMENT_SUFFIXES};

const LOG_BUFFER_BYTES: usize = 128 << 10;
const INDEX_BUFFER_BYTES: usize = 4 << 10;
pub(super) const OUTPUT_BYTES: usize = LOG_BUFFER_BYTES + 3 * INDEX_BUFFER_BYTES;

/// An output file of the log cleaner, which is written from its start through a buffer.
pub(super) struct BufferedFile<'a> {
    disk: &'a Disk,
    file: File,
    pub(super) path: PathBuf,
    buffer: Vec<u8>,
    flushed_bytes: u64,
}

impl BufferedFile<'_> {
    pub(super) fn len(&self) -> u64 {
        self.flushed_bytes + self.buffer.len() as u64
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.write_all(bytes).context("write", &self.path)
    }

    fn overwrite(&mut self, position: u64, bytes: &[u8]) -> io::Result<()> {
        match position.checked_sub(self.flushed_bytes) {
            Some(at) => self.buffer[at as usize..][..bytes.len()].copy_from_slice(bytes),
            None => {
                self.flush()?;
                self.disk.write_all_at(&self.file, &self.path, bytes, position)?;
            }
        }
        Ok(())
    }
}

impl Write for BufferedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.buffer.capacity() {
            self.flush()?;
        }
        let count = bytes.len().min(self.buffer.capacity() - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.disk.write_all_at(&self.file, &self.path, &self.buffer, self.flushed_bytes)?;
        self.flushed_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

/// Removes whatever `.cleaned` files of a segment are left when it is dropped.
struct Cleanup<'a> {
    log: &'a Log,
    base_offset: i64,
}

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        if let Ok(_paths) = self.log.lock_paths()
            && !self.log.has_stuck_swap()
        {
            for suffix in SEGMENT_SUFFIXES {
                let path = self.log.place(self.base_offset).path(&format!("{suffix}{CLEANED_SUFFIX}"));
                // If removing a `.cleaned` file fails, the next cleaner pass overwrites it and the next startup removes it.
                let _ = self.log.log_dir.disk().remove_file(&path);
            }
        }
    }
}

/// A segment being written.
pub(super) struct Output<'a> {
    /// Removes leftover `.cleaned` files on drop. It is declared first so that the files are still open when they are
    /// removed, and their blocks are freed later, with no lock held.
    _cleanup: Cleanup<'a>,
    pub(super) base_offset: i64,
    pub(super) batches: BufferedFile<'a>,
    offsets: BufferedFile<'a>,
    times: BufferedFile<'a>,
    aborted: BufferedFile<'a>,
    index: IndexBuilder,
    index_interval_bytes: u64,
    indexed_timestamp: i64,
}

impl<'a> Output<'a> {
    pub(super) fn create(log: &'a Log, base_offset: i64) -> Result<Self, CleanerError> {
        let cleanup = Cleanup { log, base_offset };
        let _paths = log.lock_paths()?;
        let disk = log.log_dir.disk();
        let create = |suffix: &str, buffer_bytes| -> Result<BufferedFile<'a>, StorageError> {
            let path = log.place(base_offset).path(&format!("{suffix}{CLEANED_SUFFIX}"));
            disk.remove_file(&path).context("remove", &path)?;
            let file = disk.open_write(&path).context("create", &path)?;
            Ok(BufferedFile { disk, file, path, buffer: Vec::with_capacity(buffer_bytes), flushed_bytes: 0 })
        };
        let [batches, offsets, times, aborted] = SEGMENT_SUFFIXES;
        let batches = create(batches, LOG_BUFFER_BYTES)?;
        let offsets = create(offsets, INDEX_BUFFER_BYTES)?;
        let times = create(times, INDEX_BUFFER_BYTES)?;
        let aborted = create(aborted, INDEX_BUFFER_BYTES)?;
        Ok(Self {
            _cleanup: cleanup,
            base_offset,
            batches,
            offsets,
            times,
            aborted,
            index: IndexBuilder::new(),
            index_interval_bytes: log.config().index_interval_bytes.into(),
            indexed_timestamp: -1,
        })
    }

    /// Appends a batch to the cleaned segment. `write_body` writes the batch's body and returns its header.
    pub(super) fn append(
        &mut self,
        write_body: impl FnOnce(&mut BufferedFile<'a>) -> Result<BatchHeader, CleanerError>,
    ) -> Result<(), CleanerError> {
        let position = self.batches.len();
        self.batches.put(&[0; HEADER_SIZE_BYTES])?;
        let header = write_body(&mut self.batches)?;
        self.batches.overwrite(position, &header.to_bytes()).context("write", &self.batches.path)?;
        if self.batches.len() > i32::MAX as u64 || header.last_offset() - self.base_offset > i32::MAX.into() {
            let reason = "the cleaned segment would exceed 2 GiB or 2^31 offsets";
            return Err(StorageError::corrupt(&self.batches.path, reason).into());
        }
        let offset = header.last_offset();
        if header.max_timestamp > self.index.largest.timestamp {
            self.index.largest = TimestampOffset { timestamp: header.max_timestamp, offset };
        }
        if self.index.bytes_since_entry > self.index_interval_bytes {
            self.index.bytes_since_entry = 0;
            if let Some(entry) =
                (OffsetPosition { offset, position: position as u32 }).encode(self.base_offset)
            {
                self.offsets.put(&entry)?;
            }
            self.index_largest_timestamp()?;
        }
        self.index.bytes_since_entry += header.size_bytes() as u64;
        Ok(())
    }

    pub(super) fn append_aborted(&mut self, txn: &AbortedTxn) -> Result<(), StorageError> {
        self.aborted.put(&txn.encode())
    }

    pub(super) fn aborted_count(&self) -> u64 {
        self.aborted.len() / TXN_ENTRY_BYTES as u64
    }

    fn index_largest_timestamp(&mut self) -> Result<(), StorageError> {
        let largest = self.index.largest;
        if largest.timestamp > self.indexed_timestamp
            && let Some(entry) = largest.encode(self.base_offset)
        {
            self.indexed_timestamp = largest.timestamp;
            self.times.put(&entry)?;
        }
        Ok(())
    }

    pub(super) fn largest_timestamp(&self) -> TimestampOffset {
        self.index.largest
    }

    /// The suffixes of the files that the segment needs, `.log` first.
    pub(super) fn suffixes(&self) -> &'static [&'static str] {
        let all: &'static [&'static str] = &SEGMENT_SUFFIXES;
        if self.aborted.len() > 0 { all } else { &all[..3] }
    }

    /// Makes the cleaned segment's files durable. `modified` becomes the segment's modification time, which retention uses
    /// if its records have no timestamps.
    pub(super) fn seal(&mut self, modified: SystemTime) -> Result<(), StorageError> {
        self.index_largest_timestamp()?;
        for out in [&mut self.batches, &mut self.offsets, &mut self.times, &mut self.aborted] {
            if out.len() > 0 {
                out.flush()
                    .and_then(|()| out.disk.sync_data(&out.file, &out.path))
                    .context("write", &out.path)?;
            }
        }
        self.batches.file.set_modified(modified).context("set the modification time of", &self.batches.path)
    }
}
