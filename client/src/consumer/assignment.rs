//! The assigned partitions, and the changes to their positions and leaders. It does no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;
use weir_protocol::wire::Uuid;

use super::config::OffsetReset;
use super::decode::{Decoder, Position};
use super::memory::MemoryPool;
use super::partition::{Consumed, Partition, Phase, Stop};
use super::returned::Returned;
use crate::cluster::{Backoff, Cluster, Leadership, Metadata};
use crate::handling::Response;
use crate::{Error, OffsetSpec, Result, TopicPartition};

/// The most errors that are queued for the application's next polls. Further ones are only logged.
const MAX_PENDING_ERRORS: usize = 64;

/// When the consumer looks up the position of a partition that has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lookups {
    AtOnce,
    /// Positions are not looked up until the application polls or asks for one, as in Java. Until then, it may still commit
    /// the offset to start at.
    Deferred,
    /// The application has polled or asked for a position since it last assigned or sought a partition.
    Requested,
}

#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) partitions: BTreeMap<TopicPartition, Partition>,
    /// The round-robin queue of partitions that have records to deliver. A partition with nothing to deliver is dropped when
    /// it reaches the front.
    pub(super) ready: VecDeque<TopicPartition>,
    pub(super) decoder: Decoder,
    pub(super) returned: Returned,
    pub(super) consumed: Consumed,
    /// The partitions whose position the current poll has advanced past offsets without a record to deliver: transaction
    /// markers, aborted records and what compaction has removed. It stays empty unless the consumer follows Java's.
    pub(super) skipped: BTreeSet<TopicPartition>,
    /// The errors that the next polls return.
    pub(super) errors: VecDeque<Error>,
    /// Whether a partition has ever been paused, and so may have kept prefetched data.
    pub(super) has_paused_data: bool,
    /// The longest pause of a partition, or time without a poll, from which the application has returned.
    pub(super) longest_break: Duration,
    /// The longest pause that has ended since the last poll. It counts as a break if the next poll finds the partition resumed.
    pub(super) resumed_after: Duration,
    /// Paused partitions that the current rebalance has revoked. They are paused again if it assigns them
    /// back.
    pub(super) paused_when_revoked: BTreeSet<TopicPartition>,
    /// The partitions that the application has sought since its last poll began. It may still be processing
    /// that poll's records.
    pub(super) sought: BTreeSet<TopicPartition>,
    pub(super) lookups: Lookups,
    pub(super) is_metadata_stale: bool,
    /// Whether a partition was added since the last metadata refresh began.
    pub(super) has_new_partitions: bool,
    /// Why the last metadata refresh failed.
    pub(super) metadata_failure: Option<Error>,
    /// Whether a partition may have been read to its end offset since [`Self::next_end`] last searched for such a partition
    /// and found none.
    pub(super) may_have_end: bool,
    reset: OffsetReset,
    backoff: Backoff,
    /// Counts the bytes that are discarded.
    pub(super) pool: MemoryPool,
    version: u64,
}

impl Assignment {
    pub(super) fn new(reset: OffsetReset, backoff: Backoff, pool: MemoryPool) -> Self {
        Self {
            partitions: BTreeMap::new(),
            ready: VecDeque::new(),
            decoder: Decoder::default(),
            returned: Returned::default(),
            consumed: Consumed::default(),
            skipped: BTreeSet::new(),
            errors: VecDeque::new(),
            has_paused_data: false,
            longest_break: Duration::ZERO,
            resumed_after: Duration::ZERO,
            paused_when_revoked: BTreeSet::new(),
            sought: BTreeSet::new(),
            lookups: Lookups::AtOnce,
            is_metadata_stale: false,
            has_new_partitions: false,
            metadata_failure: None,
            may_have_end: false,
            reset,
            backoff,
            pool,
            version: 0,
        }
    }

