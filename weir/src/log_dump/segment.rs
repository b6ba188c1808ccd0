//! Segments and metadata snapshots: batches one after the other, with their CRC, and the records in them.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crc_fast::{CrcAlgorithm, Digest};
use weir_protocol::records::{
    BatchHeader, Body, CRC_COVERED_START, Crc32c, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES, MAGIC_POSITION,
    TimestampType,
};

use super::print::Field::{Flag, Hex, Number, Text};
use super::print::Printer;
use super::record_lines::RecordLines;
use super::records::Content;
use super::{Options, RecordsAs, directory_name, note_zeros, open};

const WINDOW_BYTES: usize = 64 * 1024;
/// The minimum size of a message of magic 0, excluding its offset and size fields.
const MIN_OLD_MESSAGE_BYTES: u64 = 14;

/// Whether the dumped file is a log segment or a metadata snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A segment of a log.
    Segment {
        /// The base offset in the file's name.
        base_offset: i64,
    },
    /// A metadata snapshot. Its records are always shown, because they are its only content of interest.
    Snapshot,
}

/// Prints the contents of a log segment file or a metadata snapshot file.
pub(super) fn dump(path: &Path, kind: Kind, options: &Options, printer: &mut Printer<'_>) -> io::Result<()> {
    let directory = directory_name(path);
    let content = match (options.records_as, kind) {
        (RecordsAs::Plain, _) => Content::Plain,
        (RecordsAs::Metadata, _) | (RecordsAs::Auto, Kind::Snapshot) => Content::Metadata,
        (RecordsAs::Offsets, _) => Content::Offsets,
        (RecordsAs::Auto, _) if directory.starts_with("__cluster_metadata-") => Content::Metadata,
        (RecordsAs::Auto, _) if directory.starts_with("__consumer_offsets-") => Content::Offsets,
        (RecordsAs::Auto, _) => Content::Plain,
    };
    let (name, deep) = match kind {
        Kind::Segment { .. } => ("segment", options.deep),
        Kind::Snapshot => ("metadata snapshot", true),
    };
    let Some((file, length)) = open(path, name, printer)? else { return Ok(()) };
    let mut walk = Walk {
        source: BufReader::with_capacity(WINDOW_BYTES, file),
        length,
        position: 0,
        lines: deep.then(|| RecordLines::new(content)),
        next_offset: match kind {
            Kind::Segment { base_offset } => base_offset,
            Kind::Snapshot => 0,
        },
        batches: 0,
        records: 0,
    };
    walk.run(printer)?;
    printer.end(&[
        ("batches", Number(walk.batches)),
        ("records", Number(walk.records)),
        ("next_offset", Number(walk.next_offset)),
        ("bytes", Number(length as i64)),
    ])
}

struct Walk {
    source: BufReader<File>,
    /// The file's length when it was opened. What a running broker appends later is ignored.
    length: u64,
    position: u64,
    /// The state for printing records, or `None` if only batches are shown.
    lines: Option<RecordLines>,
    next_offset: i64,
    batches: i64,
    records: i64,
}

/// Why the dump of a segment cannot continue.
enum Stop {
    /// Reading the segment file failed.
    Unreadable(io::Error),
    /// Writing the log dump's output failed.
    Output(io::Error),
}

