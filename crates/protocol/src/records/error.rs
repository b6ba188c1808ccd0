//! Errors of record batches. Each names the invalid value and the limit, and has one [`BatchErrorKind`], from which the broker
//! picks its wire error code.

use std::fmt;

/// An error about a batch or a record inside it. Input was untrusted; nothing was allocated beyond the limits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The magic byte is not 2. Kafka 4.x (KIP-724) knows no older format in produce requests.
    #[error("magic byte is {found}, only 2 is supported")]
    Magic {
        /// The byte found at offset 16 of the batch.
        found: i8,
    },
    /// The length field is too small for a header or declares more than an `i32` of total size can hold.
    #[error("batch length {found} is not between {min} and {max}")]
    BatchLength {
        /// The value of the batch's length field, which counts the bytes after that field.
        found: i32,
        /// The smallest legal batch length.
        min: i32,
        /// The largest legal batch length.
        max: i32,
    },
    /// The body given is not as long as the header declares.
    #[error("batch body is {found} bytes, the header declares {expected}")]
    BodyLength {
        /// The actual size of the batch body, in bytes.
        found: u64,
        /// The size in bytes that the batch header declares for the body.
        expected: u64,
    },
    /// The stored CRC-32C does not match the bytes.
    #[error("stored crc {stored:#010x} differs from the computed {computed:#010x}")]
    Crc {
        /// The CRC stored in the header.
        stored: u32,
        /// The CRC computed from the bytes.
        computed: u32,
    },
    /// The codec bits of the attributes name no codec.
    #[error("unknown compression codec {id}; the highest supported id is 4")]
    UnknownCompression {
        /// The unknown codec id, from bits 0 to 2 of the batch's attributes.
        id: u8,
    },
    /// A header field has a value that a client may not send.
    #[error("{what}: {value}")]
    HeaderField {
        /// A description of what is wrong with the header field.
        what: &'static str,
        /// The invalid value of the header field.
        value: i64,
    },
    /// The offset range of the header and its record count do not agree.
    #[error("last offset delta {last_offset_delta} does not match a record count of {record_count}")]
    OffsetRange {
        /// The header's last offset delta.
        last_offset_delta: i32,
        /// The header's record count.
        record_count: i32,
    },
    /// A record is malformed.
    #[error("record {index}: {fault}")]
    Record {
        /// The index of the malformed record in its batch, from 0.
        index: u32,
        /// What is wrong with the record.
        fault: RecordFault,
    },
    /// The body holds fewer records than the header declares.
    #[error("batch ends after {found} records, the header declares {expected}")]
    RecordCount {
        /// The number of complete records found in the batch body.
        found: u32,
        /// The header's record count.
        expected: i32,
    },
    /// Bytes follow the last record.
    #[error("{count} bytes or more follow the last record")]
    TrailingBytes {
        /// How many trailing bytes were seen (the rest of a compressed stream is not decompressed to count it).
        count: u64,
    },
    /// A record's offset delta is not the expected one.
    #[error("record {index} has offset delta {found}, expected {expected}")]
    OffsetDelta {
        /// Position of the record in the batch, from 0.
        index: u32,
        /// The offset delta that the record has.
        found: i32,
        /// The offset delta that the record should have. For a batch read from a log, which may have gaps, this is the
        /// smallest legal delta.
        expected: i32,
    },
    /// Some records violate the topic's rules for keys or timestamps, so the whole batch is refused.
    #[error("{total} of the batch's records were rejected, first: {first}", first = FirstOf(errors))]
    RecordsRefused {
        /// The first rejected records, at most [`MAX_RECORD_ERRORS`](super::MAX_RECORD_ERRORS).
        errors: Vec<RecordError>,
        /// The total number of rejected records.
        total: u32,
    },
    /// The compressed stream is corrupt.
    #[error("{codec} stream is corrupt: {detail}")]
    Decompress {
        /// The codec's name.
        codec: super::Codec,
        /// What is wrong with the compressed data.
        detail: &'static str,
    },
    /// The compressed stream would need more memory than the limits grant.
    #[error("{codec} stream needs {what} of {needed} bytes, the limit is {limit}")]
    DecompressMemory {
        /// The codec's name.
        codec: super::Codec,
        /// The buffer that is too small, such as the window or the block.
        what: &'static str,
        /// The bytes of memory that the compressed stream needs.
        needed: u64,
        /// The bytes of memory that the decompression limits allow.
        limit: u64,
    },
    /// The batch decompresses to more than `max_inflated_bytes`.
    #[error("batch decompresses to more than {limit} bytes")]
    InflatedTooLarge {
        /// The limit on a batch's decompressed size, in bytes.
        limit: u64,
    },
    /// One record is larger than a reader is willing to hold.
    #[error("record {index} is {size_bytes} bytes, the limit is {limit}")]
    RecordTooLarge {
        /// Position of the record in the batch, from 0.
        index: u32,
        /// The record's declared size.
        size_bytes: u64,
        /// The reader's limit on the size of one record, in bytes.
        limit: u64,
    },
    /// A batch that is being built or recompressed outgrew what the format can express or the caller allows.
    #[error("batch would be larger than {limit} bytes")]
    BatchTooLarge {
        /// The limit on the batch's size, in bytes.
        limit: u64,
    },
    /// A compressor failed, which only lack of memory can cause.
    #[error("{codec} compressor failed: {detail}")]
    Compress {
        /// The codec's name.
        codec: super::Codec,
        /// The compression library's error message.
        detail: &'static str,
    },
    /// The reader of a [`Body`](super::Body) failed. This says nothing about the batch.
    #[error("cannot read the batch: {detail}")]
    Read {
        /// The I/O error from reading the batch body.
        detail: String,
    },
    /// A control record's key or value is too short or of a wrong version.
    #[error("control record: {what}, found {found}")]
    ControlRecord {
        /// What is wrong with the control record.
        what: &'static str,
        /// The control record's invalid length or version.
        found: i64,
    },
}

