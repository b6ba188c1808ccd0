//! Decides which replicas of a cluster member get the memory for a log.
//!
//! A new replica takes whatever memory is free. A replica that was refused waits until another replica has left or a margin of
//! the budget is free. Otherwise it would take every byte that a group or a connection releases for a moment.
//!
//! A replica of a partition with several replicas is also charged for a follower's state, so that a change of the leader needs
//! no memory. If the logs on disk fit only without that, they are all opened, and the fetchers pay for what they follow.

use std::collections::BTreeMap;

use weir_budget::{Budget, Holder, Lease};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::keys;
use weir_storage::TopicPartition;

use super::follower::{FETCHER_BYTES, FOLLOWED_BYTES};
use crate::plan::REPLICA_BYTES;

/// The memory for a replica with an open log and a follower's state.
pub(crate) const OPEN_BYTES: u64 = REPLICA_BYTES + FOLLOWED_BYTES;
/// The memory for a log on disk that is not open: its path, its settings and its checkpoints.
const DEFERRED_BYTES: u64 = 640;
/// Bytes that must stay free when a replica is added, so that the same logs fit at the next startup.
const STARTUP_SLACK_BYTES: u64 = 64 << 10;
/// A replica that was refused earlier is opened only if it leaves a margin free: the budget's limit divided by this number.
const MARGIN_DIVISOR: u64 = 16;

/// The limits on this broker's replicas, derived from its properties and the number of brokers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The most partition logs that this broker may open (`max.partitions`).
    pub(crate) max_logs: usize,
    /// The number of replica fetchers if this broker followed all other brokers. Their memory is kept free.
    pub(crate) fetchers: usize,
}

/// Why the broker refuses to open a log for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("max.partitions = {0} is reached; raise it or move replicas to other brokers")]
    Cap(usize),
    #[error("there is no memory for its log; raise memory.budget.bytes or move replicas to other brokers")]
    Memory,
}

impl Refusal {
    pub(crate) fn property(self) -> &'static str {
        match self {
            Self::Cap(_) => keys::MAX_PARTITIONS.name,
            Self::Memory => keys::MEMORY_BUDGET_BYTES.name,
        }
    }
}

/// The memory lease for the replicas of a broker in a cluster.
#[derive(Debug)]
pub(crate) struct ReplicaMemory {
    lease: Lease,
    segments: Budget,
    /// Logs on disk that startup left closed, with the bytes that their segments will be charged.
    deferred: BTreeMap<TopicPartition, u64>,
    /// The highest number of logs for which this broker has had replica memory reserved at the same time.
    peak_logs: usize,
    /// The number of this broker's replicas whose partitions have more than one replica. `counted_at` is the metadata offset
    /// at which they were counted.
    replicated: usize,
    counted_at: Option<i64>,
    /// The number of replicas for which the memory needed to run as a follower is reserved.
    followers: usize,
}

impl ReplicaMemory {
    pub(crate) fn new(partitions: &Budget, segments: &Budget) -> Self {
        let lease = partitions.empty_lease(Holder::new("replicas", 0));
        Self {
            lease,
            segments: segments.clone(),
            deferred: BTreeMap::new(),
            peak_logs: 0,
            replicated: 0,
            counted_at: None,
            followers: 0,
        }
    }

    /// Counts the replicas that may become followers. Call it before [`Self::choose`] and [`Self::admit`].
    pub(crate) fn count_replicated(&mut self, image: &MetadataImage, node_id: i32) {
        if self.counted_at.replace(image.last_offset()) != Some(image.last_offset()) {
            let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
            self.replicated =
                partitions.filter(|it| it.replicas.len() > 1 && it.replicas.contains(&node_id)).count();
        }
    }

    pub(crate) fn prepaid_followers(&self) -> usize {
        self.followers
    }

    /// Reserves memory for the logs on disk, which are given in order of priority with the memory that their segments need.
    /// Logs that do not fit stay closed for now.
    pub(crate) fn choose(&mut self, stored: Vec<(TopicPartition, u64)>, limits: Limits) {
        let (count, all_segments) = (stored.len(), stored.iter().map(|(_, bytes)| bytes).sum());
        let spare = self.fetcher_bytes(count, limits);
        if count <= limits.max_logs
            && (self.cover_logs(count, 0, all_segments, spare)
                || self.cover(bytes_of(count, 0, 0), all_segments, 0))
        {
            self.peak_logs = count;
            return;
        }
        // If not even the memory for tracking closed logs is available, no log is opened. The operator can still raise the
        // broker's budget.
        let _ = self.lease.try_cover(count as u64 * DEFERRED_BYTES);
        let (spare, mut segments) = (spare + self.margin(), 0);
        for (name, segment_bytes) in stored {
            let logs = self.peak_logs + 1;
            if logs <= limits.max_logs && self.cover_logs(logs, count - logs, segments + segment_bytes, spare)
            {
                self.peak_logs += 1;
                segments += segment_bytes;
            } else {
                self.deferred.insert(name, segment_bytes);
            }
        }
    }

