//! The consumer as the language bindings need it. Not part of the stable API.
//!
//! Their applications call the consumer from inside its callbacks, so all but polling works on a shared handle, [`Control`].

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;
pub use weir_budget::parse_size;

use super::assignment::{Assignment, Lookups};
use super::decode::Position;
use super::partition::{Partition, Phase};
use super::poll::{Limits, Polling};
use super::{
    Consumer, ConsumerConfig, ConsumerHandle, MAX_POLL_RECORDS, MemoryLimit, MemoryPool, RebalanceListener,
    Record,
};
pub use crate::cluster::{Activity, Connections, Measure, Statistics, Subject};
pub use crate::cluster::{BrokerInfo, ClusterInfo, PartitionInfo, TopicInfo};
use crate::cluster::{Cluster, retry};
use crate::group::Subscription;
pub use crate::group::{Assignments, GroupMember, Host, Hosting, Leave};
pub use crate::handling::Handling;
use crate::{ClientConfig, Error, OAuthToken, OffsetSpec, Offsets, Result, TopicPartition};

/// Where reading continues in a partition that is assigned or sought.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// Keep the partition's current position. A new partition starts at its committed offset.
    Keep,
    /// Start reading at the group's committed offset.
    Committed,
    /// Start reading at the log start offset.
    Beginning,
    /// Start reading at the end of the log.
    End,
    /// This many offsets before the end of the log, but not before offset 0.
    Tail(i64),
    /// Start reading at the given offset.
    Offset {
        /// The offset of the next record to read.
        offset: i64,
        /// The leader epoch of the record before `offset`, to detect log truncation.
        leader_epoch: Option<i32>,
    },
}

/// Which topics a consumer subscribes to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selection {
    /// Subscribes to the topics with these names. An invalid name makes a later poll fail.
    Topics(Vec<String>),
    /// The topics whose whole name matches the regular expression, except internal topics.
    Regex(String),
    /// The consumer subscribes to the topics that the language binding selects in [`Host::match_topics`].
    Matched,
}

/// An assigned partition at one instant.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionState {
    /// The topic and partition that this state describes.
    pub partition: TopicPartition,
    /// The consumer's position, which is the offset of the next record to read from the partition.
    pub position: Option<i64>,
    /// The leader epoch of the record just before the consumer's position in this partition.
    pub leader_epoch: Option<i32>,
    /// Whether the consumer's position in this partition has advanced since the assignment or the last seek.
    pub has_consumed: bool,
    /// Whether the partition's position is being validated against the leader's log, which may change the position.
    pub is_validating: bool,
    /// Whether the partition is paused.
    pub is_paused: bool,
    /// The log start offset as of the last fetch.
    pub log_start_offset: Option<i64>,
    /// The high watermark as of the last fetch, or the last stable offset under `read_committed`.
    pub end_offset: Option<i64>,
    /// The consumer's lag: the number of offsets from its position to the partition's end offset.
    pub lag: Option<i64>,
    /// The consumer's lead: the number of offsets from the log start offset to its position.
    pub lead: Option<i64>,
    /// The leader's id, or -1.
    pub leader: i32,
    /// The follower from which the partition is fetched, if any (KIP-392).
    pub preferred_replica: Option<i32>,
    /// The memory of the partition's prefetched batches.
    pub queued_bytes: usize,
    /// The number of records delivered since the partition was assigned.
    pub records_consumed: u64,
    /// The uncompressed size of the delivered records.
    pub bytes_consumed: u64,
}

impl PartitionState {
    fn new(id: &TopicPartition, partition: &Partition) -> Self {
        let position = partition.position.map(|position| position.offset);
        let distance = |from: Option<i64>, to: Option<i64>| Some(to?.saturating_sub(from?).max(0));
        Self {
            partition: id.clone(),
            position,
            leader_epoch: partition.position.map(|position| position.epoch).filter(|epoch| *epoch >= 0),
            has_consumed: position.is_some_and(|offset| offset > partition.start_offset),
            is_validating: partition.phase == Phase::Validating,
            is_paused: partition.paused_since.is_some(),
            log_start_offset: partition.log_start_offset,
            end_offset: partition.end_offset,
            lag: distance(position, partition.end_offset),
            lead: distance(partition.log_start_offset, position),
            leader: partition.leadership.leader,
            preferred_replica: partition.preferred_replica.map(|(replica, _)| replica),
            queued_bytes: partition.queued_bytes,
            records_consumed: partition.consumed.records,
            bytes_consumed: partition.consumed.bytes,
        }
    }
}