/// The classes of [`BatchError`] that a client must be able to tell apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchErrorKind {
    /// The bytes were corrupted (CRC, length): CORRUPT_MESSAGE. A retry may succeed.
    Corrupt,
    /// The bytes are intact, but the batch is invalid: INVALID_RECORD. A retry fails too.
    InvalidRecord,
    /// Timestamps out of the topic's range: INVALID_TIMESTAMP.
    InvalidTimestamp,
    /// A codec we do not know, or one used with more memory than we grant: UNSUPPORTED_COMPRESSION_TYPE.
    UnsupportedCompression,
    /// A magic we do not know: Kafka returns INVALID_RECORD to clients.
    UnsupportedMagic,
    /// A limit was exceeded; smaller batches may pass: MESSAGE_TOO_LARGE (on which the Java producer splits the batch).
    TooLarge,
    /// A local failure that is not the sender's fault.
    Internal,
}

impl BatchError {
    /// The category of this batch error, such as corruption or an exceeded size limit.
    #[must_use]
    pub fn kind(&self) -> BatchErrorKind {
        match self {
            Self::BatchLength { .. } | Self::BodyLength { .. } | Self::Crc { .. } => BatchErrorKind::Corrupt,
            Self::Magic { .. } => BatchErrorKind::UnsupportedMagic,
            // Not a size error: the decompression window does not shrink with the batch, so it would not help the producer
            // to split the batch.
            Self::UnknownCompression { .. } | Self::DecompressMemory { .. } => {
                BatchErrorKind::UnsupportedCompression
            }
            Self::InflatedTooLarge { .. } | Self::RecordTooLarge { .. } | Self::BatchTooLarge { .. } => {
                BatchErrorKind::TooLarge
            }
            Self::RecordsRefused { errors, .. } => {
                // If any record has an invalid timestamp, the whole batch is reported as having one, as in Kafka's
                // LogValidator.
                if errors.iter().any(|e| e.fault.is_timestamp()) {
                    BatchErrorKind::InvalidTimestamp
                } else {
                    BatchErrorKind::InvalidRecord
                }
            }
            Self::HeaderField { .. }
            | Self::OffsetRange { .. }
            | Self::Record { .. }
            | Self::RecordCount { .. }
            | Self::TrailingBytes { .. }
            | Self::OffsetDelta { .. }
            | Self::Decompress { .. }
            | Self::ControlRecord { .. } => BatchErrorKind::InvalidRecord,
            Self::Compress { .. } | Self::Read { .. } => BatchErrorKind::Internal,
        }
    }
}

