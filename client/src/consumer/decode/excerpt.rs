//! Copies the next records of a chunk into a buffer of half its size, so that the chunk can be freed.

use weir_protocol::records::{BatchHeader, Codec, HEADER_SIZE_BYTES, LOG_OVERHEAD_BYTES};

use super::{Chunk, Decoder, Outcome, Position, Sink};
use crate::TopicPartition;
use crate::consumer::memory::Account;
use crate::consumer::record::Span;

const MIN_EXCERPT_BYTES: usize = 8 << 10;
/// The most bytes that are decompressed or parsed for one excerpt. Other consumers' connections wait meanwhile.
const MAX_WORK_BYTES: usize = 16 << 20;

/// What has been copied into an excerpt's buffer.
struct Copied {
    len: usize,
    end: Position,
    /// Whether the chunk has no further record.
    is_all: bool,
}

impl Decoder {
    /// The records of `chunk` from `position` on, as far as they fit in half of its memory. Returns `None` if not one fits,
    /// or if there is no memory for the copy. The decoder must be idle.
    pub(in crate::consumer) fn excerpt(
        &mut self,
        id: &TopicPartition,
        chunk: &Chunk,
        position: Position,
        account: &Account,
    ) -> Option<Chunk> {
        let max_bytes = chunk.spans.iter().map(|span| span.buffer.block.len()).sum::<usize>() / 2;
        let bytes = chunk.spans.front().filter(|_| max_bytes >= MIN_EXCERPT_BYTES)?.bytes();
        let mut block = account.output_block(max_bytes).ok()?;
        block.cover(max_bytes).ok()?;
        let out = &mut block[..max_bytes];
        let Copied { len, end, is_all } = copy_batches(bytes, out).or_else(|| {
            let header = BatchHeader::parse_prefix(bytes)?.ok()?;
            self.begin(id.clone(), chunk.clone());
            let copied = self.copy_records(header, position, out, account);
            self.cursor = None;
            copied
        })?;
        block.mark_prefetched();
        Some(Chunk { spans: [Span::new(id, block, len)].into(), end: if is_all { chunk.end } else { end } })
    }

    /// Writes the next records of the batch with this header as an uncompressed batch. Its CRC is never checked.
    fn copy_records(
        &mut self,
        header: BatchHeader,
        mut position: Position,
        out: &mut [u8],
        account: &Account,
    ) -> Option<Copied> {
        let mut sink = Sink {
            records: &mut Vec::new(),
            max_records: 1,
            free_bytes: usize::MAX,
            work_bytes: MAX_WORK_BYTES,
            parsed_bytes: 0,
            stops_at_last_record: false,
        };
        let mut copy = BatchHeader { record_count: 0, ..header };
        copy.set_compression(Codec::None);
        let (mut len, mut is_all) = (HEADER_SIZE_BYTES, false);
        while position.offset <= header.last_offset() {
            let outcome = self.read(&mut position, &mut sink, account);
            let Some(record) = sink.records.pop().filter(|it| it.offset() <= header.last_offset()) else {
                break;
            };
            let Some(place) = out.get_mut(len..len + record.size_bytes()) else { break };
            place.copy_from_slice(record.encoded());
            len += place.len();
            copy.record_count += 1;
            copy.last_offset_delta = i32::try_from(record.offset() - header.base_offset).ok()?;
            match outcome {
                Outcome::Finished => is_all = true,
                // The application must get this error, so it has to read the original batch.
                Outcome::Failed(_) => return None,
                _ => {}
            }
        }
        copy.batch_length = i32::try_from(len - LOG_OVERHEAD_BYTES).ok()?;
        copy.write(out.first_chunk_mut()?);
        (copy.record_count > 0).then_some(Copied { len, end: Position::after(&copy), is_all })
    }
}

/// Copies the whole batches at the start of `bytes` that fit in `out`.
fn copy_batches(bytes: &[u8], out: &mut [u8]) -> Option<Copied> {
    let (mut len, mut end) = (0, None);
    while let Some(Ok(header)) = BatchHeader::parse_prefix(&bytes[len..])
        && len + header.size_bytes() <= bytes.len().min(out.len())
    {
        len += header.size_bytes();
        end = Some(Position::after(&header));
    }
    out[..len].copy_from_slice(&bytes[..len]);
    Some(Copied { len, end: end?, is_all: len == bytes.len() })
}
