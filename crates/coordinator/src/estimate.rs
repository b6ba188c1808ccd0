//! Estimates, from its records and in a fixed amount of memory, how much memory a coordinator would need to load a
//! partition.
//!
//! Each live key counts with the bytes that a coordinator shard would account for it. When there are too many keys, they are
//! sampled with a probability proportional to those bytes, so a few large groups are never missed.

use std::sync::Arc;

use crate::consumer_group::member::{Member, PARTITION_CHARGE_BYTES};
use crate::consumer_group::records::{self as consumer_records, Change};
use crate::consumer_group::{ConsumerGroup, MAPS_CHARGE_BYTES};
use crate::group::Group;
use crate::offsets::topic_charge_bytes;
use crate::records::{self, Decoded};
use crate::roster::Part;
use crate::shard::Shard;
use crate::share::snapshot_charge_bytes;
use crate::transaction::stored_id;
use crate::typed_group::TypedRecord;
use crate::uncommitted::hash_of;

#[derive(Debug, Clone, Copy)]
struct Sample {
    hash: u64,
    bytes: u32,
    /// The time from which the sampled record key counts as idle for eviction, in seconds since 1970.
    idle_since_s: u32,
}

/// The estimated state of one partition of `__consumer_offsets` or `__transaction_state`. It is exact up to `capacity`
/// keys; beyond that, its relative error is about `1 / sqrt(capacity)`.
#[derive(Debug)]
pub struct StateEstimate {
    /// The sampled keys, ascending by hash.
    samples: Vec<Sample>,
    capacity: usize,
    /// A key whose state takes at least this many bytes is always kept in the sample.
    threshold_bytes: u64,
}

impl StateEstimate {
    /// Creates an empty estimate of a coordinator partition's memory, which samples at most `capacity` record keys.
    pub fn new(capacity: usize) -> Self {
        StateEstimate { samples: Vec::with_capacity(capacity + 1), capacity, threshold_bytes: 1 }
    }

    /// The memory in bytes that the estimator itself needs to sample `capacity` keys.
    pub fn memory_bytes(capacity: usize) -> usize {
        size_of::<Self>() + crate::charge::block((capacity + 1) * size_of::<Sample>())
    }

    /// Takes the next record of `__consumer_offsets`. Input is untrusted; what cannot be decoded is skipped.
    pub fn add_group_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        let (group, bytes) = match records::decode(key, value) {
            Ok(Decoded::Offset { group, topic, partition, value }) => {
                self.put(hash_of((&group, &topic)), value.as_ref().map(|_| topic_charge_bytes(&topic)));
                self.put(hash_of((&group, &topic, partition)), value.map(|it| it.charge_bytes()));
                (group, None)
            }
            Ok(Decoded::Group { group, value }) => {
                let bytes = value.map(|value| Shard::restored_bytes(Arc::clone(&group), value));
                let bytes = bytes.map(|it| it.saturating_sub(Group::charge_bytes_of(&group)));
                (group, bytes)
            }
            Ok(Decoded::Other(_)) => {
                if let Ok(Some((group, change))) = consumer_records::decode(key, value) {
                    let bytes = consumer_bytes(&group, &change);
                    (group, bytes)
                } else if let Ok(Some(record)) = TypedRecord::parse(key, value) {
                    let bytes = record.estimate_bytes();
                    (record.group_id, bytes)
                } else {
                    return;
                }
            }
            Err(_) => return,
        };
        self.put(hash_of(key), bytes);
        // If a group still exists after one of its tombstones, its next record adds it to the memory estimate again.
        self.put(hash_of(&group), value.map(|_| Group::charge_bytes_of(&group)));
    }

    /// Adds a record of `__share_group_state`. Input is untrusted. A share partition counts as of its last snapshot.
    pub fn add_share_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Some(bytes) = snapshot_charge_bytes(key, value) {
            self.put(hash_of(key), Some(bytes));
        }
    }

    /// Takes the next record of `__transaction_state`. Input is untrusted; what cannot be decoded is skipped.
    pub fn add_transaction_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Ok(stored) = stored_id(key, value) {
            let (bytes, idle_since_ms) = stored.unzip();
            self.put_idle(hash_of(key), bytes, seconds(idle_since_ms.unwrap_or(i64::MAX)));
        }
    }

    /// The estimated memory in bytes that a coordinator needs for all state of the partition.
    pub fn bytes(&self) -> u64 {
        self.samples.iter().map(|it| self.weight(it)).sum()
    }

    /// The estimated memory in bytes of the partition's state that cannot be evicted. `idle_before_ms` is the wall clock
    /// time less `transaction.max.timeout.ms`.
    pub fn pinned_bytes(&self, idle_before_ms: i64) -> u64 {
        let is_pinned = |it: &&Sample| it.idle_since_s > seconds(idle_before_ms).min(u32::MAX - 1);
        self.samples.iter().filter(is_pinned).map(|it| self.weight(it)).sum()
    }

    fn weight(&self, sample: &Sample) -> u64 {
        self.threshold_bytes.max(sample.bytes.into())
    }

    fn put(&mut self, hash: u64, bytes: Option<usize>) {
        self.put_idle(hash, bytes, u32::MAX);
    }

    fn put_idle(&mut self, hash: u64, bytes: Option<usize>, idle_since_s: u32) {
        let bytes = u32::try_from(bytes.unwrap_or(0)).unwrap_or(u32::MAX);
        let sample = Sample { hash, bytes, idle_since_s };
        match (self.samples.binary_search_by_key(&hash, |it| it.hash), sample.is_kept(self.threshold_bytes)) {
            (Ok(at), true) => self.samples[at] = sample,
            (Ok(at), false) => _ = self.samples.remove(at),
            (Err(at), true) => self.samples.insert(at, sample),
            (Err(_), false) => {}
        }
        while self.samples.len() > self.capacity {
            self.threshold_bytes = self.threshold_bytes.saturating_add(1 + self.threshold_bytes / 8);
            self.samples.retain(|it| it.is_kept(self.threshold_bytes));
        }
    }
}

