//! Finds a new offset for partitions that cannot be fetched at their log end, concurrently with the fetches of the other
//! partitions.
//!
//! An empty log has no epoch by which its leader could detect a divergence. After an unclean election, the leader may hold
//! other records below its start. Such a log therefore starts no later than the leader's, unless the controller vouches for it.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weir_protocol::messages::{ErrorCode, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use weir_replication::fetch_offset::{Cause, FollowerLog};
use weir_replication::follower::{self, Reset as Decision};
use weir_storage::{Log, StorageError};

use super::records::{Failure, Target};
use super::{Assignment, Context, Key, log_start};
use crate::net::peer::Peers;
use crate::replica::remote::LeaderStart;
use crate::runtime::now_ms;

const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;

impl Assignment {
    pub(super) fn follower_log(&self) -> FollowerLog {
        let partition = &self.partition;
        let log_end = partition.log_end_offset().get();
        // The epoch is read before the log start, so that a log that retention empties meanwhile is seen as empty.
        let last_epoch = partition.epoch_for_offset(log_end - 1);
        FollowerLog {
            log_start: partition.log_start_offset().get(),
            local_start: partition.local_start_offset(),
            high_watermark: partition.high_watermark().get(),
            log_end,
            last_epoch,
            unverified_gap: partition.log().unverified_gap(),
            awaits_sync: partition.log().is_end_unsettled() || log_start::is_due(partition),
            is_electable: self.is_electable,
        }
    }

    /// Returns the reason, if any, why a replica that its leader has not checked yet must not fetch at its log end offset.
    pub(super) fn reset_cause(&self) -> Option<Cause> {
        if self.is_electable {
            // A replica that may become the leader must keep all that it has.
            self.partition.log().forget_unverified_gap();
        }
        self.follower_log().fetch_offset(false).err()
    }
}

#[derive(Debug)]
pub(super) struct Reset {
    pub(super) assignment: Assignment,
    pub(super) log_end: i64,
    pub(super) cause: Cause,
}

/// One fetcher's queue of partitions that need a new fetch offset. They are reset one at a time.
#[derive(Default)]
pub(super) struct Resets {
    queue: Mutex<Queue>,
    added: Notify,
}

#[derive(Default)]
struct Queue {
    waiting: BTreeMap<Key, Reset>,
    /// The partition whose reset is in progress, unless that reset was cancelled.
    running: Option<Key>,
    results: HashMap<Key, Result<(), Failure>>,
    /// The last partition whose reset failed and is being retried, and the reason.
    repeated: Option<(Key, String)>,
}

impl Resets {
    pub(super) fn add(&self, key: Key, reset: Reset) {
        self.queue.lock().waiting.insert(key, reset);
        self.added.notify_one();
    }

    /// Cancels the offset reset of a follower's partition and drops its result. A reset that is already running changes
    /// nothing once the leader epoch has changed.
    pub(super) fn cancel(&self, key: Key) {
        let mut queue = self.queue.lock();
        queue.waiting.remove(&key);
        queue.results.remove(&key);
        queue.running.take_if(|running| *running == key);
        queue.repeated.take_if(|(repeated, _)| *repeated == key);
    }

    /// Why the reset of a follower's log is being retried, if it is.
    pub(super) fn failure(&self) -> Option<String> {
        self.queue.lock().repeated.as_ref().map(|(_, reason)| reason.clone())
    }

    pub(super) fn is_busy(&self) -> bool {
        let queue = self.queue.lock();
        queue.running.is_some() || !queue.waiting.is_empty() || !queue.results.is_empty()
    }

    pub(super) fn take_results(&self) -> HashMap<Key, Result<(), Failure>> {
        std::mem::take(&mut self.queue.lock().results)
    }

    pub(super) async fn run(&self, context: &Context) {
        // Resets run round-robin, so that one that keeps failing slowly does not starve the others.
        let mut last = Key::default();
        loop {
            let Some(reset) = self.begin_after(&mut last) else {
                self.added.notified().await;
                continue;
            };
            let result = Box::pin(reset.run(context)).await;
            // Repeat a failed reset of a log that has no leader epoch, because continuing to fetch could join two different
            // logs.
            let must_repeat =
                matches!(reset.cause, Cause::NoEpoch | Cause::Empty | Cause::Gap(_)) && result.is_err();
            if must_repeat {
                tokio::time::sleep(context.settings.pause(u8::MAX)).await;
            }
            let mut queue = self.queue.lock();
            match (queue.running.take(), result) {
                (Some(key), Err(failure)) if must_repeat => {
                    queue.repeated = Some((key, format!("{}: {failure}", reset.assignment.partition.name())));
                    queue.waiting.insert(key, reset);
                }
                (Some(key), result) => {
                    queue.repeated.take_if(|(repeated, _)| *repeated == key);
                    queue.results.insert(key, result);
                }
                (None, _) => {}
            }
        }
    }