    pub(super) fn next_version(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    pub(super) fn get(&self, id: &TopicPartition) -> Result<&Partition> {
        self.partitions.get(id).ok_or_else(|| Error::Usage(format!("{id} is not assigned to this consumer")))
    }

    /// The state of partition `id`, unless its version differs from `version`, which makes the result of a request sent at
    /// that version outdated.
    pub(super) fn current(&mut self, id: &TopicPartition, version: u64) -> Option<&mut Partition> {
        self.partitions.get_mut(id).filter(|partition| partition.version == version)
    }

    pub(super) fn add(&mut self, ids: &[TopicPartition]) {
        let count = self.partitions.len();
        for id in ids {
            let partition = Partition::new(self.next_version(), self.backoff.clone());
            self.partitions.entry(id.clone()).or_insert(partition);
        }
        if self.partitions.len() > count {
            (self.is_metadata_stale, self.has_new_partitions) = (true, true);
            self.defer_lookups();
        }
    }

    /// Records that the application has changed the partition's position.
    pub(super) fn mark_sought(&mut self, id: &TopicPartition) {
        self.sought.insert(id.clone());
        self.defer_lookups();
    }

    fn defer_lookups(&mut self) {
        if self.lookups == Lookups::Requested {
            self.lookups = Lookups::Deferred;
        }
    }

    /// Allows the position lookups that were deferred until the application polls to start, and returns whether they had
    /// been deferred.
    pub(super) fn request_lookups(&mut self) -> bool {
        let was_deferred = self.lookups == Lookups::Deferred;
        if was_deferred {
            self.lookups = Lookups::Requested;
        }
        was_deferred
    }

    pub(super) fn remove(&mut self, ids: &[TopicPartition]) {
        for id in ids {
            self.stop_decoding(id);
            self.pool
                .count_discarded(self.partitions.remove(id).map_or(0, |partition| partition.unread_bytes()));
            self.sought.remove(id);
        }
        self.ready.retain(|id| self.partitions.contains_key(id));
        self.decoder.release_unused();
    }

    /// Removes partitions for a rebalance.
    pub(super) fn revoke(&mut self, ids: &[TopicPartition]) {
        let is_paused =
            |id: &&TopicPartition| self.partitions.get(*id).is_some_and(|p| p.paused_since.is_some());
        self.paused_when_revoked.extend(ids.iter().filter(is_paused).cloned());
        self.remove(ids);
    }

    /// Adds the partitions that a rebalance has assigned.
    pub(super) fn reassign(&mut self, ids: &[TopicPartition]) {
        self.add(ids);
        for id in std::mem::take(&mut self.paused_when_revoked) {
            self.set_paused(&id, true);
        }
    }

    pub(super) fn report(&mut self, error: Error) {
        tracing::debug!(%error, "error for the next poll");
        if self.errors.len() < MAX_PENDING_ERRORS {
            self.errors.push_back(error);
        } else {
            tracing::warn!(%error, "too many errors are queued for the next poll; dropping this one");
        }
    }

    /// Adds the partition to the round-robin queue of partitions that polls take records from, if it has something to
    /// deliver.
    pub(super) fn mark_ready(&mut self, id: &TopicPartition) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        self.has_paused_data |= partition.paused_since.is_some();
        if partition.has_deliverable() && !std::mem::replace(&mut partition.is_ready, true) {
            self.ready.insert(if partition.credit > 0 { 0 } else { self.ready.len() }, id.clone());
        }
    }

    pub(super) fn set_paused(&mut self, id: &TopicPartition, is_paused: bool) {
        let has_data = self.partitions.get(id).is_some_and(|partition| self.has_data(id, partition));
        let Some(partition) = self.partitions.get_mut(id) else { return };
        if let Some(since) = partition.paused_since.filter(|_| !is_paused) {
            self.resumed_after = self.resumed_after.max(since.elapsed());
            if has_data {
                partition.history.resume(since.elapsed());
            }
        } else if is_paused {
            self.resumed_after = Duration::ZERO;
        }
        partition.set_paused(is_paused, Instant::now());
        if is_paused && self.returned.has(id) {
            self.discard(id);
        }
        self.mark_ready(id);
    }

