//! The groups or transactional ids that have records above a new leader's high watermark.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::charge;

const WORDS: usize = 64;
const PROBES: usize = 4;

/// A Bloom filter, so its size does not depend on how far the high watermark lags. It may contain an id that was not
/// inserted, which only makes that id wait.
#[derive(Debug, Clone)]
pub struct UncommittedIds(Box<[u64; WORDS]>);

impl Default for UncommittedIds {
    fn default() -> Self {
        UncommittedIds(Box::new([0; WORDS]))
    }
}

impl UncommittedIds {
    pub(crate) const CHARGE_BYTES: usize = charge::block(size_of::<[u64; WORDS]>());

    /// Adds a group id or transactional id to the set. `id` is given as the bytes that a record's key holds.
    pub fn insert(&mut self, id: &[u8]) {
        for (word, mask) in bits(id) {
            self.0[word] |= mask;
        }
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        bits(id.as_bytes()).all(|(word, mask)| self.0[word] & mask != 0)
    }
}

fn bits(id: &[u8]) -> impl Iterator<Item = (usize, u64)> {
    let hash = hash_of(id);
    (0..PROBES).map(move |probe| hash >> (16 * probe)).map(|it| ((it >> 6) as usize % WORDS, 1 << (it & 63)))
}

/// A deterministic hash, because this crate uses no randomness.
pub(crate) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
