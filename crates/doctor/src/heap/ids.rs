//! A map of object ids, made for a lookup per object of a dump.

use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;

/// A random odd multiplier, so that a crafted dump cannot make all its ids collide.
fn multiplier() -> u64 {
    static MULTIPLIER: OnceLock<u64> = OnceLock::new();
    *MULTIPLIER.get_or_init(|| RandomState::new().hash_one(0) | 1)
}

/// Hashes an object id. Ids are multiples of 8 and close to each other, so they have to be spread out.
#[inline(always)]
fn spread(id: u64, multiplier: u64) -> u64 {
    (id >> 2).wrapping_mul(multiplier)
}

/// A map from id to number, with open addressing. The id 0 is null and is never stored.
#[derive(Debug, Clone)]
pub(crate) struct IdMap {
    slots: Vec<(u64, u32)>,
    multiplier: u64,
    shift: u32,
    count: usize,
}

impl Default for IdMap {
    fn default() -> Self {
        Self { slots: Vec::new(), multiplier: multiplier(), shift: 0, count: 0 }
    }
}

impl IdMap {
    #[inline(always)]
    pub(crate) fn get(&self, id: u64) -> Option<u32> {
        if id == 0 || self.slots.is_empty() {
            return None;
        }
        let mask = self.slots.len() - 1;
        let mut at = (spread(id, self.multiplier) >> self.shift) as usize;
        loop {
            let (key, value) = self.slots[at & mask];
            if key == id {
                return Some(value);
            }
            if key == 0 {
                return None;
            }
            at += 1;
        }
    }

    pub(crate) fn insert(&mut self, id: u64, value: u32) {
        if id == 0 {
            return;
        }
        if self.count * 2 >= self.slots.len() {
            let size = (self.slots.len() * 2).max(16);
            let old = std::mem::replace(&mut self.slots, vec![(0, 0); size]);
            self.shift = 64 - size.trailing_zeros();
            self.count = 0;
            for (key, value) in old {
                self.insert(key, value);
            }
        }
        let mask = self.slots.len() - 1;
        let mut at = (spread(id, self.multiplier) >> self.shift) as usize;
        loop {
            let slot = &mut self.slots[at & mask];
            if slot.0 == 0 {
                *slot = (id, value);
                self.count += 1;
                return;
            }
            if slot.0 == id {
                slot.1 = value;
                return;
            }
            at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_has_what_was_inserted_and_never_null() {
        let mut map = IdMap::default();
        (0..1_000).for_each(|number| map.insert(8 * u64::from(number), number));
        assert!((1..1_000).all(|number| map.get(8 * u64::from(number)) == Some(number)));
        assert_eq!([0, 4, 8_000].map(|id| map.get(id)), [None; 3]);
    }
}
