//! Selects the records of one batch and writes the batch again without the others.
//!
//! A batch is read twice: once to decide, and once more to copy if anything changes. Retained records of a compressed
//! batch are staged in a buffer, or in an unlinked file if they outgrow it, and compressed with the batch's own codec.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};

use siphasher::sip128::SipHasher13;
use weir_budget::{Budget, BudgetError, Holder, Lease};
use weir_protocol::records::{
    BatchError, BatchHeader, CRC_COVERED_START, Codec, Crc32c, Decompressor, MIN_BATCH_LENGTH, NO_TIMESTAMP,
    READ_WINDOW_BYTES, Scratch, TimestampType, compressor_memory_bytes, crc_of,
};

use super::key_map::random_hasher;
use super::records::{
    Decompressed, FileReader, Record, StoredBody, UNLIMITED, copy_record, malformed, read_record, skip_record,
};
use crate::dir::log_dir::LogDir;

pub(super) const STAGING_BYTES: usize = 128 << 10;
/// The initial decompressor memory, enough for default gzip, lz4 and snappy. Four times as much fits zstd's default window.
const FIRST_DECOMPRESSOR_BYTES: u64 = 640 << 10;
const MAX_DECOMPRESSOR_BYTES: u64 = 160 << 20;
/// The bitmap of retained records grows by this many words at a time. Each word covers 64 records.
const SELECTION_STEP_WORDS: usize = 512;

/// Evaluates `$work` with `$source` bound to a reader of the batch's uncompressed records. The macro lets each type of
/// reader get its own inlined loop.
macro_rules! with_source {
    ($decompressor:expr, $codec:expr, $body:expr, |$source:ident| $work:expr) => {
        match ($codec, $body) {
            (Codec::None, StoredBody::Memory(mut bytes)) => {
                let $source = &mut bytes;
                $work
            }
            (Codec::None, StoredBody::File(read, size)) => {
                let $source =
                    &mut BufReader::with_capacity(READ_WINDOW_BYTES, FileReader { read, unread: 0..size });
                $work
            }
            (codec, body) => Decompressed::new($decompressor, codec, body).and_then(|mut decompressed| {
                let $source = &mut decompressed;
                $work
            }),
        }
    };
}

/// A summary of the records retained from a batch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Selected {
    pub(super) records: i32,
    pub(super) has_tombstone: bool,
    max_timestamp: Option<i64>,
}

/// A bitmap with one bit per record of the batch being filtered, set if the record is retained.
struct Selection {
    words: Vec<u64>,
    lease: Lease,
}

impl Selection {
    fn push(&mut self, word: u64) -> io::Result<()> {
        if self.words.len() == self.words.capacity() {
            let words = self.words.len() + SELECTION_STEP_WORDS.max(self.words.len() / 4);
            // Lease twice the bitmap's new size, because the old and the new buffer both exist while it grows.
            self.lease.try_cover(16 * words as u64).map_err(io::Error::other)?;
            self.words.reserve_exact(words - self.words.len());
        }
        self.words.push(word);
        Ok(())
    }

    fn copy(
        &self,
        source: &mut impl BufRead,
        mut records: i32,
        timestamp_shift: i64,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let mut index = 0;
        while records > 0 {
            if (self.words[index / 64] >> (index % 64)) & 1 == 0 {
                skip_record(source)?;
            } else {
                copy_record(source, timestamp_shift, out)?;
                records -= 1;
            }
            index += 1;
        }
        Ok(())
    }
}

