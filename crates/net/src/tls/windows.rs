//! The buffers in which TLS records are encrypted and decrypted. A thread uses one at a time, and only within one call.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use weir_budget::{Accounted, Chunk, ChunkPool};

thread_local! {
    static KEPT: Cell<Option<(Chunk, Accounted)>> = const { Cell::new(None) };
}

#[derive(Debug, Clone)]
pub(super) struct Windows {
    pub(super) pool: ChunkPool,
    /// Whether a thread keeps a window from the pool until it ends, and so needs no lock for its later calls on any session.
    pub(super) are_kept: bool,
}

impl Windows {
    pub(super) fn take(&self) -> Window {
        let new = || {
            let accounted = Accounted::new(self.pool.chunk_bytes() as u64);
            (self.pool.take(), accounted)
        };
        let kept = KEPT.try_with(Cell::take).ok().flatten();
        Window { is_kept: self.are_kept || kept.is_some(), chunk: Some(kept.unwrap_or_else(new)) }
    }
}

pub(super) struct Window {
    chunk: Option<(Chunk, Accounted)>,
    is_kept: bool,
}

impl Deref for Window {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.chunk.as_ref().map_or(&[], |(chunk, _)| chunk)
    }
}

impl DerefMut for Window {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.chunk.as_mut().map_or(&mut [], |(chunk, _)| chunk)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        if self.is_kept {
            KEPT.set(self.chunk.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_window_returns_to_the_pool_when_its_thread_ends() {
        for are_kept in [false, true] {
            let windows = Windows { pool: ChunkPool::of(100), are_kept };
            let pool = windows.pool.clone();
            let twice = move || {
                windows.take()[0] = 7;
                assert_eq!(windows.take()[0], 7);
                windows.pool.idle_bytes()
            };
            assert_eq!(std::thread::spawn(twice).join().unwrap(), if are_kept { 0 } else { 100 });
            assert_eq!(pool.idle_bytes(), 100);
        }
    }
}