impl Walk {
    fn run(&mut self, printer: &mut Printer<'_>) -> io::Result<()> {
        while self.position < self.length {
            match self.next(printer) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(Stop::Output(error)) => return Err(error),
                Err(Stop::Unreadable(error)) => {
                    return printer.corruption(
                        self.position,
                        self.left(),
                        &format!("cannot be read: {error}"),
                    );
                }
            }
        }
        Ok(())
    }

    fn left(&self) -> u64 {
        self.length - self.position
    }

    /// Prints the file's next batch. Returns false if the rest of the file cannot be read.
    fn next(&mut self, printer: &mut Printer<'_>) -> Result<bool, Stop> {
        let position = self.position;
        let left = self.left();
        let mut head = [0; HEADER_SIZE_BYTES];
        let available = usize::try_from(left).unwrap_or(usize::MAX).min(HEADER_SIZE_BYTES);
        let head = &mut head[..available];
        self.source.read_exact(head).map_err(Stop::Unreadable)?;
        let corruption = |printer: &mut Printer<'_>, reason: String| {
            printer.corruption(position, left, &reason).map_err(Stop::Output)
        };
        if head.iter().all(|byte| *byte == 0) {
            if self.only_zeros(left - available as u64)? {
                note_zeros(left, printer).map_err(Stop::Output)?;
            } else {
                corruption(printer, "found zeros instead of a batch header".into())?;
            }
            return Ok(false);
        }
        let Some(magic) = head.get(MAGIC_POSITION).map(|byte| *byte as i8) else {
            corruption(printer, format!("only {left} bytes remain, too few for a batch header"))?;
            return Ok(false);
        };
        if matches!(magic, 0 | 1) {
            return self.old_message(head.to_vec(), magic, printer);
        }
        let header = match BatchHeader::parse_prefix(head) {
            None => {
                corruption(printer, format!("only {left} bytes remain, too few for a batch header"))?;
                return Ok(false);
            }
            Some(Err(error)) => {
                corruption(printer, format!("invalid batch header: {error}"))?;
                return Ok(false);
            }
            Some(Ok(header)) => header,
        };
        let size = header.size_bytes() as u64;
        if size > left {
            corruption(printer, format!("the batch length is {size} bytes, but only {left} remain"))?;
            return Ok(false);
        }
        let body_bytes = size - HEADER_SIZE_BYTES as u64;
        let mut crc = Crc32c::new();
        crc.update(&head[CRC_COVERED_START..]);
        self.read_body(body_bytes, |part| crc.update(part)).map_err(Stop::Unreadable)?;
        self.position += size;
        self.batches += 1;
        self.records += i64::from(header.record_count.max(0));
        let crc_is_right = crc.value() == header.crc;
        self.show(position, &header, crc_is_right, printer).map_err(Stop::Output)?;
        let after = self.left();
        let mut fault = |reason: String| printer.corruption(position, after, &reason).map_err(Stop::Output);
        if !crc_is_right {
            fault(format!("batch CRC mismatch: computed {:08x}, stored {:08x}", crc.value(), header.crc))?;
        }
        if header.base_offset < self.next_offset {
            fault(format!(
                "base offset {} is below {}, the minimum given by the previous batch or the file name",
                header.base_offset, self.next_offset
            ))?;
        }
        if header.last_offset_delta < 0 || header.last_offset() < header.base_offset {
            fault(format!("invalid last offset delta {}", header.last_offset_delta))?;
        }
        self.next_offset = self.next_offset.max(header.last_offset().saturating_add(1));
        if let (Some(lines), true) = (&mut self.lines, crc_is_right) {
            let (file, start) = (self.source.get_ref(), position + HEADER_SIZE_BYTES as u64);
            let read = |out: &mut [u8], at| file.read_exact_at(out, start + at);
            let body = Body::from_reader(&read, header.body_size_bytes());
            lines.show(&header, body, (position, after), printer).map_err(Stop::Output)?;
        }
        Ok(true)
    }

    /// Reads the next `bytes` bytes of the segment file, and passes them to `each` piece by piece.
    fn read_body(&mut self, bytes: u64, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        let mut left = bytes;
        let mut window = [0; 16 * 1024];
        while left > 0 {
            let part = usize::try_from(left).unwrap_or(usize::MAX).min(window.len());
            let part = &mut window[..part];
            self.source.read_exact(part)?;
            each(part);
            left -= part.len() as u64;
        }
        Ok(())
    }

    fn only_zeros(&mut self, mut left: u64) -> Result<bool, Stop> {
        let mut window = [0; 16 * 1024];
        while left > 0 {
            let part = usize::try_from(left).unwrap_or(usize::MAX).min(window.len());
            self.source.read_exact(&mut window[..part]).map_err(Stop::Unreadable)?;
            if window[..part].iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            left -= part as u64;
        }
        Ok(true)
    }

    fn show(
        &self,
        position: u64,
        header: &BatchHeader,
        crc_is_right: bool,
        printer: &mut Printer<'_>,
    ) -> io::Result<()> {
        let codec = match header.compression() {
            Ok(codec) => codec.name().to_string(),
            Err(error) => error.to_string(),
        };
        let timestamp_type = match header.timestamp_type() {
            TimestampType::CreateTime => "CreateTime",
            TimestampType::LogAppendTime => "LogAppendTime",
        };
        printer.item(
            "batch",
            1,
            &[
                ("base_offset", Number(header.base_offset)),
                ("last_offset", Number(header.last_offset())),
                ("count", Number(i64::from(header.record_count))),
                ("base_sequence", Number(i64::from(header.base_sequence))),
                ("producer_id", Number(header.producer_id)),
                ("producer_epoch", Number(i64::from(header.producer_epoch))),
                ("leader_epoch", Number(i64::from(header.partition_leader_epoch))),
                ("transactional", Flag(header.is_transactional())),
                ("control", Flag(header.is_control())),
                ("position", Number(position as i64)),
                ("size", Number(header.size_bytes() as i64)),
                ("timestamp_type", Text(timestamp_type.into())),
                ("base_timestamp", Number(header.base_timestamp)),
                ("max_timestamp", Number(header.max_timestamp)),
                ("codec", Text(codec)),
                ("crc", Hex(header.crc)),
                ("crc_ok", Flag(crc_is_right)),
            ],
        )
    }

    /// Shows the offset, size and CRC-32 of a message with magic 0 or 1, from before Kafka 0.11.
    fn old_message(&mut self, head: Vec<u8>, magic: i8, printer: &mut Printer<'_>) -> Result<bool, Stop> {
        let position = self.position;
        let left = self.left();
        let offset = head.first_chunk().map_or(-1, |bytes| i64::from_be_bytes(*bytes));
        let length = head
            .get(8..)
            .and_then(|bytes| bytes.first_chunk())
            .map_or(-1, |bytes| i32::from_be_bytes(*bytes));
        let size = u64::try_from(length).ok().filter(|length| *length >= MIN_OLD_MESSAGE_BYTES);
        let Some(size) = size.map(|length| length + LOG_OVERHEAD_BYTES as u64).filter(|size| *size <= left)
        else {
            let reason =
                format!("the length of a magic {magic} message is {length} bytes, but only {left} remain");
            printer.corruption(position, left, &reason).map_err(Stop::Output)?;
            return Ok(false);
        };
        let mut stored = [0; 4];
        self.source.seek_relative(LOG_OVERHEAD_BYTES as i64 - head.len() as i64).map_err(Stop::Unreadable)?;
        self.source.read_exact(&mut stored).map_err(Stop::Unreadable)?;
        let mut crc = Digest::new(CrcAlgorithm::Crc32IsoHdlc);
        self.read_body(size - MAGIC_POSITION as u64, |part| crc.update(part)).map_err(Stop::Unreadable)?;
        let (stored, computed) = (u32::from_be_bytes(stored), crc.finalize() as u32);
        self.position += size;
        self.batches += 1;
        self.next_offset = self.next_offset.max(offset.saturating_add(1));
        let fields = [
            ("offset", Number(offset)),
            ("magic", Number(i64::from(magic))),
            ("position", Number(position as i64)),
            ("size", Number(size as i64)),
            ("crc", Hex(stored)),
            ("crc_ok", Flag(stored == computed)),
        ];
        printer.item("message", 1, &fields).map_err(Stop::Output)?;
        if stored != computed {
            let reason = format!("message CRC mismatch: computed {computed:08x}, stored {stored:08x}");
            printer.corruption(position, self.left(), &reason).map_err(Stop::Output)?;
        }
        Ok(true)
    }
}

/// Reads the header of the batch at `position` in a segment file. Returns `None` if no batch can begin there.
pub(super) fn header_at(file: &File, position: u64) -> io::Result<Option<BatchHeader>> {
    let mut head = [0; HEADER_SIZE_BYTES];
    let mut filled = 0;
    while filled < head.len() {
        match file.read_at(&mut head[filled..], position + filled as u64)? {
            0 => return Ok(None),
            count => filled += count,
        }
    }
    Ok(BatchHeader::parse(&head).ok())
}