impl Sample {
    fn is_kept(&self, threshold_bytes: u64) -> bool {
        u128::from(self.hash | 1 << 32) * u128::from(threshold_bytes) < u128::from(self.bytes) << 64
    }
}

fn seconds(time_ms: i64) -> u32 {
    (time_ms / 1000).clamp(0, u32::MAX.into()) as u32
}

fn consumer_bytes(group: &str, change: &Change) -> Option<usize> {
    match change {
        Change::Epoch(Some(_)) => Some(ConsumerGroup::CHARGE_BYTES + MAPS_CHARGE_BYTES),
        Change::Metadata(id, Some(metadata)) => {
            Some(Member::base_charge_bytes(group, id) + metadata.charge_bytes())
        }
        Change::Target(_, Some(target)) => Some(PARTITION_CHARGE_BYTES * target.len()),
        Change::Regex(regex, Some(resolved)) => Some(resolved.charge_bytes(group, regex)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CommittedOffset, Limits};

    /// Returns the estimated memory divided by the memory that a real coordinator shard accounts for the same records.
    fn ratio(seed: u64, groups: usize, capacity: usize) -> f64 {
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let limits = Limits { state_bytes: usize::MAX, ..Limits::default() };
        let mut shard = Shard::new(Arc::default(), Arc::new(limits), Arc::default());
        let mut estimate = StateEstimate::new(capacity);
        for _ in 0..3 * groups {
            let group = format!("{seed}-{}", rng.usize(..groups));
            let is_deleted = rng.u8(..5) == 0;
            let offset = CommittedOffset {
                offset: 1,
                leader_epoch: -1,
                commit_timestamp_ms: 0,
                expire_timestamp_ms: -1,
                metadata: "m".repeat(if rng.u8(..50) == 0 { 30_000 } else { 0 }).into(),
            };
            let offsets = (0..4).map(|partition| match is_deleted {
                true => records::offset_tombstone(&group, "t", partition),
                false => records::offset_commit(&group, ("t", Default::default()), partition, &offset),
            });
            for record in offsets.chain(is_deleted.then(|| records::group_tombstone(&group))) {
                let record = record.unwrap();
                shard.replay(&record.key, record.value.as_deref()).unwrap();
                estimate.add_group_record(&record.key, record.value.as_deref());
            }
        }
        assert_eq!(estimate.samples.capacity(), capacity + 1);
        assert_eq!(estimate.pinned_bytes(i64::MAX), estimate.bytes());
        estimate.bytes() as f64 / shard.memory_bytes() as f64
    }

    #[test]
    fn it_is_exact_within_its_capacity_and_close_beyond() {
        for seed in 0..5 {
            assert_eq!(ratio(seed, 100, 1024), 1.0);
            let sampled = ratio(seed, 3000, 1024);
            assert!((0.9..1.1).contains(&sampled), "{sampled}");
        }
    }
}