/// What is wrong with the bytes of one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordFault {
    /// A varint does not end, or carries more bits than its type has.
    #[error("{field} is not a valid varint")]
    Varint {
        /// The field whose varint is invalid.
        field: Field,
    },
    /// A field of a record declares a length below the lowest legal one, which is 0, or -1 where null is allowed.
    #[error("{field} is {length}")]
    NegativeLength {
        /// The field whose length is invalid.
        field: Field,
        /// The invalid length that the field declares.
        length: i32,
    },
    /// A field ends after the record that holds it.
    #[error("{field} needs {needed} bytes, the record has only {left} left")]
    PastEnd {
        /// The field whose bytes extend past the end of its record.
        field: Field,
        /// The number of bytes that the record's field needs.
        needed: u64,
        /// The bytes that remain in the record according to its declared length.
        left: u64,
    },
    /// The record ends after its batch.
    #[error("record of {size_bytes} bytes extends past the end of the batch")]
    PastBatch {
        /// The record's declared length.
        size_bytes: u64,
    },
    /// Bytes are left between the last header and the record's declared end.
    #[error("{left} bytes of the declared length are not used")]
    Leftover {
        /// The number of unused bytes at the end of the record.
        left: u64,
    },
    /// A record of a compressed batch is larger than the topic allows.
    #[error("decompressed size of {size_bytes} bytes exceeds max.decompressed.message.bytes = {limit}")]
    TooLarge {
        /// The record's declared length.
        size_bytes: u64,
        /// The topic's limit on a record's decompressed size, in bytes.
        limit: u64,
    },
    /// Base timestamp or base offset plus delta leaves the range of an `i64`.
    #[error("{field} delta overflows")]
    Overflow {
        /// The field whose delta overflows.
        field: Field,
    },
}

/// The fields of a record, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    Length,
    Attributes,
    Timestamp,
    Offset,
    KeyLength,
    Key,
    ValueLength,
    Value,
    HeaderCount,
    HeaderKeyLength,
    HeaderKey,
    HeaderValueLength,
    HeaderValue,
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Length => "length",
            Self::Attributes => "attributes",
            Self::Timestamp => "timestamp",
            Self::Offset => "offset",
            Self::KeyLength => "key length",
            Self::Key => "key",
            Self::ValueLength => "value length",
            Self::Value => "value",
            Self::HeaderCount => "header count",
            Self::HeaderKeyLength => "header key length",
            Self::HeaderKey => "header key",
            Self::HeaderValueLength => "header value length",
            Self::HeaderValue => "header value",
        })
    }
}

/// One refused record of a batch: what a produce response (KIP-467) lists under `RecordErrors`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordError {
    /// Position of the record in the batch, from 0 (`BatchIndex` on the wire).
    pub batch_index: i32,
    /// Why the record was rejected. Its `Display` is the message for the wire.
    pub fault: RefusedBecause,
}

/// Why a well-formed record is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusedBecause {
    /// The topic is compacted and the record has no key.
    #[error("compacted topic cannot accept a record without a key")]
    MissingKey,
    /// The timestamp is outside of `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`.
    #[error("timestamp {timestamp} is not between {earliest} and {latest}")]
    TimestampOutOfRange {
        /// The record's timestamp in ms since the epoch (saturated if base plus delta overflows).
        timestamp: i64,
        /// The earliest accepted timestamp.
        earliest: i64,
        /// The latest accepted timestamp.
        latest: i64,
    },
}

impl RefusedBecause {
    /// Whether the record was rejected because of its timestamp.
    #[must_use]
    pub(crate) fn is_timestamp(&self) -> bool {
        matches!(self, Self::TimestampOutOfRange { .. })
    }
}

struct FirstOf<'a>(&'a [RecordError]);

impl fmt::Display for FirstOf<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.first() {
            Some(e) => write!(f, "record {}: {}", e.batch_index, e.fault),
            None => f.write_str("none listed"),
        }
    }
}