/// A consumer's counts of delivered records and of fetches since it was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Totals {
    /// The number of delivered records.
    pub records: u64,
    /// The uncompressed size of the delivered records.
    pub bytes: u64,
    /// The number of Fetch responses.
    pub fetches: u64,
}

/// The policy for when the consumer fetches again from a partition that still has prefetched batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Prefetch {
    /// A partition is fetched again whenever it holds less than its share of the consumer's prefetched bytes.
    Share,
    /// A partition is fetched again only when its last queued batches are being read. It then has about one fetch at a time,
    /// as in Kafka's consumer.
    OneFetch,
}

/// Changes the options in a consumer's `config` that consumers, producers and admin clients have in common.
pub fn with_client(
    mut config: ConsumerConfig,
    change: impl FnOnce(ClientConfig) -> ClientConfig,
) -> ConsumerConfig {
    config.client = change(config.client);
    config
}

/// What a token callback returns to fail the authentication with `reason`. An error of the callback would be retried instead.
pub fn failed_token(reason: String) -> OAuthToken {
    OAuthToken::failed(reason)
}

/// Gives the consumer a pool of its `buffer.memory` that borrows from `limit`. Its errors call the limit by the `name` of the user's
/// setting.
pub fn with_limit(config: ConsumerConfig, limit: &MemoryLimit, name: &'static str) -> Result<ConsumerConfig> {
    let pool = limit.named_pool(config.buffer_memory, name)?;
    Ok(config.memory_pool(pool))
}

/// A limit of `pool_bytes` that is part of the `configured_bytes` which the user has set. Its warning refers to the latter.
pub fn partial_limit(configured_bytes: usize, pool_bytes: usize) -> Result<MemoryLimit> {
    MemoryLimit::part_of(configured_bytes, pool_bytes)
}

/// The half of an embedded consumer that polls. Dropping it stops the consumer.
#[derive(Debug)]
pub struct Reader {
    consumer: Consumer,
    announces_ends: bool,
}

/// The partition and its end offset, if the last poll returned without a record because it reached the end of that
/// partition.
pub type End = Option<(TopicPartition, i64)>;

impl Reader {
    /// Like [`Consumer::connect_lazy`]. The listener is told of every rebalance, and is never continued in the background.
    pub fn start(
        config: ConsumerConfig,
        hosting: Hosting,
        listener: impl RebalanceListener,
        announces_ends: bool,
    ) -> Result<Self> {
        // Java's clients before 4.0 commit with an empty group id.
        let group_id = config.group_id.clone().filter(|id| !id.is_empty());
        ConsumerConfig { group_id, ..config.clone() }.validate()?;
        let pool = config.pool.clone().map_or_else(|| MemoryPool::new(config.buffer_memory), Ok)?;
        let cluster = Cluster::new(config.client.clone())?;
        let mut consumer = Consumer::start(config, cluster, pool, Some(hosting));
        consumer.shared.state.lock().is_hosted = true;
        consumer.set_rebalance_listener(listener);
        Ok(Self { consumer, announces_ends })
    }

    /// Defers the lookup of fetch positions until the application polls or asks for a position, as Java's consumer does.
    pub fn defer_lookups(&self) {
        self.consumer.shared.state.lock().assignment.lookups = Lookups::Deferred;
    }

    /// The handle for all operations other than polling.
    pub fn control(&self) -> Control {
        Control(self.consumer.handle())
    }