    pub(crate) fn is_deferred(&self, name: &TopicPartition) -> bool {
        self.deferred.contains_key(name)
    }

    /// Reserves memory for opening the log of partition `name`, in addition to the `logs` that are open. `has_waited` is
    /// whether the replica was offline before.
    pub(crate) fn admit(
        &mut self,
        name: &TopicPartition,
        logs: usize,
        has_waited: bool,
        limits: Limits,
    ) -> Result<(), Refusal> {
        if logs >= limits.max_logs {
            return Err(Refusal::Cap(limits.max_logs));
        }
        let stored = self.deferred.get(name).copied();
        let must_wait = has_waited || !self.deferred.is_empty();
        let margin = if must_wait && logs >= self.peak_logs { self.margin() } else { 0 };
        let spare = self.fetcher_bytes(logs + 1, limits) + margin.max(STARTUP_SLACK_BYTES);
        let deferred = self.deferred.len() - usize::from(stored.is_some());
        if !self.cover_logs(logs + 1, deferred, stored.unwrap_or(0), spare) {
            return Err(Refusal::Memory);
        }
        self.peak_logs = self.peak_logs.max(logs + 1);
        Ok(())
    }

    /// Removes partition `name` from the logs that startup left closed. Call it when that log is opened or deleted.
    pub(crate) fn forget(&mut self, name: &TopicPartition) {
        self.deferred.remove(name);
    }

    /// Shrinks the memory lease to what the given number of open logs needs.
    pub(crate) fn settle(&mut self, logs: usize) {
        self.followers = self.followers.min(logs);
        self.lease.shrink_to(self.lease.bytes().min(bytes_of(logs, self.followers, self.deferred.len())));
    }

    fn margin(&self) -> u64 {
        self.lease.budget().limit() / MARGIN_DIVISOR
    }

    /// The memory that the replica fetchers may need beyond what they already hold. Everything leased from the budget,
    /// except the replicas' own lease, counts as held by the fetchers.
    fn fetcher_bytes(&self, logs: usize, limits: Limits) -> u64 {
        let held = self.lease.budget().used().saturating_sub(self.lease.bytes());
        (limits.fetchers.min(logs) as u64 * FETCHER_BYTES).saturating_sub(held)
    }

    /// Grows the replicas' memory lease as [`Self::cover`] does, to what `logs` open logs with their follower state and
    /// `deferred` closed logs need.
    fn cover_logs(&mut self, logs: usize, deferred: usize, segment_bytes: u64, spare_bytes: u64) -> bool {
        let followers = self.replicated.min(logs);
        let fits = self.cover(bytes_of(logs, followers, deferred), segment_bytes, spare_bytes);
        if fits {
            self.followers = followers;
        }
        fits
    }

    /// Grows the replicas' memory lease to `bytes`, but only if that leaves `segment_bytes` free for log segments, plus a
    /// margin of `spare_bytes`. Segments matter here because their budget borrows from the same memory pool as the replicas'
    /// budget.
    fn cover(&mut self, bytes: u64, segment_bytes: u64, spare_bytes: u64) -> bool {
        let reserved = self.segments.reserve().saturating_sub(self.segments.used());
        let needed = bytes + segment_bytes.saturating_sub(reserved) + spare_bytes;
        segment_bytes <= self.segments.available()
            && needed <= self.lease.bytes() + self.lease.budget().available()
            && self.lease.try_cover(bytes).is_ok()
    }
}

fn bytes_of(logs: usize, followers: usize, deferred: usize) -> u64 {
    logs as u64 * REPLICA_BYTES + followers as u64 * FOLLOWED_BYTES + deferred as u64 * DEFERRED_BYTES
}

#[cfg(test)]
mod tests {
    use weir_budget::{Lifetime, Pool};
    use weir_protocol::messages::{PartitionRecord, TopicRecord};
    use weir_protocol::wire::Uuid;

    use super::*;

    const MIB: u64 = 1 << 20;
    const LIMITS: Limits = Limits { max_logs: usize::MAX, fetchers: 2 };

    /// Returns the memory accounting for replicated partitions, and a budget for groups that shares its memory pool.
    fn memory() -> (ReplicaMemory, Budget) {
        let pool = Pool::new(4 * MIB, 4 * MIB);
        let [partitions, segments, groups] =
            ["partitions", "segments", "groups"].map(|name| pool.budget(name, Lifetime::State, 0, 4 * MIB));
        (ReplicaMemory { replicated: usize::MAX, ..ReplicaMemory::new(&partitions, &segments) }, groups)
    }

