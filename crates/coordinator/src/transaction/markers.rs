//! Hands out the markers of decided transactions, one delivery per id at a time, and completes them.

use std::ops::Bound;
use std::sync::Arc;

use super::metadata::EPOCH_BUMP_VERSION;
use super::{Partitions, Producer, TransactionEffects, TransactionShard, TransactionState};

/// The control record that ends a producer's transaction in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// The producer whose transaction ends.
    pub producer: Producer,
    /// True to commit, false to abort.
    pub commit: bool,
    /// Whether the marker's producer epoch is above that of the transaction's records, so that it cannot end a later
    /// transaction (KIP-890).
    pub bumps_epoch: bool,
}

/// A transaction marker, and the partitions to which it must be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Markers {
    /// The marker to write.
    pub marker: Marker,
    /// The partitions to write the marker to.
    pub partitions: Arc<Partitions>,
}

impl Markers {
    pub(super) fn charge_bytes(&self) -> usize {
        2 * size_of::<Self>() + self.partitions.charge_bytes()
    }
}

impl TransactionShard {
    /// The next transactional id, in sort order after `after`, that may have markers waiting to be written.
    pub fn next_unfinished(&self, after: Option<&str>) -> Option<Arc<str>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.unfinished.range::<str, _>((from, Bound::Unbounded)).next().cloned()
    }

    /// Takes the transaction markers that a transactional id still needs, unless they are already being written. The caller
    /// writes them and reports the result with [`Self::markers_done`].
    pub fn take_markers(&mut self, id: &str) -> Option<Markers> {
        self.check_current(id).ok()?;
        let is_loading = self.is_loading();
        let entry = self.entries.get_mut(id).filter(|entry| !entry.is_delivering && !entry.is_appending)?;
        let markers = entry.repairs.last().cloned().or_else(|| {
            let metadata = entry.metadata.as_ref().filter(|it| it.state.is_prepared())?;
            if is_loading && metadata.partitions.is_empty() {
                return None;
            }
            let marker = Marker {
                producer: metadata.producer,
                commit: metadata.state == TransactionState::PrepareCommit,
                bumps_epoch: metadata.client_version >= EPOCH_BUMP_VERSION,
            };
            Some(Markers { marker, partitions: Arc::clone(&metadata.partitions) })
        })?;
        entry.is_delivering = true;
        Some(markers)
    }

    /// How long the oldest decided transaction has been waiting for its markers, in milliseconds.
    pub fn longest_unfinished_ms(&self, now_ms: i64) -> Option<i64> {
        let states = self.unfinished.iter().filter_map(|id| self.entries.get(id)?.metadata.as_ref());
        let waiting = states.filter(|it| it.state.is_prepared() && !it.partitions.is_empty());
        waiting.map(|it| self.usage.wall_ms(now_ms).saturating_sub(it.update_ms)).max()
    }

    /// Whether a transactional id's markers, or the record of its next state, are being written.
    pub fn is_writing(&self, id: &str) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.is_delivering || entry.is_appending)
    }

    /// Whether the last attempt to write this transactional id's markers left some partitions without one.
    pub fn is_retrying_markers(&self, id: &str) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.is_retrying)
    }

    /// Ends an attempt to write a transaction's markers. `remaining` lists the partitions whose marker is not committed;
    /// their markers can be taken again.
    pub fn markers_done(&mut self, now_ms: i64, id: &str, remaining: Arc<Partitions>) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let Some(id) = self.unfinished.get(id).cloned() else { return effects };
        let is_loading = self.is_loading();
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.is_delivering) else {
            return effects;
        };
        (entry.is_delivering, entry.is_retrying) = (false, !remaining.is_empty());
        if let Some(repair) = entry.repairs.pop() {
            entry
                .repairs
                .extend((!remaining.is_empty()).then_some(Markers { partitions: remaining, ..repair }));
            if entry.repairs.is_empty() {
                entry.repairs = Vec::new();
            }
        } else if let Some(metadata) = &mut entry.metadata {
            metadata.partitions = remaining;
            // A loading shard writes no records, so it completes the transaction only when markers are next handed out after
            // the load.
            if metadata.partitions.is_empty() && !is_loading {
                let next = metadata.completed(self.usage.wall_ms(now_ms));
                self.append(vec![(Arc::clone(&id), Some(next))], None, &mut effects);
            }
        }
        self.settle(&id);
        effects
    }
}