    /// Like [`Consumer::poll`], but puts the result into `records`, which must be empty. It stops after the record with
    /// which the total size reaches `max_bytes`.
    pub async fn poll(
        &mut self,
        records: &mut Vec<Record>,
        max_records: usize,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<End> {
        let limits = self.limits(max_records, max_bytes);
        let Consumer { poller, handle, .. } = &mut self.consumer;
        poller.poll(&handle.shared, records, limits, timeout).await?;
        Ok(poller.end.take())
    }

    /// Polls like [`poll`](Self::poll), but does not wait, runs no step of a rebalance and needs no Tokio runtime.
    pub fn try_poll(
        &mut self,
        records: &mut Vec<Record>,
        max_records: usize,
        max_bytes: usize,
    ) -> Result<End> {
        let limits = self.limits(max_records, max_bytes);
        let Consumer { poller, handle, .. } = &mut self.consumer;
        poller.try_poll(&handle.shared, records, limits)?;
        Ok(poller.end.take())
    }

    /// Makes each poll stop after `bytes`. The caller takes the rest of it with [`next_round`](Self::next_round), and so need not hold
    /// all its records at once.
    pub fn poll_in_rounds(&mut self, bytes: usize) {
        self.consumer.poller.round_bytes = bytes;
    }

    /// Whether the last poll has records left for [`Self::next_round`].
    pub fn has_next_round(&self) -> bool {
        self.consumer.poller.has_next_round()
    }

    /// Replaces `records`, which are the last round of a poll, with its next round. It does not wait, so that round can be empty.
    pub fn next_round(&mut self, records: &mut Vec<Record>) {
        let Consumer { poller, handle, .. } = &mut self.consumer;
        poller.next_round(&handle.shared, records);
    }

    /// Runs the current step of a rebalance until it finishes or would have to wait.
    pub fn advance(&mut self) {
        self.consumer.shared.run_step().now_or_never();
    }

    fn limits(&self, records: usize, bytes: usize) -> Limits {
        let records = records.clamp(1, MAX_POLL_RECORDS as usize);
        Limits { records, bytes: bytes.max(1), announces_ends: self.announces_ends }
    }
}

/// The half of an embedded consumer that does everything except polling. The binding decides whether a
/// subscription and a manual assignment exclude each other.
#[derive(Debug, Clone)]
pub struct Control(ConsumerHandle);

impl Deref for Control {
    type Target = ConsumerHandle;

    fn deref(&self) -> &ConsumerHandle {
        &self.0
    }
}

impl Control {
    /// Sets when partitions are prefetched (`rule`), and limits the prefetched data to `bytes` even if `buffer.memory`
    /// allows more. Less than 1 MiB means 1 MiB.
    pub fn limit_prefetch(&self, rule: Prefetch, bytes: usize) {
        self.shared.state.lock().keeps_one_fetch = rule == Prefetch::OneFetch;
        self.shared.account.limit_prefetch(bytes.max(1 << 20));
    }

    /// Whether the consumer has a `group.id`.
    pub fn has_group(&self) -> bool {
        self.group.is_some()
    }

    /// The offsets to commit on close. They are empty unless `group.id` and `enable.auto.commit` are set.
    pub fn final_offsets(&self) -> Offsets {
        if !self.has_group() || !self.shared.config.enable_auto_commit {
            return Offsets::new();
        }
        let offsets = self.committable();
        self.shared.state.lock().without_missing_topics(offsets)
    }

    /// Replaces the subscription. The consumer joins at its next poll.
    pub fn subscribe(&self, selection: Selection) -> Result<()> {
        self.group("subscribe")?.subscribe(match selection {
            Selection::Topics(names) => Subscription::Unchecked(names.into_iter().map(Arc::from).collect()),
            Selection::Regex(pattern) => Subscription::Pattern(pattern),
            Selection::Matched => Subscription::Matched,
        })
    }

    /// The topics that the subscription last resolved to.
    pub fn subscribed_topics(&self) -> Vec<Arc<str>> {
        self.group.as_ref().map(|group| group.topics()).unwrap_or_default()
    }

    /// Makes a member of a classic group join again.
    pub fn rejoin(&self) -> Result<()> {
        self.group("enforce a rebalance").map(|group| group.rejoin())
    }

