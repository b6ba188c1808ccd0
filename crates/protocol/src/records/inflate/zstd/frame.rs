//! What a zstd frame can produce, from its frame header and block headers (RFC 8878, section 3.1).

use super::{MAX_BLOCK_BYTES, corrupt, truncated};
use crate::records::BatchError;
use crate::records::body::Input;

const FRAME_MAGIC: u32 = 0xfd2f_b528;
/// The magic number of skippable frames, whose low four bits may have any value.
const SKIPPABLE_MAGIC: u32 = 0x184d_2a50;
const FLAG_SINGLE_SEGMENT: u64 = 0x20;
const FLAG_CHECKSUM: u64 = 0x04;

/// The sizes of one frame.
pub(super) struct Frame {
    /// The window size in bytes that the frame header declares.
    pub(super) window_bytes: u64,
    /// The decompressed size that the zstd frame's header declares, if any.
    pub(super) content_bytes: Option<u64>,
    /// An upper bound of the zstd frame's decompressed size, in bytes.
    pub(super) max_output_bytes: u64,
    /// The compressed size of the frame's largest block.
    pub(super) max_input_bytes: usize,
}

/// Advances to the next zstd frame, passing over any skippable frames. Returns false at the end of the batch body.
pub(super) fn find_next(input: &mut Input<'_>) -> Result<bool, BatchError> {
    while !input.is_empty() {
        if input.look_ahead(|input| number(input, 4))? & !0xf != u64::from(SKIPPABLE_MAGIC) {
            return Ok(true);
        }
        let length = number(input, 8)? >> 32;
        skip(input, length as usize)?;
    }
    Ok(false)
}

impl Frame {
    /// Reads to the end of a zstd frame without decompressing it.
    pub(super) fn scan(input: &mut Input<'_>) -> Result<Self, BatchError> {
        if number(input, 4)? != u64::from(FRAME_MAGIC) {
            return Err(corrupt("magic bytes are missing"));
        }
        let flags = number(input, 1)?;
        let mut window_bytes = None;
        if flags & FLAG_SINGLE_SEGMENT == 0 {
            let descriptor = number(input, 1)?;
            window_bytes = Some((8 + (descriptor & 7)) << (7 + (descriptor >> 3)));
        }
        let dictionary_id_bytes = [0, 1, 2, 4][flags as usize & 3];
        skip(input, dictionary_id_bytes)?;
        let content_bytes = match flags >> 6 {
            0 if window_bytes.is_some() => None,
            1 => Some(number(input, 2)? + 256),
            exponent => Some(number(input, 1 << exponent)?),
        };
        let (mut output_bytes, mut max_input_bytes) = (0, 0);
        loop {
            let header = number(input, 3)? as usize;
            let (is_last, kind, size) = (header & 1 != 0, header >> 1 & 3, header >> 3);
            // Block types 0, 1 and 2 are raw, run-length and compressed blocks.
            let (stored, produced) = match (kind, size) {
                (0, ..=MAX_BLOCK_BYTES) => (size, size),
                (1, ..=MAX_BLOCK_BYTES) => (1, size),
                (2, 1..=MAX_BLOCK_BYTES) => (size, MAX_BLOCK_BYTES),
                _ => return Err(corrupt("block header is invalid")),
            };
            skip(input, stored)?;
            output_bytes += produced as u64;
            max_input_bytes = max_input_bytes.max(stored);
            if is_last {
                break;
            }
        }
        skip(input, if flags & FLAG_CHECKSUM == 0 { 0 } else { 4 })?;
        Ok(Self {
            window_bytes: window_bytes.or(content_bytes).unwrap_or(0),
            content_bytes,
            max_output_bytes: output_bytes.min(content_bytes.unwrap_or(u64::MAX)),
            max_input_bytes,
        })
    }
}

/// A little-endian number of up to 8 bytes.
fn number(input: &mut Input<'_>, length: usize) -> Result<u64, BatchError> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes[..length]).then(|| u64::from_le_bytes(bytes)).ok_or_else(truncated)
}

fn skip(input: &mut Input<'_>, count: usize) -> Result<(), BatchError> {
    input.skip(count).then_some(()).ok_or_else(truncated)
}
