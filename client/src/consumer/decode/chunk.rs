//! Received batches that wait to be decoded.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use weir_protocol::records::{BatchHeader, Body};

use crate::consumer::record::Span;

/// A place in a log: the next offset to read, and the leader epoch of the record before it, or -1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::consumer) struct Position {
    pub(in crate::consumer) offset: i64,
    pub(in crate::consumer) epoch: i32,
}

impl Position {
    pub(in crate::consumer) fn after(batch: &BatchHeader) -> Self {
        Self { offset: batch.next_offset(), epoch: batch.partition_leader_epoch }
    }
}

/// A run of whole, CRC-checked batches of one partition. It normally has one buffer, or none if all its batches were
/// skipped. Only a large compressed batch takes several buffers, which are freed as they are read.
#[derive(Debug, Clone)]
pub(in crate::consumer) struct Chunk {
    pub(in crate::consumer) spans: VecDeque<Span>,
    /// The consumer's position after all batches of this chunk, including skipped ones.
    pub(in crate::consumer) end: Position,
}

impl Chunk {
    pub(in crate::consumer) fn charged_bytes(&self) -> usize {
        self.spans.iter().map(|span| span.buffer.block.charged_bytes()).sum()
    }

    /// The size of the batches as received, less what the decoder has taken.
    pub(in crate::consumer) fn unread_bytes(&self) -> usize {
        self.spans.iter().map(|span| span.range.len()).sum()
    }

    /// Counts the buffers as prefetched again, unless the application still has records of them.
    pub(in crate::consumer) fn mark_prefetched(&self) {
        let unshared = self.spans.iter().filter(|span| Arc::strong_count(&span.buffer) == 1);
        unshared.for_each(|span| span.buffer.block.mark_prefetched());
    }

    pub(super) fn advance(&mut self, mut count: usize) {
        while count > 0
            && let Some(span) = self.spans.front_mut()
        {
            let step = count.min(span.range.len());
            span.range.start += step;
            count -= step;
            self.spans.pop_front_if(|span| span.range.is_empty());
        }
    }

    /// Calls `read` with the next `len` bytes of the received batches.
    pub(super) fn with_body<T>(&self, len: usize, read: impl FnOnce(Body<'_>) -> T) -> T {
        match self.spans.front().and_then(|span| span.bytes().get(..len)) {
            Some(bytes) => read(Body::from_slices(&[IoSlice::new(bytes)])),
            None => read(Body::from_slices(
                &self.spans.iter().map(|span| IoSlice::new(span.bytes())).collect::<Vec<_>>(),
            )),
        }
    }
}