    /// Stops reading the partitions in `removed`, and starts reading those in `added`. The consumer group is not told of the
    /// change.
    pub fn reassign(&self, removed: &[TopicPartition], added: &[(TopicPartition, Start)]) -> Result<()> {
        for (id, start) in added {
            if id.topic.is_empty() || id.partition < 0 {
                let TopicPartition { topic, partition } = id;
                return Err(Error::Usage(format!(
                    "{topic:?} partition {partition} is not a valid partition"
                )));
            }
            check_start(id, *start)?;
        }
        self.update(|assignment| {
            assignment.remove(removed);
            assignment.add(&Vec::from_iter(added.iter().map(|(id, _)| id.clone())));
            for (id, start) in added.iter().filter(|(_, start)| *start != Start::Keep) {
                move_to(assignment, id, *start);
                assignment.mark_sought(id);
            }
            Ok(())
        })
    }

    /// Seeks an assigned partition to `start`.
    pub fn move_to(&self, partition: &TopicPartition, start: Start) -> Result<()> {
        check_start(partition, start)?;
        self.seek_each(std::slice::from_ref(partition), |assignment, id| {
            match start {
                Start::Offset { offset, leader_epoch: None } if self.shared.cluster.follows_java() => {
                    assignment.seek_keeping_records(id, offset);
                }
                _ => move_to(assignment, id, start),
            }
            assignment.verify(id);
        })
    }

    /// Gives `records` back, so that the next polls deliver them again. They must be the last records that the latest poll
    /// delivered from their partitions, in the same order.
    pub fn give_back(&self, records: Vec<Record>) {
        let poll = self.shared.state.lock().polls;
        self.shared.update(|assignment| assignment.give_back(records, poll));
    }

    /// Moves the positions back before all records of the latest poll, which are then fetched again.
    pub fn take_back(&self) {
        self.shared.take_back();
    }

    /// Like [`ConsumerHandle::position`], but without a timeout. It fails if the offset lookup gets an error that a retry is
    /// unlikely to fix.
    pub async fn wait_for_position(&self, id: &TopicPartition) -> Result<i64> {
        loop {
            self.shared.request_lookups();
            let changed = self.shared.changed.notified();
            let (failure, is_validating) = {
                let state = self.shared.state.lock();
                let partition = state.assignment.partitions.get(id);
                let is_validating = partition.is_some_and(|found| found.phase == Phase::Validating);
                let partition = partition.filter(|found| found.position.is_none() || is_validating);
                let failure = partition.and_then(|partition| partition.failure.as_deref());
                let failure = failure.or(partition.and(state.assignment.metadata_failure.as_ref()));
                (failure.map(|error| error.clone().about(&id.topic)), is_validating)
            };
            if let Some(error) = failure.filter(|error| !error.is_retriable()) {
                return Err(error);
            }
            if !is_validating && let Some(result) = self.position(id).now_or_never() {
                return result;
            }
            changed.await;
        }
    }

