//! Reads a record that is too large to hold, keeping only the start of its key, value and headers.

use super::inflate::Source;
use super::varint::{self, VarintError, read_i32, read_i64, write_i32, write_i64};
use super::{BatchError, Field, RecordFault};

/// The most headers that a truncated record keeps.
const MAX_HEADERS: i32 = 1024;

/// The real sizes of a record whose view was truncated.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Truncated {
    /// The original sizes in bytes of a truncated record's key, its value, and the key and value of each header that was
    /// kept; 0 for null.
    pub lengths: Vec<usize>,
    /// The number of headers that were dropped from the truncated record.
    pub omitted_headers: u32,
}

/// Consumes a record of `size` bytes and leaves a well-formed shorter one in the source's record buffer. The key, the
/// value and all headers together keep `keep_bytes` each.
pub(super) fn read(
    source: &mut Source<'_, '_>,
    index: u32,
    size: usize,
    keep_bytes: usize,
) -> Result<Truncated, BatchError> {
    let mut out = std::mem::take(source.record_buffer());
    out.clear();
    let mut reader = Reader { source, index, size, left: size };
    reader.take(Field::Attributes, 1, |byte| out.extend_from_slice(byte))?;
    write_i64(&mut out, reader.varint(Field::Timestamp, read_i64)?);
    write_i32(&mut out, reader.varint(Field::Offset, read_i32)?);
    let mut lengths = Vec::new();
    for fields in [(Field::KeyLength, Field::Key), (Field::ValueLength, Field::Value)] {
        lengths.push(reader.bytes(fields, keep_bytes, &mut out)?);
    }
    let count = reader.length(Field::HeaderCount)?;
    let kept = count.min(MAX_HEADERS);
    write_i32(&mut out, kept);
    for header in 0..count {
        for fields in
            [(Field::HeaderKeyLength, Field::HeaderKey), (Field::HeaderValueLength, Field::HeaderValue)]
        {
            if header < kept {
                lengths.push(reader.bytes(fields, keep_bytes / (2 * kept as usize), &mut out)?);
            } else {
                reader.bytes(fields, 0, &mut Vec::new())?;
            }
        }
    }
    if reader.left != 0 {
        return Err(reader.fault(RecordFault::Leftover { left: reader.left as u64 }));
    }
    *source.record_buffer() = out;
    Ok(Truncated { lengths, omitted_headers: (count - kept) as u32 })
}

struct Reader<'r, 'a, 's> {
    source: &'r mut Source<'a, 's>,
    index: u32,
    size: usize,
    left: usize,
}

impl Reader<'_, '_, '_> {
    fn fault(&self, fault: RecordFault) -> BatchError {
        BatchError::Record { index: self.index, fault }
    }

    fn take(
        &mut self,
        field: Field,
        mut count: usize,
        mut each: impl FnMut(&[u8]),
    ) -> Result<(), BatchError> {
        let past_end = RecordFault::PastEnd { field, needed: count as u64, left: self.left as u64 };
        self.left = self.left.checked_sub(count).ok_or(self.fault(past_end))?;
        while count > 0 {
            let piece = self.source.fill()?;
            let step = count.min(piece.len());
            if step == 0 {
                return Err(self.fault(RecordFault::PastBatch { size_bytes: self.size as u64 }));
            }
            each(&piece[..step]);
            self.source.consume(step);
            count -= step;
        }
        Ok(())
    }

    fn varint<T>(
        &mut self,
        field: Field,
        parse: fn(&[u8], &mut usize) -> Result<T, VarintError>,
    ) -> Result<T, BatchError> {
        let mut bytes = [0; varint::MAX_VARLONG_BYTES];
        for at in 0..bytes.len() {
            self.take(field, 1, |byte| bytes[at] = byte[0])?;
            match parse(&bytes[..=at], &mut 0) {
                Ok(value) => return Ok(value),
                Err(VarintError::Incomplete) => {}
                Err(VarintError::Invalid) => break,
            }
        }
        Err(self.fault(RecordFault::Varint { field }))
    }

    fn length(&mut self, field: Field) -> Result<i32, BatchError> {
        match self.varint(field, read_i32)? {
            length @ 0.. => Ok(length),
            -1 if !matches!(field, Field::HeaderCount | Field::HeaderKeyLength) => Ok(-1),
            length => Err(self.fault(RecordFault::NegativeLength { field, length })),
        }
    }

    /// Copies the start of a length-prefixed field and returns its real length.
    fn bytes(
        &mut self,
        fields: (Field, Field),
        keep_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<usize, BatchError> {
        let declared = self.length(fields.0)?;
        let length = declared.max(0) as usize;
        let kept = length.min(keep_bytes);
        write_i32(out, declared.min(kept as i32));
        let end = out.len() + kept;
        self.take(fields.1, length, |piece| {
            out.extend_from_slice(&piece[..piece.len().min(end - out.len())])
        })?;
        Ok(length)
    }
}