    /// Drops the partition's records that were fetched but not yet delivered to the application.
    pub(super) fn discard(&mut self, id: &TopicPartition) {
        self.stop_decoding(id);
        let version = self.next_version();
        if let Some(partition) = self.partitions.get_mut(id) {
            self.pool.count_discarded(partition.unread_bytes());
            partition.rewind(partition.position.map_or(-1, |position| position.offset), version);
        }
    }

    pub(super) fn is_decoding(&self, id: &TopicPartition) -> bool {
        self.decoder.current().is_some_and(|(current, _)| current == id)
    }

    pub(super) fn is_decoding_unpaused(&self) -> bool {
        let partition = self.decoder.current().and_then(|(id, _)| self.partitions.get(id));
        partition.is_some_and(|partition| partition.paused_since.is_none())
    }

    fn stop_decoding(&mut self, id: &TopicPartition) {
        self.returned.remove(id);
        if self.is_decoding(id) {
            self.pool.count_discarded(self.decoder.unread_bytes());
            self.decoder.interrupt();
        }
    }

    /// Whether any assigned partition is in the fetching phase and not paused.
    pub(super) fn has_active_partition(&self) -> bool {
        (self.partitions.values())
            .any(|partition| partition.phase == Phase::Fetching && partition.paused_since.is_none())
    }

    pub(super) fn has_data(&self, id: &TopicPartition, partition: &Partition) -> bool {
        partition.queued_bytes > 0 || self.returned.has(id) || self.is_decoding(id)
    }

    /// Moves the positions back to where they were before poll number `poll`, so that its records are delivered again.
    pub(super) fn take_back(&mut self, poll: u64) {
        let mut ids = Vec::new();
        for (id, partition) in &mut self.partitions {
            if let Some((_, before)) = partition.before_poll.take_if(|(number, _)| *number == poll) {
                partition.position = Some(before);
                ids.push(id.clone());
            }
        }
        ids.iter().for_each(|id| self.discard(id));
    }

    /// Finds a partition that has been read to an end offset which the application has not been told about, and returns it
    /// with that offset.
    pub(super) fn next_end(&mut self) -> Option<(TopicPartition, i64)> {
        if !self.may_have_end {
            return None;
        }
        let found = self.partitions.iter_mut().find_map(|(id, partition)| {
            let end = partition.end_offset?;
            let is_reached = partition.position?.offset == end
                && partition.phase == Phase::Fetching
                && partition.paused_since.is_none();
            (is_reached && partition.announced_end.replace(end) != Some(end)).then(|| (id.clone(), end))
        });
        self.may_have_end = found.is_some();
        found
    }

    /// Sets the consumer's position in a partition, and the partition's `phase`. If `position` is `None`, the partition has
    /// no position until one is looked up.
    pub(super) fn relocate(&mut self, id: &TopicPartition, position: Option<Position>, phase: Phase) {
        let decoding_bytes = if self.is_decoding(id) { self.decoder.unread_bytes() } else { 0 };
        let Some(partition) = self.partitions.get_mut(id) else { return };
        partition.start_at(position);
        partition.history.seek(partition.unread_bytes() + decoding_bytes);
        partition.awaits_turn = partition.is_ready;
        self.discard(id);
        if let Some(partition) = self.partitions.get_mut(id) {
            partition.phase = if partition.needs_validation() { Phase::Validating } else { phase };
        }
    }

    pub(super) fn seek(&mut self, id: &TopicPartition, position: Position) {
        self.relocate(id, Some(position), Phase::Fetching);
    }

    /// Seeks to `offset`, but keeps the prefetched records if that is already the position, as Java's consumer does.
    pub(super) fn seek_keeping_records(&mut self, id: &TopicPartition, offset: i64) {
        let position = Position { offset, epoch: -1 };
        match self.partitions.get_mut(id) {
            Some(partition)
                if partition.phase == Phase::Fetching
                    && partition.position.is_some_and(|old| old.offset == offset)
                    && !partition.is_caught_up()
                    && !self.returned.has(id) =>
            {
                partition.start_at(Some(position));
            }
            _ => self.seek(id, position),
        }
    }

