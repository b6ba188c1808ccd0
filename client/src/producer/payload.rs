//! The bytes of a producer's batch: appending records, and encoding some or all of them for a request.
//!
//! Everything happens within the batch's buffer, so a batch never waits for memory once it is closed. The buffer starts with
//! the records that are encoded for sending. If the batch was split, it ends with the records that later requests will send.

use weir_protocol::records::{
    BatchError, BatchHeader, Codec, InPlaceCompressor, MIN_BATCH_LENGTH, NewRecord,
};
use weir_protocol::wire::{DecodeError, Reader, Sink, put_varint, put_varlong};

use super::memory::Buffer;

/// A batch body up to this size gets extra space for the codec's framing, which may make it larger. It then still uses the
/// codec, as in Java.
const TINY_BODY_BYTES: usize = 512;
const FRAMING_BYTES: usize = 64;

pub(super) struct Payload {
    buffer: Buffer,
    base_timestamp_ms: i64,
    max_timestamp_ms: i64,
    /// The number of records that have not been encoded into a batch for sending yet, and their start in the buffer.
    records: u32,
    start: usize,
    /// The batch header of the records that are encoded for sending. It lacks the producer's fields and the CRC.
    sealed: Option<BatchHeader>,
    sealed_raw_bytes: usize,
}

impl Payload {
    pub(super) fn new(buffer: Buffer, timestamp_ms: i64) -> Self {
        Self {
            buffer,
            base_timestamp_ms: timestamp_ms,
            max_timestamp_ms: timestamp_ms,
            records: 0,
            start: 0,
            sealed: None,
            sealed_raw_bytes: 0,
        }
    }

    /// The uncompressed size of the records that were last encoded for sending.
    pub(super) fn sealed_raw_bytes(&self) -> usize {
        self.sealed_raw_bytes
    }

    /// The uncompressed size of all records that were appended.
    #[inline]
    pub(super) fn size_bytes(&self) -> usize {
        self.buffer.len
    }

    #[inline]
    pub(super) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    pub(super) fn move_to(&mut self, mut larger: Buffer) {
        larger.append(|tail| tail.put(&self.buffer.bytes[..self.buffer.len]));
        self.buffer = larger;
    }

    /// Appends a record. It must fit in the buffer, and the batch must not have been encoded for sending yet.
    #[inline]
    pub(super) fn append(&mut self, record: &NewRecord<'_>, timestamp_ms: i64) {
        self.buffer
            .append(|tail| record.write(tail, timestamp_ms - self.base_timestamp_ms, self.records as i32));
        self.max_timestamp_ms = self.max_timestamp_ms.max(timestamp_ms);
        self.records += 1;
    }

    pub(super) fn is_sealed(&self, records: u32) -> bool {
        self.sealed.is_some_and(|header| header.record_count as u32 == records)
    }

    /// The header and the body of the batch that is encoded for sending.
    pub(super) fn sealed(&self) -> (BatchHeader, &[u8]) {
        let header = self.sealed.expect("a batch is sealed before it is sent");
        (header, &self.buffer.bytes[..header.body_size_bytes()])
    }

    /// Drops the records that were encoded for the last request, once they have their result.
    pub(super) fn discard_sealed(&mut self) {
        self.sealed = None;
    }

    /// Encodes the first `records` records in the buffer as a batch to send. An earlier encoding of a different number of
    /// records is undone first.
    pub(super) fn seal(
        &mut self,
        records: u32,
        codec: Codec,
        compressor: &mut InPlaceCompressor,
    ) -> Result<(), BatchError> {
        if self.is_sealed(records) {
            return Ok(());
        }
        let mut header = BatchHeader {
            last_offset_delta: records as i32 - 1,
            record_count: records as i32,
            base_timestamp: self.base_timestamp_ms,
            max_timestamp: self.max_timestamp_ms,
            ..BatchHeader::default()
        };
        let is_whole = self.start == 0 && self.records == records;
        self.unseal(compressor)?;
        let mut length = self.buffer.len;
        if is_whole {
            self.start = length;
        } else {
            (length, header.max_timestamp) =
                self.move_to_front(records).expect("the producer wrote these records");
        }
        self.records -= records;
        self.sealed_raw_bytes = length;
        if codec != Codec::None {
            if is_whole && length <= TINY_BODY_BYTES {
                self.start = self.capacity().min(length + FRAMING_BYTES);
                self.buffer.len = self.start;
            }
            if let Some(compressed) = compressor.compress(&mut self.buffer.bytes[..self.start], length)? {
                header.set_compression(codec);
                length = compressed;
            }
        }
        header.batch_length = MIN_BATCH_LENGTH + length as i32;
        self.sealed = Some(header);
        Ok(())
    }

    /// Undoes the encoding of a batch for sending, and puts its records back in front of the unsent ones.
    fn unseal(&mut self, compressor: &mut InPlaceCompressor) -> Result<(), BatchError> {
        let Some(header) = self.sealed.take() else { return Ok(()) };
        let front = &mut self.buffer.bytes[..self.start];
        let length = match header.compression()? {
            Codec::None => header.body_size_bytes(),
            _ => compressor.decompress(front, header.body_size_bytes())?,
        };
        self.start -= length;
        front.copy_within(..length, self.start);
        self.records += header.record_count as u32;
        Ok(())
    }

    /// Moves the next `records` records to the start of the buffer and renumbers them from 0, which never makes a record
    /// longer. Returns their size and their highest timestamp.
    fn move_to_front(&mut self, records: u32) -> Result<(usize, i64), DecodeError> {
        let bytes = &mut self.buffer.bytes[..self.buffer.len];
        let (mut written, mut max_delta, mut prefix) = (0, i64::MIN, Vec::new());
        for index in 0..records {
            let mut reader = Reader::new(&bytes[self.start..], 0);
            let length = reader.varint()? as usize;
            let end = self.start + reader.position() + length;
            let (_attributes, timestamp_delta, _offset_delta) =
                (reader.i8()?, reader.varlong()?, reader.varint()?);
            let fields = self.start + reader.position()..end;
            prefix.clear();
            prefix.push(0);
            put_varlong(&mut prefix, timestamp_delta);
            put_varint(&mut prefix, index as i32);
            let deltas_bytes = prefix.len();
            put_varint(&mut prefix, (deltas_bytes + fields.len()) as i32);
            prefix.rotate_left(deltas_bytes);
            bytes[written..][..prefix.len()].copy_from_slice(&prefix);
            bytes.copy_within(fields.clone(), written + prefix.len());
            written += prefix.len() + fields.len();
            max_delta = max_delta.max(timestamp_delta);
            self.start = end;
        }
        Ok((written, self.base_timestamp_ms + max_delta))
    }
}
