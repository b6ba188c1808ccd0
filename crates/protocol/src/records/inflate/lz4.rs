//! LZ4 frames as Kafka reads them: version 1, independent blocks, no dictionary, one frame and nothing after it.
//! Memory is one decompressed block, and one compressed block where it spans slices.

use std::hash::Hasher;
use std::ops::Range;

use twox_hash::XxHash32;

use super::{Input, Rules};
use crate::records::scratch::Scratch;
use crate::records::{BatchError, Codec};

/// Largest block size that the format knows.
pub(super) const MAX_BLOCK_BYTES: usize = 4 << 20;
/// The memory for the error message that the library allocates.
pub(super) const ERROR_BYTES: usize = 256;
const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const FLAG_DICTIONARY: u8 = 0x01;
const FLAG_CONTENT_CHECKSUM: u8 = 0x04;
const FLAG_CONTENT_SIZE: u8 = 0x08;
const FLAG_BLOCK_CHECKSUM: u8 = 0x10;
const FLAG_INDEPENDENT: u8 = 0x20;
const VERSION_MASK: u8 = 0xc0;
const VERSION_1: u8 = 0x40;
const STORED_BIT: u32 = 1 << 31;
/// No byte of a compressed block stands for more than this many decompressed ones.
const MAX_RATIO: usize = 255;

fn corrupt(detail: &'static str) -> BatchError {
    BatchError::Decompress { codec: Codec::Lz4, detail }
}

/// The memory needed to decompress a body of `body_bytes`. `input` may hold only the body's beginning.
pub(super) fn memory_bytes(input: &mut Input<'_>, body_bytes: usize) -> Result<usize, BatchError> {
    let frame = Frame::read(input)?;
    Ok(max_memory_bytes(body_bytes, frame.block_bytes))
}

pub(super) fn max_memory_bytes(body_bytes: usize, block_bytes: usize) -> usize {
    out_bytes(body_bytes, block_bytes) + source_bytes(body_bytes, block_bytes) + ERROR_BYTES
}

/// Buffer size for a block that has `compressed` bytes, rounded up so that slightly larger ones that follow fit too.
fn out_bytes(compressed: usize, block_bytes: usize) -> usize {
    compressed.saturating_mul(MAX_RATIO).clamp(64 << 10, block_bytes)
}

fn source_bytes(compressed: usize, block_bytes: usize) -> usize {
    compressed.next_multiple_of(16 << 10).min(block_bytes)
}

/// A frame's descriptor.
struct Frame {
    block_bytes: usize,
    block_checksum: bool,
    content_checksum: Option<XxHash32>,
    content_size: Option<u64>,
    content_seen: u64,
}

impl Frame {
    fn read(input: &mut Input<'_>) -> Result<Self, BatchError> {
        const SHORT: &str = "frame descriptor is truncated";
        if input.array().ok_or(corrupt(SHORT))? != MAGIC {
            return Err(corrupt("magic bytes are missing"));
        }
        let mut descriptor = [0; 10];
        let [flags, block_descriptor]: [u8; 2] = input.array().ok_or(corrupt(SHORT))?;
        descriptor[0] = flags;
        descriptor[1] = block_descriptor;
        if flags & VERSION_MASK != VERSION_1 {
            return Err(corrupt("frame version is not 1"));
        }
        if flags & FLAG_INDEPENDENT == 0 {
            return Err(corrupt("blocks depend on each other, which Kafka does not support"));
        }
        if flags & (FLAG_DICTIONARY | 0x02) != 0 || block_descriptor & 0x8f != 0 {
            return Err(corrupt("dictionary or reserved bit is set"));
        }
        let block_bytes = match block_descriptor >> 4 {
            4 => 64 << 10,
            5 => 256 << 10,
            6 => 1 << 20,
            7 => MAX_BLOCK_BYTES,
            _ => return Err(corrupt("block size is unknown")),
        };
        let mut descriptor_length = 2;
        let mut content_size = None;
        if flags & FLAG_CONTENT_SIZE != 0 {
            let size: [u8; 8] = input.array().ok_or(corrupt(SHORT))?;
            descriptor[2..].copy_from_slice(&size);
            descriptor_length = 10;
            content_size = Some(u64::from_le_bytes(size));
        }
        let checksum = XxHash32::oneshot(0, descriptor.get(..descriptor_length).unwrap_or_default());
        if input.byte().ok_or(corrupt(SHORT))? != (checksum >> 8) as u8 {
            return Err(corrupt("frame descriptor checksum mismatch"));
        }
        Ok(Self {
            block_bytes,
            block_checksum: flags & FLAG_BLOCK_CHECKSUM != 0,
            content_checksum: (flags & FLAG_CONTENT_CHECKSUM != 0).then(|| XxHash32::with_seed(0)),
            content_size,
            content_seen: 0,
        })
    }
}

