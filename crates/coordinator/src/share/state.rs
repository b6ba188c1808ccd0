//! The durable state of a share partition, and how an update is merged into it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

/// A share partition: one group's view of one partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    /// The share group.
    pub group_id: Arc<str>,
    /// The id of the share partition's topic.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
}

impl ShareKey {
    /// Creates the key that identifies a share partition by group, topic id and partition index.
    pub fn new(group_id: &Arc<str>, (topic_id, partition): (Uuid, i32)) -> Self {
        ShareKey { group_id: Arc::clone(group_id), topic_id, partition }
    }
}

/// The key of FindCoordinator, whose hash selects the partition of `__share_group_state`.
impl fmt::Display for ShareKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group_id, self.topic_id, self.partition)
    }
}

/// The delivery state of a record. The discriminants are the codes in Kafka's messages and records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryState {
    Available = 0,
    Acquired = 1,
    Acknowledged = 2,
    /// The record waits to be written to the dead-letter topic.
    Archiving = 3,
    Archived = 4,
}

impl DeliveryState {
    /// An unknown code counts as available, so that its records are not lost.
    pub(super) fn from_code(code: i8) -> Self {
        let known = [Self::Acquired, Self::Acknowledged, Self::Archiving, Self::Archived];
        known.into_iter().find(|state| *state as i8 == code).unwrap_or(Self::Available)
    }
}

/// Consecutive offsets with one delivery state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateBatch {
    /// The first offset of the state batch.
    pub first_offset: i64,
    /// The last offset of the state batch, inclusive.
    pub last_offset: i64,
    /// The delivery state of these offsets: 0 available, 1 acquired, 2 acknowledged, 3 waiting for the dead-letter topic, 4
    /// archived.
    pub delivery_state: i8,
    /// How often the records were delivered.
    pub delivery_count: i16,
}

/// Implements conversions between `StateBatch` and the structs of Kafka's messages that have the same four fields.
macro_rules! convert_batches {
    ($($message:ident),*) => {$(
        impl From<&weir_protocol::messages::$message> for StateBatch {
            fn from(it: &weir_protocol::messages::$message) -> Self {
                let (first_offset, last_offset) = (it.first_offset, it.last_offset);
                Self { first_offset, last_offset, delivery_state: it.delivery_state, delivery_count: it.delivery_count }
            }
        }

        impl From<&StateBatch> for weir_protocol::messages::$message {
            fn from(&StateBatch { first_offset, last_offset, delivery_state, delivery_count }: &StateBatch) -> Self {
                Self { first_offset, last_offset, delivery_state, delivery_count, ..Default::default() }
            }
        }
    )*};
}

convert_batches!(SnapshotStateBatch, UpdateStateBatch, ReadStateBatch, WriteStateBatch);

/// The stored state of a share partition, or an update of it. The default is that of an unknown partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareState {
    /// The share group's epoch at the time when this share partition's state was last initialized.
    pub state_epoch: i32,
    /// The epoch of the last partition leader that read the state.
    pub leader_epoch: i32,
    /// The start offset, before which all records are done; -1 until `share.auto.offset.reset` is applied.
    pub start_offset: i64,
    /// The number of records at or after the start offset that are done, or -1.
    pub delivery_complete_count: i32,
    /// The delivery state by offset range. Offsets that no batch covers were never delivered.
    pub batches: Vec<StateBatch>,
}

impl Default for ShareState {
    fn default() -> Self {
        ShareState {
            state_epoch: 0,
            leader_epoch: 0,
            start_offset: -1,
            delivery_complete_count: -1,
            batches: Vec::new(),
        }
    }
}

impl ShareState {
    /// This state without the offsets from `end` on, or `None` if it has none of them.
    pub(super) fn truncated(&self, end: i64) -> Option<Self> {
        if self.start_offset <= end && self.batches.iter().all(|it| it.last_offset < end) {
            return None;
        }
        let kept = self.batches.iter().filter(|it| it.first_offset < end);
        let batches: Vec<_> =
            kept.map(|it| StateBatch { last_offset: it.last_offset.min(end - 1), ..*it }).collect();
        let is_done = |it: &&StateBatch| {
            matches!(
                DeliveryState::from_code(it.delivery_state),
                DeliveryState::Acknowledged | DeliveryState::Archived
            )
        };
        let done: i64 = batches.iter().filter(is_done).map(|it| it.last_offset - it.first_offset + 1).sum();
        let delivery_complete_count = done.try_into().unwrap_or(i32::MAX);
        Some(Self { start_offset: self.start_offset.min(end), delivery_complete_count, batches, ..*self })
    }
}

/// Merges state batches into sorted, disjoint ones from `start_offset` on. Where they overlap, the higher delivery count
/// wins, and then the higher delivery state, so the order of updates does not matter. Input is untrusted.
pub(super) fn combine<'a>(
    batches: impl IntoIterator<Item = &'a StateBatch>,
    start_offset: i64,
) -> Vec<StateBatch> {
    let mut edges = Vec::new();
    for batch in batches {
        let (first, end) = (batch.first_offset.max(start_offset).max(0), batch.last_offset.saturating_add(1));
        if first < end {
            let rank = (batch.delivery_count, batch.delivery_state);
            edges.extend([(first, rank, 1), (end, rank, -1)]);
        }
    }
    edges.sort_unstable();
    let (mut combined, mut open) = (Vec::<StateBatch>::new(), BTreeMap::<(i16, i8), i32>::new());
    for (&(first_offset, rank, step), &(end, ..)) in edges.iter().zip(edges.iter().skip(1)) {
        let count = open.entry(rank).or_default();
        *count += step;
        if *count == 0 {
            open.remove(&rank);
        }
        let Some((&top, _)) = open.last_key_value().filter(|_| first_offset < end) else { continue };
        match combined.last_mut() {
            Some(last)
                if last.last_offset + 1 == first_offset
                    && (last.delivery_count, last.delivery_state) == top =>
            {
                last.last_offset = end - 1
            }
            _ => combined.push(StateBatch {
                first_offset,
                last_offset: end - 1,
                delivery_count: top.0,
                delivery_state: top.1,
            }),
        }
    }
    combined.shrink_to_fit();
    combined
}

/// Like [`combine`] of both lists, if `known` is a result of that function. It reads only the batches that `update` overlaps or
/// adjoins, and copies the others.
pub(super) fn combine_into(
    known: &[StateBatch],
    update: &[StateBatch],
    start_offset: i64,
) -> Vec<StateBatch> {
    let known = &known[known.partition_point(|it| it.last_offset < start_offset)..];
    let first = update.iter().map(|it| it.first_offset.saturating_sub(1)).min().unwrap_or(i64::MAX);
    let last = update.iter().map(|it| it.last_offset.saturating_add(1)).max().unwrap_or(i64::MIN);
    let (before, rest) = known.split_at(known.partition_point(|it| it.last_offset < first));
    let (touched, after) = rest.split_at(rest.partition_point(|it| it.first_offset <= last));
    let mut combined = [before, &combine(touched.iter().chain(update), start_offset), after].concat();
    if let Some(batch) = combined.first_mut() {
        batch.first_offset = batch.first_offset.max(start_offset);
    }
    combined
}
