//! Applies a Fetch response of version 4 to 16 to the consumer as it arrives. Input is untrusted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weir_net::{Frame, FrameError};
use weir_protocol::messages::ErrorCode;
use weir_rpc::fetch::{PartitionHeader, ResponseStream, Watchdog};

use super::aborted::{Aborted, MAX_ABORTED};
use super::batches::BatchReader;
use super::session::{TOPIC_ID_VERSION, Wanted};
use crate::cluster::{Leadership, Measure, address_of};
use crate::consumer::memory::{Grant, Link};
use crate::consumer::partition::Stop;
use crate::consumer::shared::Shared;
use crate::handling::Response;
use crate::{Error, IsolationLevel, TopicPartition};

#[derive(Debug, Default)]
pub(in crate::consumer) struct Summary {
    pub(super) throttle_time_ms: i32,
    pub(super) error: ErrorCode,
    pub(super) session_id: i32,
    /// Whether the fetch offset of any partition advanced.
    pub(super) has_progress: bool,
    /// The size of all records, and of a batch of the first partition that has any.
    pub(super) records_bytes: usize,
    pub(super) first_batch_bytes: usize,
    /// The number of partitions that have records.
    pub(super) served: usize,
}

pub(in crate::consumer) struct ResponseParser<'a, 'g> {
    pub(in crate::consumer) shared: &'a Shared,
    pub(in crate::consumer) wanted: &'a BTreeMap<TopicPartition, Wanted>,
    pub(in crate::consumer) grant: &'a mut Grant<'g>,
    pub(in crate::consumer) watchdog: &'a Watchdog,
    pub(in crate::consumer) link: &'a mut Link,
    pub(in crate::consumer) version: i16,
}

impl ResponseParser<'_, '_> {
    pub(in crate::consumer) async fn parse(mut self, frame: &mut Frame<'_>) -> Result<Summary, FrameError> {
        let mut stream = ResponseStream::begin(frame, self.version).await?;
        let ResponseStream { throttle_time_ms, error, session_id, .. } = stream;
        let mut summary = Summary { throttle_time_ms, error, session_id, ..Summary::default() };
        let max_aborted = if self.is_committed() { MAX_ABORTED } else { 0 };
        let mut fetched = BTreeMap::<Arc<str>, (u64, u64)>::new();
        let (mut names, mut leaders) = (BTreeMap::new(), BTreeMap::new());
        for (id, wanted) in self.wanted.iter().filter(|_| self.version >= TOPIC_ID_VERSION) {
            names.insert(wanted.topic_id, &id.topic);
        }
        while let Some(header) = stream.next_partition(frame, max_aborted).await? {
            let topic = names.get(&stream.topic_id).copied().or(stream.topic.as_ref());
            let id = TopicPartition::new(topic.cloned().unwrap_or_default(), header.index);
            let is_first = summary.records_bytes == 0;
            let has_moved =
                matches!(header.error, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH);
            summary.records_bytes += header.records_bytes;
            summary.served += usize::from(header.records_bytes > 0);
            if let Some((id, wanted)) = self.wanted.get_key_value(&id) {
                let fetched = fetched.entry(id.topic.clone()).or_default();
                summary.has_progress |= self.partition(frame, id, wanted, header, is_first, fetched).await?;
                if is_first {
                    summary.first_batch_bytes = self.link.batch_bytes;
                }
            }
            let tags = stream.end_partition(frame, self.watchdog).await?;
            // Without a topic id, the epoch could belong to an earlier topic of that name.
            if let Some((leader, epoch)) = tags.current_leader
                && has_moved
                && self.version >= TOPIC_ID_VERSION
                && self.wanted.contains_key(&id)
            {
                leaders.insert(id, Leadership { leader, epoch });
                if !self.shared.cluster.metadata().brokers.contains_key(&leader) {
                    stream.wanted_endpoint = Some(leader);
                }
            }
        }
        if !leaders.is_empty() {
            self.follow(&leaders, stream.wanted_endpoint.zip(stream.endpoint));
        }
        let activity = self.shared.cluster.activity();
        activity.record_time(Measure::Throttle, Duration::from_millis(throttle_time_ms.max(0) as u64));
        activity.record_fetched(fetched);
        Ok(summary)
    }

    /// Moves partitions to the `leaders` that the response has named, one of which may be a new `broker` (KIP-951).
    fn follow(&self, leaders: &BTreeMap<TopicPartition, Leadership>, broker: Option<(i32, (String, i32))>) {
        let cluster = &self.shared.cluster;
        let metadata = cluster.amend(|metadata| {
            metadata.brokers.extend(broker.map(|(id, (host, port))| (id, address_of(&host, port))));
            leaders.iter().for_each(|(id, named)| metadata.follow(id, self.wanted[id].topic_id, *named));
        });
        let is_followed = |(id, named): &(&TopicPartition, &Leadership)| {
            metadata.leader(id).is_ok_and(|(it, _)| it == **named)
        };
        let topics = BTreeSet::from_iter(leaders.iter().filter(is_followed).map(|(id, _)| id.topic.clone()));
        self.shared.update(|assignment| assignment.apply_metadata(cluster, &metadata, &topics));
    }