    fn name(index: usize) -> TopicPartition {
        TopicPartition::new("t", index as i32)
    }

    #[test]
    fn a_refused_replica_returns_when_another_leaves_or_enough_is_free() {
        let (mut memory, groups) = memory();
        let mut other = groups.try_lease(MIB, Holder::new("groups", 0)).unwrap();
        let logs = (0..).find(|logs| memory.admit(&name(*logs), *logs, false, LIMITS).is_err()).unwrap();
        assert!(groups.available() >= 2 * FETCHER_BYTES && groups.available() < MIB / 8);
        other.shrink_to(MIB - 4 * OPEN_BYTES);
        assert_eq!(memory.admit(&name(logs), logs, true, LIMITS), Err(Refusal::Memory));
        memory.settle(logs - 1);
        assert_eq!(memory.admit(&name(logs), logs - 1, true, LIMITS), Ok(()));
        drop(other);
        assert_eq!(memory.admit(&name(logs), logs, true, LIMITS), Ok(()));
        let capped = Limits { max_logs: logs, ..LIMITS };
        assert_eq!(memory.admit(&name(logs), logs, false, capped), Err(Refusal::Cap(logs)));
    }

    #[test]
    fn what_was_admitted_fits_at_the_next_startup() {
        let (mut running, _) = memory();
        let logs = (0..).find(|logs| running.admit(&name(*logs), *logs, false, LIMITS).is_err()).unwrap();
        let (mut restarted, _) = memory();
        restarted.choose((0..logs).map(|index| (name(index), 0)).collect(), LIMITS);
        assert!(restarted.deferred.is_empty());
        assert_eq!(restarted.prepaid_followers(), logs);
    }

    #[test]
    fn stored_logs_open_if_they_fit_as_leaders() {
        let most = (4 * MIB / REPLICA_BYTES) as usize;
        let (mut full, _) = memory();
        full.choose((0..most).map(|index| (name(index), 0)).collect(), LIMITS);
        full.settle(most);
        assert!(full.deferred.is_empty());
        assert_eq!((full.lease.bytes(), full.prepaid_followers()), (most as u64 * REPLICA_BYTES, 0));
        assert_eq!(full.admit(&name(most), most, false, LIMITS), Err(Refusal::Memory));
        full.settle(10);
        assert_eq!(full.admit(&name(most), 10, true, LIMITS), Ok(()));
        assert_eq!((full.lease.bytes(), full.prepaid_followers()), (11 * OPEN_BYTES, 11));

        let (mut overfull, _) = memory();
        overfull.choose((0..=most).map(|index| (name(index), 0)).collect(), LIMITS);
        assert!(overfull.is_deferred(&name(most)) && !overfull.is_deferred(&name(0)));
    }

    #[test]
    fn only_a_replica_that_has_others_is_charged_as_a_follower() {
        let (mut image, topic_id) = (MetadataImage::empty(), Uuid([7; 16]));
        image.apply(&TopicRecord { name: "t".to_owned(), topic_id, ..Default::default() }.into(), 0).unwrap();
        let (mut memory, _) = memory();
        for (index, replicas) in [vec![1], vec![2, 1], vec![1], vec![2, 3]].into_iter().enumerate() {
            let (is_local, directories) = (replicas.contains(&1), vec![topic_id; replicas.len()]);
            let record = PartitionRecord {
                partition_id: index as i32,
                topic_id,
                replicas,
                directories,
                ..Default::default()
            };
            image.apply(&record.into(), index as i64 + 1).unwrap();
            memory.count_replicated(&image, 1);
            if is_local {
                memory.admit(&name(index), index, false, LIMITS).unwrap();
            }
        }
        assert_eq!((memory.replicated, memory.lease.bytes()), (1, 3 * REPLICA_BYTES + FOLLOWED_BYTES));
    }

    #[test]
    fn startup_takes_the_first_logs_that_fit_with_their_segments() {
        let (mut memory, groups) = memory();
        let segment_bytes = |index| [MIB, 3 * MIB].get(index).copied().unwrap_or(0);
        memory.choose((0..1000).map(|index| (name(index), segment_bytes(index))).collect(), LIMITS);
        assert_eq!([0, 1, 2, 999].map(|index| memory.is_deferred(&name(index))), [false, true, false, true]);
        assert!(groups.available() >= MIB + memory.margin());
        assert_eq!(memory.admit(&name(1), memory.peak_logs, true, LIMITS), Err(Refusal::Memory));
        (0..1000).for_each(|index| memory.forget(&name(index)));
        memory.settle(0);
        assert_eq!(memory.lease.bytes(), 0);
    }
}
