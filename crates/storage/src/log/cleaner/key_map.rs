//! Maps key hashes to the latest offset of each key, in a table of fixed size.
//!
//! Keys are hashed with 128-bit SipHash under a key that is random for each pass, so clients cannot make two keys
//! collide. A slot stores 96 bits of the hash; the other 32 choose where probing starts.

use std::hash::{BuildHasher, RandomState};

use siphasher::sip128::SipHasher13;

pub(super) const SLOT_BYTES: u64 = 16;

#[derive(Debug)]
pub(super) struct KeyMap {
    /// Each slot holds the upper 96 bits of a key's hash, and the key's offset relative to the map's base offset, plus one.
    /// Zero marks an empty slot.
    slots: Vec<u128>,
    len: u64,
    capacity: u64,
    base_offset: i64,
}

pub(super) fn random_hasher() -> SipHasher13 {
    // The standard library seeds `RandomState` from the operating system.
    let random = RandomState::new();
    SipHasher13::new_with_keys(random.hash_one(0), random.hash_one(1))
}

impl KeyMap {
    /// Creates a key map of at most `max_bytes`, for up to `keys` keys with offsets from `base_offset` on. The callback
    /// `reserve` gets the map's size in bytes before it is allocated. The map can hold at least one key.
    pub(super) fn new<E>(
        base_offset: i64,
        keys: u64,
        max_bytes: u64,
        load_factor: f64,
        reserve: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<Self, E> {
        let load_factor = if load_factor.is_nan() { 0.9 } else { load_factor.clamp(0.05, 0.95) };
        // Probing is much shorter in a table that is at most half full.
        let wanted = (keys as f64 / load_factor.min(0.5)) as u64;
        let slots = wanted.saturating_add(2).min(max_bytes / SLOT_BYTES).clamp(2, u32::MAX.into());
        reserve(slots * SLOT_BYTES)?;
        let capacity = ((slots as f64 * load_factor) as u64).clamp(1, slots - 1);
        Ok(Self { slots: vec![0; slots as usize], len: 0, capacity, base_offset })
    }

    fn home(&self, hash: u128) -> usize {
        ((u64::from(hash as u32) * self.slots.len() as u64) >> 32) as usize
    }

    /// Prefetches the slots of several keys into the CPU's cache. These memory loads overlap, whereas each lookup would wait
    /// for its own.
    pub(super) fn prefetch(&self, hashes: impl Iterator<Item = u128>) {
        std::hint::black_box(hashes.fold(0, |sum, hash| sum ^ self.slots[self.home(hash)] as u64));
    }

    /// Returns the index of the key map's slot that holds `hash`, or of the empty slot in which `hash` would be stored.
    #[inline]
    fn find(&self, hash: u128) -> usize {
        let mut index = self.home(hash);
        while self.slots[index] != 0 && self.slots[index] >> 32 != hash >> 32 {
            index = if index + 1 == self.slots.len() { 0 } else { index + 1 };
        }
        index
    }

    /// Records a key's latest offset. Returns false, and changes nothing, if the map is full or cannot represent the offset.
    #[inline]
    pub(super) fn put(&mut self, hash: u128, offset: i64) -> bool {
        let Ok(relative @ 1..) = u32::try_from(offset - self.base_offset + 1) else { return false };
        let index = self.find(hash);
        if self.slots[index] == 0 {
            if self.len == self.capacity {
                return false;
            }
            self.len += 1;
        }
        self.slots[index] = self.slots[index].max((hash >> 32 << 32) | u128::from(relative));
        true
    }

    /// Whether the key with this hash has a newer record than the one at `offset`.
    #[inline]
    pub(super) fn supersedes(&self, hash: u128, offset: i64) -> bool {
        let relative = self.slots[self.find(hash)] as u32;
        relative != 0 && self.base_offset + i64::from(relative) - 1 > offset
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn utilization(&self) -> f64 {
        self.len as f64 / self.slots.len() as f64
    }
}
