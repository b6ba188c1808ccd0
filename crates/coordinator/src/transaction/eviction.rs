//! Evicts idle transactional ids before they expire, oldest first, when memory is short.
//!
//! An id with an open or unfinished transaction is never evicted. A single-use id has had one InitProducerId and at most
//! one transaction, as Flink's have; it may be evicted at any age. A reused id probably has a live producer, so it stays
//! for `transaction.max.timeout.ms` at least.
//!
//! A fenced producer stays fenced: a producer can resume an id that was evicted or has expired only if it is known to be the
//! last owner. Each coordinator partition remembers the owners of the last 64 such ids, until a load after their records were
//! compacted. Any other producer gets PRODUCER_FENCED. A new producer can always take the id.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use super::TransactionState::{CompleteAbort, CompleteCommit};
use super::metadata::{EPOCH_BUMP_VERSION, decode_key, decode_value};
use super::shard::{Entry, entry_bytes};
use super::{Partitions, Producer, TransactionEffects, TransactionMetadata, TransactionShard};
use crate::error::ReplayError;

/// The time of a transactional id's last update, and the id.
pub(super) type IdleKey = (i64, Arc<str>);

/// The transactional ids that are idle and have no append in flight, and so may be evicted.
#[derive(Debug, Default)]
pub(super) struct IdleIds {
    single_use: IdleSet,
    reused: IdleSet,
}

#[derive(Debug, Default)]
struct IdleSet {
    ids: BTreeSet<IdleKey>,
    bytes: usize,
}

fn idle_bytes(id: &str) -> usize {
    entry_bytes(id) + Partitions::default().charge_bytes()
}

impl IdleIds {
    /// Updates a transactional id's position among the idle ids after its state has changed.
    pub(super) fn update(&mut self, id: &Arc<str>, entry: &mut Entry) {
        let key = (entry.idle_since_ms, Arc::clone(id));
        for set in [&mut self.single_use, &mut self.reused] {
            if set.ids.remove(&key) {
                set.bytes -= idle_bytes(id);
            }
        }
        if let Some(metadata) = entry.metadata.as_ref().filter(|it| it.state.is_idle() && !entry.is_busy()) {
            let is_reused = entry.is_reused || metadata.may_have_fenced();
            let set = if is_reused { &mut self.reused } else { &mut self.single_use };
            entry.idle_since_ms = metadata.update_ms;
            set.ids.insert((metadata.update_ms, key.1));
            set.bytes += idle_bytes(id);
        }
    }
}

/// How many removed transactional ids a coordinator shard remembers.
pub(super) const REMEMBERED_IDS: usize = 64;

/// A fixed-size list of the transactional ids that were most recently evicted or have expired, each with its last producer.
#[derive(Debug)]
pub(super) struct LastOwners {
    owners: [Option<Owner>; REMEMBERED_IDS],
    next: usize,
}

#[derive(Debug, Clone, Copy)]
struct Owner {
    id_hash: u64,
    producer_id: i64,
    /// The current producer epoch of an evicted transactional id, and the epoch with which its producer may retry a request.
    epochs: [i16; 2],
    previous_producer_id: i64,
}

fn hash(id: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(id.as_bytes());
    hasher.finish()
}

impl LastOwners {
    pub(super) const NONE: Self = LastOwners { owners: [None; REMEMBERED_IDS], next: 0 };

    /// Records that `id` was removed. `removed` is `None` for a tombstone whose earlier records were compacted.
    pub(super) fn add(&mut self, id: &str, removed: Option<&TransactionMetadata>) {
        let id_hash = hash(id);
        self.owners.iter_mut().for_each(|it| _ = it.take_if(|it| it.id_hash == id_hash));
        if let Some(removed) = removed {
            self.owners[self.next] = Some(Owner {
                id_hash,
                producer_id: removed.producer.id,
                epochs: [removed.producer.epoch, removed.last_epoch],
                previous_producer_id: removed.previous_producer_id,
            });
            self.next = (self.next + 1) % REMEMBERED_IDS;
        }
    }

    /// Whether `producer` is known to have owned the transactional id when that was removed.
    pub(super) fn contains(&self, id: &str, producer: Producer) -> bool {
        let id_hash = hash(id);
        self.owners.iter().flatten().find(|it| it.id_hash == id_hash).is_some_and(|it| {
            (producer.id == it.producer_id && it.epochs.contains(&producer.epoch))
                || (producer.id == it.previous_producer_id && producer.epoch >= i16::MAX - 1)
        })
    }
}