    /// Marks the partition's position for validation against the leader's log, even if the position already has the leader's
    /// current epoch.
    pub(super) fn verify(&mut self, id: &TopicPartition) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        partition.is_unverified = true;
        if partition.phase == Phase::Fetching && partition.needs_validation() {
            partition.phase = Phase::Validating;
        }
    }

    pub(super) fn seek_to(&mut self, id: &TopicPartition, spec: OffsetSpec) {
        self.relocate(id, None, Phase::Resetting(spec));
    }

    /// Resets a partition's position by `auto.offset.reset`. If that is `none`, the partition stops with `error` instead.
    pub(super) fn reset(&mut self, id: &TopicPartition, error: Error) {
        let spec = match self.reset {
            OffsetReset::Earliest => OffsetSpec::Earliest,
            OffsetReset::Latest => OffsetSpec::Latest,
            OffsetReset::ByDuration(age) => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
                OffsetSpec::Timestamp(now.saturating_sub(age).as_millis() as i64)
            }
            OffsetReset::None => return self.stop(id, Stop::Failed(error)),
        };
        self.seek_to(id, spec);
    }

    /// Handles log truncation: the new leader's log ends or diverges at `end`, before the position.
    pub(super) fn truncate(&mut self, id: &TopicPartition, position: i64, end: Position) {
        let error = Error::LogTruncated { partition: id.clone(), position, divergent_offset: end.offset };
        if self.reset == OffsetReset::None {
            return self.stop(id, Stop::Failed(error));
        }
        tracing::warn!("{error}; resuming at the truncation offset");
        self.seek(id, Position { epoch: -1, ..end });
    }

    pub(super) fn stop(&mut self, id: &TopicPartition, stop: Stop) {
        let version = self.next_version();
        let Some(partition) = self.partitions.get_mut(id) else { return };
        (partition.phase, partition.stop, partition.version) = (Phase::Stopping, Some(stop), version);
        self.mark_ready(id);
    }

    /// Schedules a retry of a partition's request. An error that a retry is unlikely to fix is also reported: once, or for
    /// each attempt if the consumer follows Java's.
    pub(super) fn fail(&mut self, cluster: &Cluster, id: &TopicPartition, version: u64, error: &Error) {
        let (follows_java, reported) = (cluster.follows_java(), error.clone().about(&id.topic));
        let is_repeated = follows_java && !error.is_retriable() && !self.has_error_like(&reported);
        let Some(partition) = self.current(id, version) else { return };
        tracing::debug!(partition = %id, %error, "retrying");
        if is_repeated && partition.phase == Phase::Committed && error.code().is_some() {
            // Reset the retry backoff, because Java's consumer asks the coordinator again in each poll.
            partition.backoff.reset();
        }
        partition.retry_later();
        if partition.phase != Phase::Stopped {
            partition.failure = Some(Box::new(error.clone()));
        }
        partition.preferred_replica = None;
        let code = error.code().unwrap_or(crate::ErrorCode::UNKNOWN_SERVER_ERROR);
        let is_new = !error.is_retriable() && partition.reported.replace(code) != Some(code) && !follows_java;
        self.is_metadata_stale = true;
        if is_repeated
            || is_new && !self.errors.iter().any(|pending| pending.to_string() == error.to_string())
        {
            self.report(reported);
        }
    }

    /// Fetches from `replica` until the given time, or from the leader again.
    pub(super) fn prefer(&mut self, id: &TopicPartition, replica: Option<(i32, Instant)>) {
        let version = self.next_version();
        if let Some(partition) = self.partitions.get_mut(id) {
            (partition.preferred_replica, partition.version) = (replica, version);
        }
    }

    /// Updates the assigned partitions of `topics` from the cluster metadata that was requested for those topics.
    pub(super) fn apply_metadata(
        &mut self,
        cluster: &Cluster,
        metadata: &Metadata,
        topics: &BTreeSet<Arc<str>>,
    ) {
        self.metadata_failure = None;
        let ids: Vec<_> = self.partitions.keys().filter(|id| topics.contains(&id.topic)).cloned().collect();
        for id in &ids {
            let leader = metadata.leader(id).map(|(leadership, _)| leadership);
            let topic_id = metadata.topics.get(&id.topic).map(|topic| topic.id).unwrap_or_default();
            let version = self.next_version();
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let leadership = match leader {
                Ok(leadership) => leadership,
                Err(error) => {
                    let previous = std::mem::replace(&mut partition.leadership.leader, -1);
                    if previous >= 0 || partition.reported.is_none() && partition.backoff.is_fresh() {
                        tracing::warn!("{error}; retrying");
                    }
                    if previous >= 0 {
                        partition.version = version;
                    }
                    let version = partition.version;
                    self.fail(cluster, id, version, &cluster.interpret(Response::MetadataTopic, error));
                    continue;
                }
            };
            if partition
                .preferred_replica
                .is_some_and(|(replica, _)| !metadata.brokers.contains_key(&replica))
            {
                (partition.preferred_replica, partition.version) = (None, version);
            }
            let former_id = std::mem::replace(&mut partition.topic_id, topic_id);
            // A recreated topic is detected only if both topic ids are known. Brokers before Kafka 2.8 have none.
            let is_recreated = former_id != topic_id && ![former_id, topic_id].contains(&Uuid::default());
            // A position of 0 stays valid in a recreated topic, because that is also where the new topic starts.
            let outdated = partition.position.filter(|position| is_recreated && position.offset > 0);
            if former_id != topic_id && partition.leadership != Leadership::NONE {
                // The topic was deleted and created again, so its leader epochs restarted and the remembered epochs are
                // meaningless.
                partition.leadership = Leadership::NONE;
                partition.position.iter_mut().for_each(|position| position.epoch = -1);
            }
            if std::mem::replace(&mut partition.leadership, leadership) != leadership {
                (partition.preferred_replica, partition.retry_at) = (None, None);
                self.change_leader(id);
            }
            if let Some(Position { offset, .. }) = outdated {
                tracing::warn!(partition = %id, offset, "the topic was deleted and created again; applying auto.offset.reset");
                self.relocate(id, None, Phase::Fetching);
                self.partitions
                    .entry(id.clone())
                    .and_modify(|partition| (partition.end_offset, partition.is_recreated) = (None, true));
                self.reset(id, Error::OffsetOutOfRange { partition: id.clone(), offset });
            }
        }
    }

    /// Handles a leader change. Data that was fetched from the old leader may not be in the new leader's log.
    fn change_leader(&mut self, id: &TopicPartition) {
        if self
            .partitions
            .get(id)
            .is_some_and(|partition| partition.position.is_none() && partition.stop.is_some())
        {
            return;
        }
        if self.partitions.get(id).is_some_and(|partition| partition.phase != Phase::Committed) {
            self.discard(id);
        }
        if let Some(partition) = self.partitions.get_mut(id)
            && partition.phase == Phase::Fetching
            && partition.needs_validation()
        {
            partition.phase = Phase::Validating;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::decode::Chunk;
    use super::*;

    #[test]
    fn a_seek_keeps_prefetched_data_only_at_the_position_of_a_readable_partition() {
        for (offset, is_stopped, fetch_offset) in [(5, false, 9), (4, false, 4), (6, false, 6), (5, true, 5)]
        {
            let backoff = Backoff::new(&crate::ClientConfig::new("127.0.0.1:9092"));
            let mut assignment =
                Assignment::new(OffsetReset::None, backoff, MemoryPool::new(1 << 20).unwrap());
            let id = TopicPartition::new("t", 0);
            assignment.add(std::slice::from_ref(&id));
            assignment.seek(&id, Position { offset: 5, epoch: -1 });
            let chunk = Chunk { spans: VecDeque::new(), end: Position { offset: 9, epoch: 0 } };
            assignment.partitions.get_mut(&id).unwrap().push(chunk);
            if is_stopped {
                assignment.stop(&id, Stop::OutOfRange);
            }
            assignment.seek_keeping_records(&id, offset);
            let partition = &assignment.partitions[&id];
            assert_eq!((partition.phase, partition.fetch_offset), (Phase::Fetching, fetch_offset));
        }
    }
}