    /// Returns the first of `partitions` that is not assigned to this consumer. A partition that was paused when it was
    /// revoked counts as assigned.
    pub fn first_unassigned<'a>(&self, partitions: &'a [TopicPartition]) -> Option<&'a TopicPartition> {
        let state = self.shared.state.lock();
        let Assignment { partitions: assigned, paused_when_revoked, .. } = &state.assignment;
        partitions.iter().find(|id| !assigned.contains_key(id) && !paused_when_revoked.contains(id))
    }

    /// The state of the partition `id`, if it is assigned.
    pub fn partition_state(&self, id: &TopicPartition) -> Option<PartitionState> {
        self.shared.state.lock().assignment.partitions.get(id).map(|found| PartitionState::new(id, found))
    }

    /// The partitions whose position the last poll has advanced past offsets without a record, such as transaction markers.
    /// With [`Hosting::follows_java`] that ends a poll, even if it has no records (KAFKA-12980). Otherwise there are none.
    pub fn skipped(&self) -> Vec<PartitionState> {
        let state = self.shared.state.lock();
        let advanced = |id| {
            let partition = state.assignment.partitions.get(id)?;
            let (_, before) = partition.before_poll?;
            (partition.position?.offset > before.offset).then(|| PartitionState::new(id, partition))
        };
        state.assignment.skipped.iter().filter_map(advanced).collect()
    }

    /// The states of all assigned partitions.
    pub fn partition_states(&self) -> Vec<PartitionState> {
        let state = self.shared.state.lock();
        state.assignment.partitions.iter().map(|(id, partition)| PartitionState::new(id, partition)).collect()
    }

    /// The metrics of the consumer's connections and requests.
    pub fn activity(&self) -> &Activity {
        self.shared.cluster.activity()
    }

    /// The consumer's counts of delivered records, their bytes and Fetch responses.
    pub fn totals(&self) -> Totals {
        let state = self.shared.state.lock();
        let consumed = state.assignment.consumed;
        Totals { records: consumed.records, bytes: consumed.bytes, fetches: state.fetches }
    }

    /// Returns the error that has stopped an assigned partition until the application seeks, if there is one. Paused
    /// partitions are ignored.
    pub fn stopping_error(&self) -> Option<Error> {
        let state = self.shared.state.lock();
        (state.assignment.partitions.values())
            .filter(|partition| partition.phase == Phase::Stopped && partition.paused_since.is_none())
            .find_map(|partition| partition.failure.as_deref().cloned())
    }

    /// The offsets that [`ConsumerHandle::commit`] would commit.
    pub fn committable(&self) -> Offsets {
        self.shared.stored().unwrap_or_else(|| self.positions())
    }

    /// Fetches the cluster metadata for `topics`, or for all topics if it is `None`, with retries.
    pub async fn cluster_info(&self, topics: Option<&[String]>) -> Result<ClusterInfo> {
        let (cluster, config) = (&self.shared.cluster, &self.shared.config);
        let auto_create = config.allow_auto_create_topics && topics.is_some();
        retry(cluster, "loading metadata", || cluster.info(topics, auto_create)).await
    }

    /// Replaces the `sasl.username` and `sasl.password` that the consumer uses for its future SASL logins.
    pub fn set_credentials(&self, username: &str, password: &str) -> Result<()> {
        self.shared.cluster.set_credentials(username, password)
    }

    /// Revokes the partitions that the group assigned, without a commit, leaves the group, and drops all other partitions.
    /// `deadline` limits leaving the group, but not the rebalance listener. No poll may run meanwhile.
    pub async fn depart(&self, leave: Leave, deadline: Instant) {
        let _polling = Polling::begin(&self.shared);
        if let Some(group) = &self.group {
            self.shared.with_steps(group.depart_by(leave, deadline)).await;
        }
        self.shared.update(|assignment| {
            assignment.remove(&Vec::from_iter(assignment.partitions.keys().cloned()));
            assignment.paused_when_revoked = BTreeSet::new();
            assignment.errors.clear();
        });
    }

    /// Ends the background tasks and frees the prefetched data.
    pub fn shut_down(&self) {
        self.shared.close();
        if let Some(group) = &self.group {
            group.abort();
        }
    }
}

fn check_start(id: &TopicPartition, start: Start) -> Result<()> {
    match start {
        Start::Offset { offset: offset @ ..0, .. } => {
            Err(Error::Usage(format!("cannot seek {id} to the negative offset {offset}")))
        }
        _ => Ok(()),
    }
}

fn move_to(assignment: &mut Assignment, id: &TopicPartition, start: Start) {
    match start {
        Start::Keep => {}
        Start::Committed => assignment.relocate(id, None, Phase::Committed),
        Start::Beginning => assignment.seek_to(id, OffsetSpec::Earliest),
        Start::End => assignment.seek_to(id, OffsetSpec::Latest),
        Start::Tail(count) => {
            assignment.seek_to(id, OffsetSpec::Latest);
            assignment.partitions.entry(id.clone()).and_modify(|partition| partition.tail = count.max(0));
        }
        Start::Offset { offset, leader_epoch } => {
            assignment.seek(id, Position { offset, epoch: leader_epoch.unwrap_or(-1) });
        }
    }
}