    fn begin_after(&self, last: &mut Key) -> Option<Reset> {
        let mut queue = self.queue.lock();
        let later = queue.waiting.range(*last..).find(|(key, _)| *key != last);
        *last = *later.or(queue.waiting.first_key_value())?.0;
        queue.running = Some(*last);
        queue.waiting.remove(last)
    }
}

impl Reset {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let Assignment { partition, leader, leader_epoch, .. } = &self.assignment;
        let mut target = Target { assignment: &self.assignment, log_end: self.log_end };
        if log_start::is_due(partition) {
            target.blocking(|_| log_start::persist(partition)).await?;
        }
        let (offset, why) = match self.cause {
            Cause::Unsynced => return Ok(target.blocking(|log| log.settle_end(now_ms())).await?),
            Cause::Empty => (self.log_end, "it is empty"),
            Cause::NoEpoch => (partition.high_watermark().get(), "its last batch has no leader epoch"),
            Cause::Gap(gap) => (gap, "a crash may have lost records between two of its segments"),
            Cause::OutOfRange => {
                let (end, start) = (self.list(context, LATEST).await?, self.list(context, EARLIEST).await?);
                match follower::out_of_range(self.log_end, start, end) {
                    Decision::Truncate(offset) => (offset, "the leader's log is shorter"),
                    Decision::Restart(offset) => (offset, "the leader has deleted its next record"),
                    Decision::Retry => return Err(Failure::Refused(ErrorCode::OFFSET_OUT_OF_RANGE)),
                }
            }
            Cause::Tiered => {
                let off = "the leader has its next record only in remote storage; set remote.log.storage.system.enable=true";
                let remote = context.remote.as_ref().ok_or_else(|| Failure::Other(off.to_owned()))?;
                let start = LeaderStart {
                    node_id: *leader,
                    leader_epoch: *leader_epoch,
                    log_start_offset: self.list(context, EARLIEST).await?,
                    local_start_offset: self.list(context, EARLIEST_LOCAL).await?,
                };
                let restored = remote.restore_follower(partition, start).await;
                return restored.map(drop).map_err(|error| Failure::Other(error.to_string()));
            }
        };
        if self.assignment.follower_log().is_unverifiable_at(offset) {
            let start = self.list(context, EARLIEST).await?;
            if start < offset {
                tracing::info!(partition = %partition.name(), offset, start, "restarting an empty log at the leader's log start");
                target.blocking(|log| log.truncate_fully_and_start_at(start, now_ms())).await?;
                return Ok(());
            }
        }
        Ok(target.blocking(|log| truncate(log, offset, why)).await?)
    }

    async fn list(&self, context: &Context, timestamp: i64) -> Result<i64, Failure> {
        list_offset(
            &self.assignment,
            &context.peers,
            context.settings.node_id,
            timestamp,
            context.settings.timeout,
        )
        .await
    }
}

/// Asks the partition's leader for an offset, as the follower `node_id`.
pub(super) async fn list_offset(
    assignment: &Assignment,
    peers: &Peers,
    node_id: i32,
    timestamp: i64,
    timeout: Duration,
) -> Result<i64, Failure> {
    let Assignment { partition, leader, leader_epoch, .. } = assignment;
    let partitions = vec![ListOffsetsPartition {
        partition_index: partition.index(),
        current_leader_epoch: *leader_epoch,
        timestamp,
        ..Default::default()
    }];
    let topic =
        ListOffsetsTopic { name: partition.name().topic().to_owned(), partitions, ..Default::default() };
    let request = ListOffsetsRequest { replica_id: node_id, topics: vec![topic], ..Default::default() };
    let response = peers.call(*leader, &request, timeout).await;
    let response = response.map_err(|error| Failure::Other(error.to_string()))?;
    match response.topics.first().and_then(|topic| topic.partitions.first()) {
        Some(found) if !found.error_code.is_ok() => Err(Failure::Refused(found.error_code)),
        Some(found) if found.offset >= 0 => Ok(found.offset),
        _ => Err(Failure::Other(format!("the leader's ListOffsets has no offset for {timestamp}"))),
    }
}

/// Truncates the log to `offset`. An offset outside the local segments empties the log.
pub(super) fn truncate(log: &Log, offset: i64, why: &str) -> Result<(), StorageError> {
    let (partition, log_end) = (log.topic_partition(), log.log_end_offset().get());
    let high_watermark = log.high_watermark().get();
    if offset < high_watermark {
        tracing::warn!(%partition, offset, high_watermark, log_end, "truncating committed records: {why}");
    } else if offset != log_end {
        tracing::info!(%partition, offset, log_end, "truncating the log: {why}");
    }
    if (log.local_start_offset()..=log_end).contains(&offset) {
        log.truncate_to(offset, now_ms()).map(drop)
    } else {
        log.truncate_fully_and_start_at(offset, now_ms())
    }
}