pub(super) struct Lz4 {
    frame: Option<Frame>,
    ended: bool,
    rules: Rules,
}

impl Lz4 {
    pub(super) fn new(rules: Rules) -> Self {
        Self { frame: None, ended: false, rules }
    }

    pub(super) fn step(
        &mut self,
        input: &mut Input<'_>,
        scratch: &mut Scratch,
    ) -> Result<Option<Range<usize>>, BatchError> {
        const SHORT: &str = "block is truncated";
        if self.ended {
            return Ok(None);
        }
        let frame = match &mut self.frame {
            Some(frame) => frame,
            none => none.insert(Frame::read(input)?),
        };
        loop {
            let word = input.array().map(u32::from_le_bytes).ok_or(corrupt("end mark is missing"))?;
            if word == 0 {
                self.ended = true;
                end_frame(frame, input)?;
                return Ok(None);
            }
            if word == STORED_BIT && self.rules == Rules::Produced {
                return Err(corrupt("empty block, which Java consumers read as the end mark"));
            }
            let length = (word & !STORED_BIT) as usize;
            if length > frame.block_bytes {
                return Err(corrupt("block is larger than its frame allows"));
            }
            // Check that the input holds the whole block before allocating memory for it.
            if input.remaining() < length {
                return Err(corrupt(SHORT));
            }
            scratch.reserve_out(Codec::Lz4, max_memory_bytes(length, frame.block_bytes) - ERROR_BYTES)?;
            let (out, staging) = scratch.out.split_at_mut(out_bytes(length, frame.block_bytes));
            let decode = |block: &[u8]| {
                let produced = if word & STORED_BIT == 0 {
                    decompress(block, out, self.rules)
                } else {
                    out[..length].copy_from_slice(block);
                    Some(length)
                };
                (produced, frame.block_checksum.then(|| XxHash32::oneshot(0, block)))
            };
            let (produced, checksum) = input.contiguous(length, staging, decode).ok_or(corrupt(SHORT))?;
            let produced = produced.ok_or(corrupt("block is corrupt or larger than its frame allows"))?;
            if let Some(checksum) = checksum
                && input.array().ok_or(corrupt("block checksum is truncated"))? != checksum.to_le_bytes()
            {
                return Err(corrupt("block checksum mismatch"));
            }
            frame.content_seen += produced as u64;
            if let Some(hash) = &mut frame.content_checksum {
                hash.write(scratch.out.get(..produced).unwrap_or_default());
            }
            if produced > 0 {
                return Ok(Some(0..produced));
            }
        }
    }
}

/// Decompresses a block with liblz4, as Java and librdkafka consumers do. A batch that is already in a log may violate
/// liblz4's end-of-block rules, so it falls back to `lz4_flex`.
fn decompress(block: &[u8], out: &mut [u8], rules: Rules) -> Option<usize> {
    match (lz4::block::decompress_to_buffer(block, Some(out.len() as i32), out), rules) {
        (Ok(produced), _) => Some(produced),
        (Err(_), Rules::Produced) => None,
        (Err(_), Rules::Stored) => lz4_flex::block::decompress_into(block, out).ok(),
    }
}

fn end_frame(frame: &Frame, input: &mut Input<'_>) -> Result<(), BatchError> {
    if let Some(hash) = &frame.content_checksum {
        let stored = input.array().map(u32::from_le_bytes).ok_or(corrupt("content checksum is truncated"))?;
        if stored != hash.finish_32() {
            return Err(corrupt("content checksum mismatch"));
        }
    }
    if frame.content_size.is_some_and(|size| size != frame.content_seen) {
        return Err(corrupt("content size mismatch"));
    }
    if !input.is_empty() {
        return Err(corrupt("bytes follow the frame"));
    }
    Ok(())
}
