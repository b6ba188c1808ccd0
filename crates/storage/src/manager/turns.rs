//! Serializes the creation, deletion and move of each partition's log. Different partitions do not wait for each other.

use crate::sync::rank::{self, Held, LOG_CHANGES};
use crate::sync::{Condvar, Mutex};
use crate::topic_partition::TopicPartition;

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// A thread has at most one entry.
    taken: Mutex<Vec<TopicPartition>>,
    released: Condvar,
}

/// The exclusive right to change which directory has a partition's name, and the partition's entries in the manager's tables.
#[must_use]
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    pub(super) name: &'a TopicPartition,
    _rank: Held<LOG_CHANGES>,
}

impl Turns {
    pub(super) fn take<'a>(&'a self, name: &'a TopicPartition) -> Turn<'a> {
        rank::check(LOG_CHANGES, false);
        let mut taken = self.taken.lock();
        while taken.contains(name) {
            taken = self.released.wait(taken);
        }
        taken.push(name.clone());
        Turn { turns: self, name, _rank: Held::new() }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.taken.lock().retain(|name| name != self.name);
        self.turns.released.notify_all();
    }
}