    fn is_committed(&self) -> bool {
        self.shared.config.isolation_level == IsolationLevel::ReadCommitted
    }

    /// Applies one partition's part of a Fetch response, and returns whether its fetch offset advanced. It may leave records
    /// unread. It adds the size and the number of the received records to `fetched`.
    async fn partition(
        &mut self,
        frame: &mut Frame<'_>,
        id: &TopicPartition,
        wanted: &Wanted,
        header: PartitionHeader,
        is_first: bool,
        fetched: &mut (u64, u64),
    ) -> Result<bool, FrameError> {
        if !self.accept(id, wanted, &header) || header.records_bytes == 0 {
            if header.records_bytes > 0 {
                self.shared.account.pool.count_discarded(header.records_bytes);
            }
            return Ok(false);
        }
        let aborted = if self.is_committed() { header.aborted } else { Some(Vec::new()) };
        let mut reader = BatchReader::new(self.shared, id, wanted, self.grant, self.watchdog, self.link);
        match aborted.map(Aborted::new) {
            Some(aborted) => {
                let was_empty = {
                    let assignment = &self.shared.state.lock().assignment;
                    assignment.partitions.get(id).is_some_and(|it| assignment.load(id, it).held_bytes == 0)
                };
                let result = reader.read(frame, header.records_bytes, aborted, is_first).await;
                *fetched = (fetched.0 + reader.record_bytes, fetched.1 + reader.records);
                if let Some(partition) = self.shared.state.lock().assignment.current(id, wanted.version) {
                    partition.history.receive(reader.receipt, was_empty, partition.is_fetched());
                }
                result
            }
            None => {
                let reason = format!(
                    "the response lists over {MAX_ABORTED} aborted transactions; lower max.partition.fetch.bytes"
                );
                reader.fail(wanted.offset, reason);
                Ok(false)
            }
        }
    }

    /// Applies a partition's header from the Fetch response, and returns whether its records should be read.
    fn accept(&self, id: &TopicPartition, wanted: &Wanted, header: &PartitionHeader) -> bool {
        let shared = self.shared;
        let mut state = shared.state.lock();
        // If a response lists a partition twice, the second entry is ignored, because the partition's fetch offset has moved
        // by then.
        let current = state
            .assignment
            .current(id, wanted.version)
            .filter(|partition| partition.fetch_offset == wanted.offset);
        let Some(partition) = current else { return false };
        let is_redirected = header.preferred_replica >= 0 && header.preferred_replica != partition.source();
        if header.error.is_ok() {
            partition.succeeded();
            partition.log_start_offset = Some(header.log_start_offset).filter(|offset| *offset >= 0);
            let end_offset =
                if self.is_committed() { header.last_stable_offset } else { header.high_watermark };
            let has_new_end = end_offset >= 0 && partition.end_offset.replace(end_offset) != Some(end_offset);
            if !is_redirected {
                if has_new_end && header.records_bytes == 0 {
                    state.assignment.may_have_end = true;
                    shared.deliverable.notify_waiters();
                }
                return true;
            }
        }
        let is_from_leader = partition.source() == partition.leadership.leader;
        let is_hosted = state.is_hosted;
        drop(state);
        let is_reachable = shared.cluster.metadata().brokers.contains_key(&header.preferred_replica);
        shared.update(|assignment| match header.error {
            _ if assignment.current(id, wanted.version).is_none() => {}
            ErrorCode::NONE if is_reachable => {
                let until = crate::cluster::deadline(shared.config.client.metadata_max_age);
                assignment.prefer(id, Some((header.preferred_replica, until)));
            }
            // OFFSET_OUT_OF_RANGE counts only if it comes from the leader, because a follower may merely be lagging.
            ErrorCode::OFFSET_OUT_OF_RANGE if is_from_leader => assignment.stop(id, Stop::OutOfRange),
            // The bindings instead report each attempt, as the consumers that they replace do.
            ErrorCode::CORRUPT_MESSAGE if is_from_leader && !is_hosted => {
                let reason = format!("the broker has found its copy corrupt ({})", header.error);
                let (partition, base_offset, last_offset) = (id.clone(), wanted.offset, wanted.offset);
                assignment.stop(
                    id,
                    Stop::Failed(Error::UnreadableBatch { partition, base_offset, last_offset, reason }),
                );
            }
            code => {
                let code = match code {
                    ErrorCode::NONE | ErrorCode::OFFSET_OUT_OF_RANGE => ErrorCode::REPLICA_NOT_AVAILABLE,
                    code => code,
                };
                let error = Error::broker(format!("fetching {id} at offset {}", wanted.offset), code, None);
                let error = match shared.cluster.interpret(Response::FetchPartition, error) {
                    error if shared.cluster.follows_java() => error,
                    error if is_hosted && code != ErrorCode::CORRUPT_MESSAGE => error,
                    error => error.reported_if_java_does(),
                };
                assignment.fail(&shared.cluster, id, wanted.version, &error);
            }
        });
        false
    }
}
