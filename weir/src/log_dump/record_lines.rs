//! Prints the records of one batch of any size.

use std::io;

use weir_protocol::records::{
    BatchError, BatchHeader, Body, InflateLimits, RecordCursor, RecordView, Scratch, Truncated,
};

use super::MAX_RECORD_BYTES;
use super::print::Field::{Bytes, Number, Prefix, Text};
use super::print::Printer;
use super::records::{self, Content};

/// The initial size of the decompression buffer. It doubles for a batch whose compressed data refers further back than the
/// buffer holds.
const FIRST_SCRATCH_BYTES: usize = 9 << 20;
/// The most decompression memory for one batch. It is enough for the largest zstd window that Kafka reads, 128 MiB.
const MAX_SCRATCH_BYTES: usize = 144 << 20;
/// What is kept of the key, the value and the headers of a record above [`MAX_RECORD_BYTES`].
const TRUNCATED_BYTES: usize = 1 << 20;
/// The log dump's decompression limits. They are set high, so that only the size of the scratch buffer restricts
/// decompression.
const LIMITS: InflateLimits = InflateLimits {
    max_inflated_bytes: u64::MAX,
    max_zstd_window_log: 27,
    max_snappy_history_bytes: usize::MAX,
};

/// The position of a batch in its file, and the number of bytes that follow the batch.
type Place = (u64, u64);

/// The state for printing records, reused across the batches of one file.
pub(super) struct RecordLines {
    content: Content,
    scratch: Scratch,
    scratch_bytes: usize,
}

impl RecordLines {
    pub(super) fn new(content: Content) -> Self {
        Self {
            content,
            scratch: Scratch::with_limit(FIRST_SCRATCH_BYTES),
            scratch_bytes: FIRST_SCRATCH_BYTES,
        }
    }

    /// Prints the records, and any corruption among them. It fails only if writing the output fails.
    pub(super) fn show(
        &mut self,
        header: &BatchHeader,
        body: Body<'_>,
        place: Place,
        printer: &mut Printer<'_>,
    ) -> io::Result<()> {
        let mut shown = 0;
        loop {
            let error =
                match RecordCursor::from_body(header, body, MAX_RECORD_BYTES, &LIMITS, &mut self.scratch) {
                    Err(error) => error,
                    Ok(mut cursor) => {
                        let mut repeated = shown;
                        loop {
                            match cursor.next_truncated(TRUNCATED_BYTES) {
                                Ok(None) => return Ok(()),
                                Err(error) => break error,
                                Ok(Some(_)) if repeated > 0 => repeated -= 1,
                                Ok(Some((record, truncated))) => {
                                    show_record(self.content, header, &record, truncated, place, printer)?;
                                    shown += 1;
                                }
                            }
                        }
                    }
                };
            if !matches!(error, BatchError::DecompressMemory { .. })
                || self.scratch_bytes >= MAX_SCRATCH_BYTES
            {
                return printer.corruption(
                    place.0,
                    place.1,
                    &format!("invalid records in the batch: {error}"),
                );
            }
            self.scratch_bytes *= 2;
            self.scratch = Scratch::with_limit(self.scratch_bytes);
        }
    }
}

fn show_record<'a>(
    content: Content,
    header: &BatchHeader,
    record: &RecordView<'a>,
    truncated: Option<Truncated>,
    (position, after): Place,
    printer: &mut Printer<'_>,
) -> io::Result<()> {
    let described = match truncated {
        None => records::describe(content, header.is_control(), record),
        Some(_) => Ok(None),
    };
    if let Err(reason) = &described {
        printer.corruption(position, after, &format!("record at offset {}: {reason}", record.offset))?;
    }
    let truncated = truncated.unwrap_or_default();
    let mut lengths = truncated.lengths.into_iter();
    let mut field = |bytes: Option<&'a [u8]>| match (bytes, lengths.next()) {
        (Some(start), Some(length)) => Prefix(start, length),
        _ => Bytes(bytes),
    };
    let mut fields = vec![
        ("offset", Number(record.offset)),
        ("timestamp", Number(record.timestamp)),
        ("sequence", Number(i64::from(record.sequence))),
    ];
    fields.extend(match described {
        Ok(Some((kind, text))) => [("kind", Text(kind)), ("record", Text(text))],
        _ => [("key", field(record.key)), ("value", field(record.value))],
    });
    printer.item("record", 2, &fields)?;
    for entry in record.headers {
        printer.item("header", 3, &[("key", field(Some(entry.key))), ("value", field(entry.value))])?;
    }
    if truncated.omitted_headers > 0 {
        let text = format!("{} more headers are not shown", truncated.omitted_headers);
        printer.item("note", 3, &[("text", Text(text))])?;
    }
    Ok(())
}