impl TransactionMetadata {
    /// Whether the id may have had more than one InitProducerId.
    fn may_have_fenced(&self) -> bool {
        let has_own_bump =
            self.client_version >= EPOCH_BUMP_VERSION && matches!(self.state, CompleteCommit | CompleteAbort);
        self.producer.epoch > i16::from(has_own_bump) || self.previous_producer_id >= 0
    }
}

/// The memory that the transactional id in a record would take, and the time from which it counts as idle for eviction.
/// `None` for a tombstone or a record of an unknown type. Input is untrusted.
pub(crate) fn stored_id(key: &[u8], value: Option<&[u8]>) -> Result<Option<(usize, i64)>, ReplayError> {
    let Some(id) = decode_key(key)? else { return Ok(None) };
    Ok(value.map(decode_value).transpose()?.flatten().map(|metadata| {
        let idle_since_ms = match metadata.state.is_idle() {
            true if metadata.may_have_fenced() => metadata.update_ms,
            true => i64::MIN,
            false => i64::MAX,
        };
        (entry_bytes(&id) + metadata.partitions.charge_bytes(), idle_since_ms)
    }))
}

impl TransactionShard {
    /// The transactional ids that may be evicted, oldest first, each as the wall clock time of its last update and its
    /// memory in bytes. With `takes_recent`, this includes ids that were used within `transaction.max.timeout.ms`, if they
    /// have had only one InitProducerId and at most one transaction.
    pub fn evictable(&self, now_ms: i64, takes_recent: bool) -> impl Iterator<Item = (i64, usize)> {
        self.oldest(now_ms, takes_recent).map(|(update_ms, id)| (*update_ms, idle_bytes(id)))
    }

    /// Writes tombstones for the first `count` transactional ids of [`Self::evictable`]. Their memory is freed once the
    /// tombstones are committed.
    pub fn evict(&mut self, now_ms: i64, takes_recent: bool, count: usize) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        if self.check_serving().is_ok() {
            let ids = self.oldest(now_ms, takes_recent).take(count).map(|(_, id)| Arc::clone(id));
            let ids: Vec<Arc<str>> = ids.collect();
            self.append_tombstones(&ids, true, &mut effects);
        }
        effects
    }

    /// Removes the first `count` transactional ids of [`Self::evictable`] from memory at once, for a shard that cannot write
    /// tombstones. They stay in the log, so a later load with more memory restores them.
    pub fn drop_idle(&mut self, now_ms: i64, takes_recent: bool, count: usize) {
        for _ in 0..count {
            let Some((_, id)) = self.oldest(now_ms, takes_recent).next().cloned() else { return };
            self.counters.evicted += 1;
            self.set_metadata(&id, None);
            self.settle(&id);
        }
    }

    /// The memory in bytes of the idle transactional ids that have had one InitProducerId and at most one transaction.
    pub fn single_use_bytes(&self) -> usize {
        self.idle.single_use.bytes
    }

    /// The memory in bytes of the transactional ids that were used repeatedly and have been idle long enough to be evicted.
    pub fn long_idle_bytes(&self, now_ms: i64) -> usize {
        let idle_before_ms = self.idle_before_ms(now_ms);
        let recent = self.idle.reused.ids.iter().rev().take_while(|it| it.0 >= idle_before_ms);
        self.idle.reused.bytes - recent.map(|(_, id)| idle_bytes(id)).sum::<usize>()
    }

    fn idle_before_ms(&self, now_ms: i64) -> i64 {
        self.usage.wall_ms(now_ms).saturating_sub(self.config.max_timeout_ms.into())
    }

    fn oldest(&self, now_ms: i64, takes_recent: bool) -> impl Iterator<Item = &IdleKey> {
        let before_ms = self.idle_before_ms(now_ms);
        let mut single_use =
            self.idle.single_use.ids.iter().take_while(move |it| takes_recent || it.0 < before_ms).peekable();
        let mut reused = self.idle.reused.ids.iter().take_while(move |it| it.0 < before_ms).peekable();
        std::iter::from_fn(move || {
            let next = single_use.peek().copied();
            reused.next_if(|it| next.is_none_or(|next| it.0 < next.0)).or_else(|| single_use.next())
        })
    }
}
