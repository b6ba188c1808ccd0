//! The bytes behind the consumer's and the producer's buffers.
//!
//! Buffers above a page are anonymous mappings. `buffer.memory` then bounds resident memory whatever allocator the
//! application uses, and a size that a peer only declares touches no page.

use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;

pub(crate) const PAGE_BYTES: usize = 4096;

#[derive(Debug)]
pub(crate) enum Storage {
    Heap(Box<[u8]>),
    Mapped(MmapMut),
}

impl Storage {
    pub(crate) fn new(capacity: usize) -> Self {
        // If the mapping fails, as it does when the process has reached `vm.max_map_count`, the buffer is allocated on the
        // heap.
        match (capacity > PAGE_BYTES).then(|| MmapMut::map_anon(capacity)) {
            Some(Ok(map)) => Self::Mapped(map),
            _ => Self::Heap(vec![0; capacity].into_boxed_slice()),
        }
    }
}

impl Default for Storage {
    fn default() -> Self {
        Self::Heap(Box::default())
    }
}

impl Deref for Storage {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Mapped(map) => map,
        }
    }
}

impl DerefMut for Storage {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::Mapped(map) => map,
        }
    }
}
