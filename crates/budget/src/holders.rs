//! A table of who holds leases, for reports. No decision depends on it.

use std::time::Instant;

use crate::report::Holder;

/// An empty table stays allocated if it is no larger than this.
const KEPT_HOLDERS: usize = 256;

#[derive(Clone, Copy)]
pub(crate) struct Held {
    pub(crate) holder: Holder,
    pub(crate) bytes: u64,
    pub(crate) since: Instant,
}

impl Held {
    pub(crate) fn now(holder: Holder, bytes: u64) -> Self {
        Held { holder, bytes, since: Instant::now() }
    }
}

#[derive(Default)]
pub(crate) struct Holders {
    slots: Vec<Option<Held>>,
    free_slots: Vec<u32>,
}

impl Holders {
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    pub(crate) fn add(&mut self, held: Held) -> u32 {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            (self.slots.len() - 1) as u32
        });
        self.slots[slot as usize] = Some(held);
        slot
    }

    /// Records a lease's new size, or with `None` that it has ended.
    pub(crate) fn set(&mut self, slot: u32, bytes: Option<u64>) {
        match (&mut self.slots[slot as usize], bytes) {
            (Some(held), Some(bytes)) => held.bytes = bytes,
            (ended, _) => {
                *ended = None;
                self.free_slots.push(slot);
                if self.slots.len() > KEPT_HOLDERS && self.len() == 0 {
                    *self = Self::default();
                }
            }
        }
    }

    /// Moves `bytes` of a lease to a new one of the same holder and age, and returns its slot.
    pub(crate) fn split(&mut self, slot: u32, bytes: u64) -> u32 {
        let held = self.slots[slot as usize].as_mut().expect("a lease keeps its slot");
        held.bytes -= bytes;
        let part = Held { bytes, ..*held };
        self.add(part)
    }

    /// Merges this table into `oldest`, a list of at most `count` leases in the order of their age.
    pub(crate) fn collect_oldest(&self, oldest: &mut Vec<Held>, count: usize) {
        for held in self.slots.iter().flatten().take_while(|_| count > 0) {
            if oldest.len() < count || oldest.last().is_some_and(|last| held.since < last.since) {
                oldest.truncate(count - 1);
                oldest.insert(oldest.partition_point(|other| other.since <= held.since), *held);
            }
        }
    }
}
