//! The topics that the producer uses: their leaders, their queues and the choice of a partition.

use std::collections::HashMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use tokio::time::Instant;

use super::config::Settings;
use super::queue::{Batch, Queue};
use crate::cluster::{Leadership, Metadata};
use crate::{Error, ErrorCode, Result};

const MAX_NAME_BYTES: usize = 249;

/// Identifies a partition by index. It is valid while its topic has batches or is part of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) topic: usize,
    pub(super) partition: usize,
}

pub(super) struct Partition {
    pub(super) queue: Queue,
    /// The id of the leader, or -1 if there is none or its address is unknown.
    pub(super) leader: i32,
    pub(super) leader_epoch: i32,
    /// Whether a Produce response has named the leader, and that leader has refused nothing since. Older metadata does not
    /// replace it. The cached metadata never takes its epoch, which could belong to an earlier topic of that name.
    pub(super) is_leader_named: bool,
    /// The size of the partition's last batch. Its next batch starts with a buffer of that size.
    pub(super) expected_bytes: usize,
    /// Whether the partition is in the accumulator's list of partitions with batches.
    pub(super) is_active: bool,
}

pub(super) struct Topic {
    pub(super) name: Arc<str>,
    /// The topic's partitions. The list never shrinks, because batches may still be queued for a topic that was recreated
    /// with fewer partitions.
    pub(super) partitions: Vec<Partition>,
    /// The number of partitions in the last metadata without an error.
    pub(super) count: usize,
    /// The partition for records without a key.
    pub(super) sticky: usize,
    /// The limit for a batch's body. It is below `batch.size` after a MESSAGE_TOO_LARGE.
    pub(super) body_bytes: usize,
    pub(super) used_at: Instant,
    pub(super) is_stale: bool,
    /// How often the topic's metadata was requested, and why the last request failed.
    pub(super) refreshes: u64,
    pub(super) error: Option<Error>,
}

#[derive(Default)]
pub(super) struct Topics {
    slots: Vec<Option<Topic>>,
    free: Vec<usize>,
    indexes: HashMap<Arc<str>, usize>,
    /// The slot of the topic that was looked up last. A lookup tries it first, because comparing one name is cheaper than
    /// hashing.
    last: usize,
}

impl Topics {
    #[inline]
    pub(super) fn find(&mut self, name: &str) -> Option<usize> {
        if !matches!(self.slots.get(self.last), Some(Some(topic)) if *topic.name == *name) {
            self.last = *self.indexes.get(name)?;
        }
        Some(self.last)
    }

    pub(super) fn find_or_add(&mut self, name: &str, settings: &Settings, now: Instant) -> Result<usize> {
        if let Some(index) = self.find(name) {
            return Ok(index);
        }
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if matches!(name, "" | "." | "..") || name.len() > MAX_NAME_BYTES || !name.bytes().all(is_legal) {
            return Err(Error::Usage(format!(
                "invalid topic name {name:.300?}: use 1 to {MAX_NAME_BYTES} ASCII letters, digits, '.', '_' and '-'"
            )));
        }
        let name: Arc<str> = name.into();
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.indexes.insert(name.clone(), index);
        self.slots[index] = Some(Topic {
            name,
            partitions: Vec::new(),
            count: 0,
            sticky: 0,
            body_bytes: settings.body_bytes,
            used_at: now,
            is_stale: true,
            refreshes: 0,
            error: None,
        });
        Ok(index)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.indexes.contains_key(name)
    }

    pub(super) fn len(&self) -> usize {
        self.indexes.len()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Topic> {
        self.slots.iter_mut().flatten()
    }

    /// Removes the topics that `is_unused` accepts, and returns whether there were any.
    pub(super) fn remove_if(&mut self, is_unused: impl Fn(&Topic) -> bool) -> bool {
        let before = self.len();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if let Some(topic) = slot.take_if(|topic| is_unused(topic)) {
                self.indexes.remove(&topic.name);
                self.free.push(index);
            }
        }
        self.len() < before
    }
}

impl Index<usize> for Topics {
    type Output = Topic;

    #[inline]
    fn index(&self, index: usize) -> &Topic {
        self.slots[index].as_ref().expect("a topic in use does not expire")
    }
}

impl IndexMut<usize> for Topics {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut Topic {
        self.slots[index].as_mut().expect("a topic in use does not expire")
    }
}

impl Partition {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            queue: Queue::new(settings),
            leader: -1,
            leader_epoch: -1,
            is_leader_named: false,
            expected_bytes: 0,
            is_active: false,
        }
    }

    /// Takes the leader that a Produce response has named, unless a later one is known (KIP-951).
    pub(super) fn follow(&mut self, named: Leadership) {
        if named.epoch > self.leader_epoch {
            (self.leader, self.leader_epoch, self.queue.retry_at) = (named.leader, named.epoch, None);
        }
        self.is_leader_named = named.epoch == self.leader_epoch;
    }

    /// The partition's open batch, to which records can still be appended.
    #[inline]
    pub(super) fn open_batch(&mut self) -> Option<&mut Batch> {
        self.queue.batches.back_mut().filter(|batch| batch.is_open())
    }
}

impl Topic {
    /// Moves keyless records to the next partition with a leader and the shortest queue, so that they spread evenly
    /// and a slow broker gets fewer.
    pub(super) fn next_sticky(&self) -> usize {
        let mut best = ((true, usize::MAX), self.sticky);
        for index in (self.sticky + 1..self.count).chain(0..=self.sticky) {
            let Partition { leader, queue, .. } = &self.partitions[index];
            let load = (*leader < 0 || queue.retry_at.is_some(), queue.batches.len());
            if load == (false, 0) {
                return index;
            } else if load < best.0 {
                best = (load, index);
            }
        }
        best.1
    }

    /// Updates the topic's leaders from `metadata`. If the topic has an error there, it keeps its partitions, but without
    /// leaders.
    pub(super) fn update(&mut self, metadata: &Metadata, settings: &Settings) {
        let found = metadata.topics.get(&self.name);
        let code = found.map_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, |topic| topic.error);
        let leaders = found.filter(|_| code.is_ok()).map_or(&[][..], |topic| &topic.partitions);
        self.error = leaders.is_empty().then(|| {
            let code = if code.is_ok() { ErrorCode::LEADER_NOT_AVAILABLE } else { code };
            Error::broker(format!("loading the metadata of topic {}", self.name), code, None)
        });
        if !leaders.is_empty() && leaders.len() != self.count {
            self.count = leaders.len();
            self.sticky = fastrand::usize(..self.count);
        }
        self.partitions.resize_with(self.count.max(self.partitions.len()), || Partition::new(settings));
        for (index, partition) in self.partitions.iter_mut().enumerate() {
            let Leadership { leader, epoch } = leaders.get(index).copied().unwrap_or(Leadership::NONE);
            if partition.is_leader_named && (0..partition.leader_epoch).contains(&epoch) {
                continue;
            }
            (partition.leader_epoch, partition.is_leader_named) = (epoch, false);
            let leader = if metadata.brokers.contains_key(&leader) { leader } else { -1 };
            if std::mem::replace(&mut partition.leader, leader) != leader && leader >= 0 {
                partition.queue.retry_at = None;
            }
        }
    }
}