/// Gathers the small writes of records into a buffer of [`STAGING_BYTES`], and passes it to `spill` when it is full.
struct StagingWriter<'a, F> {
    buffer: &'a mut Vec<u8>,
    spill: F,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for StagingWriter<'_, F> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == STAGING_BYTES {
            self.flush()?;
        }
        let count = bytes.len().min(STAGING_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        (self.spill)(self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

/// Reads and rewrites batches. A refused lease is an I/O error that wraps its [`BudgetError`].
pub(super) struct Filter<'a> {
    hasher: SipHasher13,
    selection: Selection,
    dir: &'a LogDir,
    staging: Vec<u8>,
    decompressor: Decompressor,
    decompressor_lease: Lease,
    compressor_lease: Lease,
}

impl<'a> Filter<'a> {
    /// Creates a batch filter. The caller must lease memory for [`STAGING_BYTES`] and one read buffer.
    pub(super) fn new(dir: &'a LogDir, memory: &Budget) -> Self {
        let lease = |what| memory.empty_lease(Holder::new(what, 0));
        Self {
            hasher: random_hasher(),
            selection: Selection { words: Vec::new(), lease: lease("record selection") },
            dir,
            staging: Vec::with_capacity(STAGING_BYTES),
            decompressor: Decompressor::new(0),
            decompressor_lease: lease("decompression"),
            compressor_lease: lease("compression"),
        }
    }

    fn grow_decompressor(&mut self) -> Result<(), BudgetError> {
        let bytes = (4 * self.decompressor_lease.bytes()).max(FIRST_DECOMPRESSOR_BYTES);
        self.decompressor_lease.try_cover(bytes)?;
        self.decompressor = Decompressor::new(bytes as usize);
        Ok(())
    }

    /// Selects the records of a batch to keep, and saves the selection for [`Self::rewrite`]. The callback `retains` gets up
    /// to 64 records at a time and returns a bit for each. Selection restarts at the first record if decompression needs
    /// more memory.
    pub(super) fn select(
        &mut self,
        header: &BatchHeader,
        body: StoredBody<'_>,
        mut retains: impl FnMut(&[Record]) -> u64,
    ) -> io::Result<Selected> {
        if header.record_count == 0 {
            return Ok(Selected::default());
        }
        let codec = header.compression().map_err(io::Error::other)?;
        if codec != Codec::None && self.decompressor_lease.bytes() == 0 {
            self.grow_decompressor().map_err(io::Error::other)?;
        }
        loop {
            let selected = with_source!(&mut self.decompressor, codec, body, |source| {
                select(source, header, &self.hasher, &mut self.selection, &mut retains)
            });
            let cause =
                selected.as_ref().err().and_then(|error| error.get_ref()?.downcast_ref::<BatchError>());
            if !matches!(cause, Some(BatchError::DecompressMemory { .. }))
                || self.decompressor_lease.bytes() >= MAX_DECOMPRESSOR_BYTES
            {
                return selected;
            }
            self.grow_decompressor().map_err(io::Error::other)?;
        }
    }

    /// Writes the records retained by the last `select`, at least one, and returns the new batch header. Offsets and
    /// sequences stay as they are. `delete_horizon_ms` becomes the base timestamp (KIP-534).
    pub(super) fn rewrite(
        &mut self,
        old: &BatchHeader,
        body: StoredBody<'_>,
        selected: Selected,
        delete_horizon_ms: Option<i64>,
        out: &mut dyn Write,
    ) -> io::Result<BatchHeader> {
        let codec = old.compression().map_err(io::Error::other)?;
        let mut header = BatchHeader { record_count: selected.records, ..*old };
        if header.timestamp_type() == TimestampType::CreateTime {
            header.max_timestamp = selected.max_timestamp.unwrap_or(NO_TIMESTAMP);
        }
        if let Some(horizon_ms) = delete_horizon_ms {
            header.set_delete_horizon(true);
            header.base_timestamp = horizon_ms;
        }
        let shift = old.base_timestamp.wrapping_sub(header.base_timestamp);
        self.staging.clear();
        if codec == Codec::None {
            let (mut crc, mut length) = (Crc32c::new(), MIN_BATCH_LENGTH as usize);
            crc.update(&header.to_bytes()[CRC_COVERED_START..]);
            let spill = |bytes: &[u8]| {
                crc.update(bytes);
                length += bytes.len();
                out.write_all(bytes)
            };
            let mut gather = StagingWriter { buffer: &mut self.staging, spill };
            with_source!(&mut self.decompressor, codec, body, |source| {
                self.selection.copy(source, selected.records, shift, &mut gather)
            })?;
            gather.flush()?;
            let batch_length =
                i32::try_from(length).map_err(|_| malformed("the batch would exceed 2 GiB"))?;
            return Ok(BatchHeader { batch_length, crc: crc.value(), ..header });
        }
        let compressor_bytes = compressor_memory_bytes(codec.into()) as u64;
        self.compressor_lease.try_cover(compressor_bytes).map_err(io::Error::other)?;
        let (disk, dir) = (self.dir.disk(), self.dir.path());
        let (mut file, mut file_bytes) = (None::<File>, 0);
        let spill = |bytes: &[u8]| {
            let file = match &mut file {
                Some(file) => file,
                none => none.insert(disk.create_unlinked(dir, &dir.join(".cleaner-staging"))?),
            };
            disk.write_all_at(file, dir, bytes, file_bytes)?;
            file_bytes += bytes.len() as u64;
            Ok(())
        };
        let mut source = Decompressed::new(&mut self.decompressor, codec, body)?;
        let mut gather = StagingWriter { buffer: &mut self.staging, spill };
        self.selection.copy(&mut source, selected.records, shift, &mut gather)?;
        let size = file_bytes + self.staging.len() as u64;
        if let Some(file) = &file {
            disk.write_all_at(file, dir, &self.staging, file_bytes)?;
        }
        let read = |out: &mut [u8], at: u64| match &file {
            Some(file) if disk.read_at(file, dir, out, at)? == out.len() => Ok(()),
            _ => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
        };
        let staged =
            if file.is_some() { StoredBody::File(&read, size) } else { StoredBody::Memory(&self.staging) };
        header.set_compression(Codec::None);
        let mut sink = |bytes: &[u8]| out.write_all(bytes).map_err(WriteError);
        staged
            .with_rest(0, |records| {
                records.recompress(&header, codec.into(), &UNLIMITED, &mut Scratch::new(0), &mut sink)
            })
            .map_err(|WriteError(error)| error)
    }
}

struct WriteError(io::Error);

impl From<BatchError> for WriteError {
    fn from(error: BatchError) -> Self {
        Self(io::Error::other(error))
    }
}

fn select(
    source: &mut impl BufRead,
    header: &BatchHeader,
    hasher: &SipHasher13,
    selection: &mut Selection,
    retains: &mut impl FnMut(&[Record]) -> u64,
) -> io::Result<Selected> {
    let count =
        usize::try_from(header.record_count).map_err(|_| malformed("the record count is negative"))?;
    let (mut selected, mut next_delta) = (Selected::default(), 0);
    let mut records = [Record::default(); 64];
    selection.words.clear();
    for first in (0..count).step_by(64) {
        let records = &mut records[..(count - first).min(64)];
        for record in records.iter_mut() {
            *record = read_record(source, hasher)?;
            if !(next_delta..=i64::from(header.last_offset_delta)).contains(&record.offset_delta) {
                return Err(malformed("a record's offset is out of order"));
            }
            next_delta = record.offset_delta + 1;
        }
        let word = retains(records);
        selection.push(word)?;
        for (_, record) in records.iter().enumerate().filter(|(bit, _)| (word >> bit) & 1 == 1) {
            let timestamp = header.base_timestamp.wrapping_add(record.timestamp_delta);
            selected.records += 1;
            selected.has_tombstone |= record.is_tombstone;
            selected.max_timestamp = selected.max_timestamp.max(Some(timestamp));
        }
    }
    if source.fill_buf()?.is_empty() { Ok(selected) } else { Err(malformed("bytes follow the last record")) }
}

/// The header of a batch that keeps its offsets and sequences but no records.
pub(super) fn emptied(old: &BatchHeader) -> BatchHeader {
    let mut header =
        BatchHeader { batch_length: MIN_BATCH_LENGTH, record_count: 0, base_timestamp: NO_TIMESTAMP, ..*old };
    header.set_compression(Codec::None);
    header.set_delete_horizon(false);
    header.crc = crc_of(&header, &[]);
    header
}
