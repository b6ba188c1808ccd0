//! Produces to and consumes from `__remote_log_metadata` in a cluster. Requests go to each partition's leader, even if that
//! is this broker.
//!
//! Each tiered log has its own read position in that topic, so any logs can catch up at any time, even concurrently. Only
//! committed records are consumed, and nothing else changes a log's table of remote segments.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use weir_budget::{Budget, Holder, Lease};
use weir_metadata::image::TopicImage;
use weir_metadata::properties::tiering::METADATA_TOPIC;
use weir_protocol::messages::k01_fetch::{FetchPartition, FetchTopic};
use weir_protocol::messages::k02_list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use weir_protocol::messages::k23_offset_for_leader_epoch::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use weir_protocol::messages::{
    ApiKey, ErrorCode, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use weir_protocol::records::{BatchHeader, READ_WINDOW_BYTES};
use weir_protocol::wire::Uuid;
use weir_tier::metadata::record::{self, Change, DECODE_FACTOR};
use weir_tier::metadata::{PartitionId, metadata_partition};

use super::restore::LeaderStart;
use super::{RemoteLog, TaskError, batch_of, unavailable};
use crate::net::peer::{PeerError, PeerRequest, PeerResponse, Peers, produce};
use crate::replica::replay::{StoredBatch, for_each_batch_in};
use crate::runtime::lease_with_timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the leader waits for its followers; less than [`REQUEST_TIMEOUT`].
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(12);
/// The size of one fetch from the remote log metadata topic, which holds about 300 records.
const FETCH_BYTES: i32 = 64 * 1024;
/// Metadata record values up to this size are decoded without a lease, within the fixed memory of the tiered storage tasks.
const SMALL_VALUE_BYTES: usize = 1024;
const CONSUMER: i32 = -1;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// A partition of the metadata topic and its leader.
#[derive(Clone, Copy)]
struct MetadataPartition {
    topic_id: Uuid,
    index: i32,
    leader: i32,
    leader_epoch: i32,
}

impl MetadataPartition {
    /// Returns a response's entry for this metadata partition. Fails if the entry is missing or has an error code.
    fn checked<T>(&self, partition: Option<T>, code: impl Fn(&T) -> ErrorCode) -> Result<T, TaskError> {
        let Self { index, leader, .. } = self;
        let partition = partition.ok_or_else(|| {
            unavailable(format_args!("broker {leader} omitted partition {index} from its response"))
        })?;
        match code(&partition) {
            ErrorCode::NONE => Ok(partition),
            ErrorCode::TOPIC_AUTHORIZATION_FAILED => Err(unavailable(format_args!(
                "broker {leader} denies access; allow this broker's principal to read and write the topic"
            ))),
            code => Err(unavailable(format_args!(
                "broker {leader} responded with {code:?} for partition {index}"
            ))),
        }
    }
}

pub(super) struct MetadataClient {
    peers: Peers,
    /// The connections for querying the epochs of a partition that this broker follows.
    as_follower: Peers,
    node_id: i32,
    /// The memory budget for requests to the remote log metadata topic, and for the batch that is being read.
    work: Budget,
    /// The memory budget for the tables of remote segments.
    segment_memory: Budget,
    /// The configured partition count of `__remote_log_metadata` (`remote.log.metadata.topic.num.partitions`).
    configured_partitions: i32,
    /// The metadata of the `__remote_log_metadata` topic, or `None` until that topic exists.
    pub(super) topic: ArcSwapOption<TopicImage>,
}

impl MetadataClient {
    pub(super) fn new(
        peers: Peers,
        node_id: i32,
        work: Budget,
        segment_memory: Budget,
        configured_partitions: i32,
    ) -> Self {
        Self {
            as_follower: peers.for_fetchers(),
            peers,
            node_id,
            work,
            segment_memory,
            configured_partitions,
            topic: ArcSwapOption::empty(),
        }
    }

    async fn lease(&self, bytes: usize) -> Result<Lease, PeerError> {
        Ok(lease_with_timeout(&self.work, bytes as u64, Holder::new("remote log metadata", 0)).await?)
    }

    async fn call<R: PeerRequest>(
        &self,
        node_id: i32,
        request: &R,
    ) -> Result<PeerResponse<R::Response>, PeerError> {
        let peers = if R::KEY == ApiKey::OffsetForLeaderEpoch { &self.as_follower } else { &self.peers };
        // Box the future of this request, so that it does not enlarge the future of every tiered storage task.
        let call = Box::pin(peers.call(node_id, request, REQUEST_TIMEOUT));
        let _lease = self.lease(size_of_val(&*call)).await?;
        call.await
    }

    /// The index of the partition that has the records of `remote`; `None` until the topic exists.
    pub(super) fn index_of(&self, remote: &RemoteLog) -> Option<i32> {
        // Ignore the metadata topic's partitions beyond the configured count: they were added later and have none of the
        // records.
        let count = self.partition_count()?.min(self.configured_partitions);
        let first = *remote.home.get_or_init(|| metadata_partition(&remote.id, count));
        Some(remote.state.lock().replay.second_home.unwrap_or(first))
    }

    fn partition_count(&self) -> Option<i32> {
        Some(self.topic.load().as_ref()?.partitions().len() as i32).filter(|count| *count > 0)
    }

    /// Checks that `__remote_log_metadata` has the configured partition count, as Kafka does at startup. The count decides
    /// which partition holds each log's records, so it must never change.
    pub(super) fn check_partition_count(&self) -> Result<(), TaskError> {
        match self.partition_count().filter(|count| *count != self.configured_partitions) {
            Some(actual) => Err(TaskError::PartitionCount { actual, configured: self.configured_partitions }),
            None => Ok(()),
        }
    }

    /// Checks that a log's first remote segment record goes to the metadata partition in which every broker will look for
    /// it.
    fn check_first_record(&self, remote: &RemoteLog, home: MetadataPartition) -> Result<(), TaskError> {
        self.check_partition_count()?;
        if home.index != metadata_partition(&remote.id, self.configured_partitions) {
            return Err(unavailable("its partition count has changed; restart this broker"));
        }
        Ok(())
    }

    fn metadata_partition_of(&self, remote: &RemoteLog) -> Result<MetadataPartition, TaskError> {
        let found = self.index_of(remote).zip(self.topic.load_full());
        let (index, topic) = found.ok_or_else(|| {
            unavailable("it does not exist; check rlmm.config.remote.log.metadata.topic.replication.factor")
        })?;
        let state = topic.partition(index).filter(|state| state.leader >= 0);
        let state = state.ok_or_else(|| unavailable(format_args!("its partition {index} has no leader")))?;
        Ok(MetadataPartition {
            topic_id: topic.id(),
            index,
            leader: state.leader,
            leader_epoch: state.leader_epoch,
        })
    }

    /// Produces `changes` with acks=all and reads them back. After an error they may or may not be committed.
    pub(super) async fn write(&self, remote: &Arc<RemoteLog>, changes: &[Change]) -> Result<(), TaskError> {
        if changes.iter().any(|change| matches!(change, Change::Added(..))) {
            // Check first that the table of remote segments has memory for the new segment: a table that cannot take its own
            // record would never see the deletions after it. The table may double while it grows.
            let bytes = 4096 + 80 * remote.state.lock().table.iter().len() as u64;
            self.segment_memory.try_lease(bytes, Holder::new("remote segments", 0))?;
        }
        let home = self.metadata_partition_of(remote)?;
        if !remote.state.lock().replay.has_records {
            self.check_first_record(remote, home)?;
        }
        let batch = batch_of(&remote.id, changes, self.node_id, |id| remote.custom_metadata(id))?;
        let request = produce::request(METADATA_TOPIC, home.topic_id, home.index, batch, PRODUCE_TIMEOUT);
        let end = {
            let response = self.call(home.leader, &request).await.map_err(unavailable)?;
            let partition = produce::partition_result(&response);
            home.checked(partition, |it| it.error_code)?.base_offset.saturating_add(changes.len() as i64)
        };
        self.catch_up_one(remote).await?;
        if remote.state.lock().replay.position < end {
            return Err(unavailable("its leader does not return the records that it acknowledged"));
        }
        Ok(())
    }

    /// Brings the table of remote segments of one log up to date, as [`Self::catch_up`] does for several.
    pub(super) async fn catch_up_one(&self, remote: &Arc<RemoteLog>) -> Result<(), TaskError> {
        let mut refusal = Ok(());
        self.catch_up(&mut vec![Arc::clone(remote)], |_, error| refusal = Err(error)).await?;
        refusal
    }

    /// Updates `logs` with every remote log metadata record that was committed before this call. The logs must share a
    /// metadata partition. A log that cannot apply one of its records is removed from the list and passed to `refused`.
    pub(super) async fn catch_up(
        &self,
        logs: &mut Vec<Arc<RemoteLog>>,
        mut refused: impl FnMut(&RemoteLog, TaskError),
    ) -> Result<(), TaskError> {
        let Some(first) = logs.first() else { return Ok(()) };
        let home = self.metadata_partition_of(first)?;
        self.read_to_end(home, logs, &mut refused).await?;
        // Earlier weir versions chose a record's metadata partition by the topic's actual partition count, not the
        // configured one, so records may be in another partition.
        let Some(count) = self.partition_count().filter(|count| *count > self.configured_partitions) else {
            return Ok(());
        };
        let mut moved = BTreeMap::<_, Vec<_>>::new();
        for remote in std::mem::take(logs) {
            let second = metadata_partition(&remote.id, count);
            if second != home.index {
                remote.state.lock().replay.try_second_home(second);
            }
            match self.index_of(&remote).filter(|index| *index != home.index) {
                Some(index) => moved.entry(index).or_default().push(remote),
                None => logs.push(remote),
            }
        }
        for mut group in moved.into_values() {
            let outcome = match self.metadata_partition_of(&group[0]) {
                Ok(home) => self.read_to_end(home, &mut group, &mut refused).await,
                Err(error) => Err(error),
            };
            match outcome {
                Ok(()) => logs.append(&mut group),
                Err(error) => {
                    let reason = match error {
                        TaskError::Metadata(reason) => reason,
                        other => other.to_string(),
                    };
                    group.iter().for_each(|remote| refused(remote, unavailable(&reason)));
                }
            }
        }
        logs.sort_unstable_by_key(|remote| remote.key());
        Ok(())
    }

    /// Reads one partition of the remote log metadata topic to its end, as [`Self::catch_up`] does for each partition.
    async fn read_to_end(
        &self,
        home: MetadataPartition,
        logs: &mut Vec<Arc<RemoteLog>>,
        refused: &mut impl FnMut(&RemoteLog, TaskError),
    ) -> Result<(), TaskError> {
        if logs.iter().any(|remote| self.index_of(remote) != Some(home.index)) {
            // The caller grouped `logs` under the wrong metadata partition: the metadata topic had no partitions then, or a
            // log has since moved to its fallback metadata partition.
            return Err(unavailable("it was just created or repartitioned"));
        }
        logs.sort_unstable_by_key(|remote| remote.key());
        let position = |remote: &Arc<RemoteLog>| remote.state.lock().replay.position_in(home.index);
        let furthest = logs.iter().filter_map(position).max().unwrap_or(0);
        // Get the end offset with ListOffsets: unlike the high watermark in a Fetch response, it is never behind what a
        // previous leader committed (KIP-207).
        let end = self.list_offset(home, LATEST).await?;
        if furthest > end {
            tracing::warn!(
                partition = home.index,
                end,
                read_to = furthest,
                "{METADATA_TOPIC} has lost committed records; reading it again"
            );
            logs.iter().for_each(|remote| remote.state.lock().replay.restart());
        }
        while let Some(from) = logs.iter().filter_map(position).min().filter(|from| *from < end) {
            let window = self.lease(READ_WINDOW_BYTES).await.map_err(unavailable)?;
            let response = self.call(home.leader, &fetch_request(home, from)).await.map_err(unavailable)?;
            let partition = response.responses.first().and_then(|topic| topic.partitions.first());
            let next = if partition.is_some_and(|it| it.error_code == ErrorCode::OFFSET_OUT_OF_RANGE) {
                drop(response);
                self.list_offset(home, EARLIEST).await?
            } else {
                let records = home.checked(partition, |it| it.error_code)?.records.as_deref();
                self.apply_all(home, (records.unwrap_or_default(), window), from, logs, refused)?
            };
            if next <= from {
                return Err(unavailable(format_args!(
                    "its partition {} has no record at offset {from}",
                    home.index
                )));
            }
            for remote in logs.iter() {
                let replay = &mut remote.state.lock().replay;
                if replay.position_in(home.index).is_some() {
                    replay.advance(from, next);
                }
            }
        }
        Ok(())
    }

    /// Applies the complete batches that were fetched from `__remote_log_metadata`, starting at offset `from`. Returns the
    /// offset after the last of them.
    fn apply_all(
        &self,
        home: MetadataPartition,
        (bytes, mut lease): (&[u8], Lease),
        from: i64,
        logs: &mut Vec<Arc<RemoteLog>>,
        refused: &mut impl FnMut(&RemoteLog, TaskError),
    ) -> Result<i64, TaskError> {
        let (what, holder) = (format!("partition {}", home.index), Holder::new("remote log metadata", 0));
        let mut next = from;
        let each = |batch: &StoredBatch| {
            next = next.max(batch.header.next_offset());
            if batch.header.is_control() {
                return Ok(());
            }
            batch.for_each_record(&what, |view| -> Result<(), TaskError> {
                let value = view.value.unwrap_or_default();
                let cover = || self.work.try_lease((value.len() * DECODE_FACTOR) as u64, holder);
                let _lease = (value.len() > SMALL_VALUE_BYTES).then(cover).transpose()?;
                let decoded = record::decode(value)
                    .map_err(|error| unavailable(format_args!("{what} at offset {}: {error}", view.offset)));
                let Some(mut record) = decoded? else { return Ok(()) };
                if let Change::Added(segment, _) = &mut record.change {
                    segment.is_foreign = record.broker_id != self.node_id;
                }
                let key = (record.partition.topic_id, record.partition.partition);
                if let Ok(at) = logs.binary_search_by_key(&key, |remote| remote.key())
                    && let Err(error) = logs[at].apply(record, (home.index, from), view.offset, &batch.header)
                {
                    refused(&logs.remove(at), error);
                }
                Ok(())
            })
        };
        let read = |out: &mut [u8], at: u64| bytes.get(at as usize..).unwrap_or_default().read_exact(out);
        let reserve = |bytes| lease.try_cover(bytes).map_err(TaskError::from);
        for_each_batch_in(&read, whole_batches_bytes(bytes) as u64, &what, reserve, each)?;
        Ok(next)
    }

    async fn list_offset(&self, home: MetadataPartition, timestamp: i64) -> Result<i64, TaskError> {
        let partition = ListOffsetsPartition {
            partition_index: home.index,
            current_leader_epoch: home.leader_epoch,
            timestamp,
            ..Default::default()
        };
        let topic = ListOffsetsTopic {
            name: METADATA_TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = ListOffsetsRequest { replica_id: CONSUMER, topics: vec![topic], ..Default::default() };
        let response = self.call(home.leader, &request).await.map_err(unavailable)?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        Ok(home.checked(partition, |it| it.error_code)?.offset)
    }

    /// Asks a tiered partition's leader for its largest epoch up to `epoch`, and for the offset at which that ends.
    pub(super) async fn end_of_epoch(
        &self,
        id: &PartitionId,
        leader: LeaderStart,
        epoch: i32,
    ) -> Result<(i32, i64), TaskError> {
        let partition = OffsetForLeaderPartition {
            partition: id.partition,
            current_leader_epoch: leader.leader_epoch,
            leader_epoch: epoch,
            ..Default::default()
        };
        let topic = OffsetForLeaderTopic {
            topic: id.topic.to_string(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = OffsetForLeaderEpochRequest {
            replica_id: self.node_id,
            topics: vec![topic],
            ..Default::default()
        };
        let failed = |reason: String| TaskError::Restore(format!("OffsetForLeaderEpoch failed: {reason}"));
        let response = self.call(leader.node_id, &request).await;
        let response = response.map_err(|error| failed(error.to_string()))?;
        match response.topics.first().and_then(|topic| topic.partitions.first()) {
            Some(found) if found.error_code == ErrorCode::NONE => Ok((found.leader_epoch, found.end_offset)),
            Some(found) => Err(failed(format!("{:?}", found.error_code))),
            None => Err(failed("the response has no partition".to_owned())),
        }
    }
}

fn fetch_request(home: MetadataPartition, fetch_offset: i64) -> FetchRequest {
    let partition = FetchPartition {
        partition: home.index,
        current_leader_epoch: home.leader_epoch,
        fetch_offset,
        partition_max_bytes: FETCH_BYTES,
        ..Default::default()
    };
    let topic = FetchTopic {
        topic: METADATA_TOPIC.to_owned(),
        topic_id: home.topic_id,
        partitions: vec![partition],
        ..Default::default()
    };
    FetchRequest {
        replica_id: CONSUMER,
        max_wait_ms: 0,
        max_bytes: FETCH_BYTES,
        session_epoch: -1,
        topics: vec![topic],
        ..Default::default()
    }
}

/// The length of the whole batches in `bytes`, because a fetch response may end within a batch. A malformed header is
/// included, so that the reader reports it.
fn whole_batches_bytes(bytes: &[u8]) -> usize {
    let mut end = 0;
    loop {
        match BatchHeader::parse_prefix(&bytes[end..]) {
            Some(Ok(header)) if header.size_bytes() <= bytes.len() - end => end += header.size_bytes(),
            Some(Err(_)) => return bytes.len(),
            _ => return end,
        }
    }
}

#[cfg(test)]
mod tests {
    use weir_tier::metadata::SegmentState;

    use super::*;

    #[test]
    fn a_response_cut_anywhere_yields_its_whole_batches() {
        let id = PartitionId::new("t".into(), Uuid([1; 16]), 0);
        let batch =
            batch_of(&id, &[Change::Moved(Uuid([2; 16]), SegmentState::CopyFinished)], 1, |_| None).unwrap();
        let three = batch.repeat(3);
        for length in 0..=three.len() {
            assert_eq!(whole_batches_bytes(&three[..length]), length / batch.len() * batch.len());
        }
    }
}
