//! Record batches of magic 2: header, checksum, validation, iteration, building, and the five codecs.
//!
//! A batch is a [`BatchHeader`] of 61 bytes and a body, `&[IoSlice]`: it spans several recycled chunks and is never
//! assembled. Everything here streams over such a body through fixed windows:
//!
//! | to do | use |
//! |---|---|
//! | check a batch while it arrives | [`BatchValidator`] |
//! | check one in memory | [`validate`] |
//! | do any of this with a batch in a file | [`Body`] |
//! | know what that will hold | [`working_memory_bytes`], [`max_working_memory_bytes`] |
//! | read its records | [`RecordCursor`] |
//! | read them from buffers that the reader owns | [`Decompressor`], [`RecordSpan`] |
//! | find a timestamp in it | [`find_offset_by_timestamp`], [`find_offset_of_max_timestamp`] |
//! | write it in another codec | [`recompress`] |
//! | stamp it with the broker's clock | [`BatchHeader::stamp_log_append_time`] |
//! | make one | [`BatchBuilder`] |
//! | make many in recycled buffers | [`NewRecord`], [`InPlaceCompressor`] |
//!
//! Memory: an uncompressed batch costs none. A compressed one is decompressed into a [`Scratch`], whose growth is known
//! before it starts and bounded by [`InflateLimits`]; what a stream declares about itself is checked against those
//! limits before anything is allocated. Input is untrusted throughout.

mod body;
mod builder;
mod codec;
mod control;
mod crc;
mod cursor;
mod deflate;
mod error;
mod fetched;
pub mod fuzz;
mod header;
mod in_place;
mod inflate;
mod lookup;
mod recompress;
mod renumber;
mod run;
mod scratch;
mod span;
mod truncate;
mod validate;
mod varint;
mod walk;

#[cfg(test)]
mod tests;

pub use body::{Body, READ_WINDOW_BYTES, ReadAt};
pub use builder::{BatchBuilder, NewRecord};
pub use codec::{Codec, Compression, InflateLimits, UnknownCodecName};
pub use control::{ControlRecordType, EndTxnMarker};
pub use crc::{Crc32c, crc_of};
pub use cursor::{Header, Headers, RecordCursor, RecordView};
pub use deflate::compressor_memory_bytes;
pub use error::{BatchError, BatchErrorKind, Field, RecordError, RecordFault, RefusedBecause};
pub use fetched::{FetchedBatchError, check_fetched_batch};
pub(crate) use header::NO_SEQUENCE;
pub use header::{
    BatchHeader, CRC_COVERED_START, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES, MAGIC_POSITION, MAGIC_V2,
    MIN_BATCH_LENGTH, NO_TIMESTAMP, TimestampType, increment_sequence,
};
pub use in_place::InPlaceCompressor;
pub use inflate::{Decompressor, max_working_memory_bytes, working_memory_bytes};
pub use lookup::{TimestampedOffset, find_offset_by_timestamp, find_offset_of_max_timestamp};
pub use recompress::{Rewrite, recompress};
pub use scratch::Scratch;
pub use span::RecordSpan;
pub use truncate::Truncated;
pub use validate::{BatchSummary, BatchValidator, Origin, ValidateOptions, validate};
