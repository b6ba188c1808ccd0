//! The requests that give a partition a valid position: its committed offset, a reset, and validation after a leader change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weir_protocol::messages::{
    ErrorCode, OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use weir_protocol::wire::Uuid;

use super::assignment::Assignment;
use super::decode::Position;
use super::partition::{Partition, Phase};
use super::shared::Shared;
use crate::cluster::Address;
use crate::error::check;
use crate::group::Group;
use crate::handling::Response;
use crate::partition::by_topic;
use crate::{Error, OffsetSpec, Result, TopicPartition};

/// The longest time for which a rebalance waits while [`confirm_topics`] checks whether topics were deleted and created
/// again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// A snapshot of a partition's state from when the lookup of its position began.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) id: TopicPartition,
    pub(super) version: u64,
    pub(super) leader_epoch: i32,
    pub(super) phase: Phase,
    pub(super) position: Option<Position>,
}

/// Applies each lookup's result to its partition, unless the partition's state has changed since the lookup began.
fn apply<T>(
    shared: &Shared,
    targets: &[Target],
    results: Result<Vec<Result<T>>>,
    succeed: impl Fn(&mut Assignment, &Target, T),
) {
    let results = results.unwrap_or_else(|error| targets.iter().map(|_| Err(error.clone())).collect());
    shared.update(|assignment| {
        for (target, result) in targets.iter().zip(results) {
            let Some(partition) = assignment.current(&target.id, target.version) else { continue };
            partition.lookup = None;
            match result {
                Ok(value) => {
                    partition.succeeded();
                    succeed(assignment, target, value);
                }
                Err(error) => assignment.fail(&shared.cluster, &target.id, target.version, &error),
            }
        }
    });
}

pub(super) async fn committed(shared: Arc<Shared>, group: Option<Group>, targets: Vec<Target>) {
    let ids: Vec<_> = targets.iter().map(|target| target.id.clone()).collect();
    let results = starts(&shared, group, &ids).await.map(|starts| starts.into_iter().map(Ok).collect());
    apply(&shared, &targets, results, |assignment, Target { id, .. }, start| match start {
        Start::Committed(position) => {
            assignment.seek(id, position);
            if shared.cluster.follows_java() {
                assignment.verify(id);
            }
        }
        Start::End => assignment.seek_to(id, OffsetSpec::Latest),
        Start::Reset => assignment.reset(id, Error::NoOffset(id.clone())),
    });
}

/// Where a newly assigned partition starts.
enum Start {
    Committed(Position),
    /// `auto.offset.reset` is unset, and nothing shows that the group has read anything before.
    End,
    Reset,
}

async fn starts(shared: &Shared, group: Option<Group>, ids: &[TopicPartition]) -> Result<Vec<Start>> {
    let is_unset = shared.config.auto_offset_reset.is_none();
    let (mut offsets, mut new) = (BTreeMap::new(), BTreeSet::new());
    if let Some(group) = group {
        offsets = group.committed(ids).await?;
        if is_unset && ids.iter().any(|id| !offsets.contains_key(id)) {
            new.extend(group.new_partitions(ids).await?);
        }
    }
    let start = |id| match offsets.get(id) {
        Some(it) => Start::Committed(Position { offset: it.offset, epoch: it.leader_epoch.unwrap_or(-1) }),
        None if is_unset && !new.contains(id) => Start::End,
        None => Start::Reset,
    };
    Ok(ids.iter().map(start).collect())
}

pub(super) async fn reset(shared: Arc<Shared>, leader: Address, targets: Vec<Target>) {
    let lookup = |target: &Target| match target.phase {
        Phase::Resetting(spec) => (target.id.clone(), target.leader_epoch, spec),
        _ => (target.id.clone(), target.leader_epoch, OffsetSpec::Latest),
    };
    let lookups: Vec<_> = targets.iter().map(lookup).collect();
    let results = shared.cluster.list_offsets_at(&leader, &lookups, shared.config.isolation_level).await;
    apply(&shared, &targets, results, |assignment, target, listed| match (listed, target.phase) {
        (Some(listed), _) => {
            tracing::debug!(partition = %target.id, offset = listed.offset, "reset the position");
            let tail = assignment.get(&target.id).map_or(0, |partition| partition.tail);
            assignment
                .seek(&target.id, Position { offset: listed.offset.saturating_sub(tail).max(0), epoch: -1 });
        }
        (None, Phase::Resetting(OffsetSpec::Timestamp(_))) => {
            assignment.seek_to(&target.id, OffsetSpec::Latest)
        }
        (None, _) => {
            let error =
                Error::broker(format!("resetting {}", target.id), ErrorCode::OFFSET_NOT_AVAILABLE, None);
            assignment.fail(&shared.cluster, &target.id, target.version, &error);
        }
    });
}

pub(super) async fn validate(shared: Arc<Shared>, leader: Address, targets: Vec<Target>) {
    let results = match end_offsets(&shared, &leader, &targets).await {
        // Before Kafka 2.3, consumers cannot send OffsetForLeaderEpoch, so the position is accepted as it is.
        Err(Error::Unsupported(_)) => Ok(targets.iter().map(|target| Ok(target.position)).collect()),
        results => results,
    };
    apply(&shared, &targets, results, |assignment, target, end| {
        let Some(partition) = assignment.current(&target.id, target.version) else { return };
        match (target.position, end) {
            (Some(position), Some(end)) if end.offset < position.offset => {
                assignment.truncate(&target.id, position.offset, end)
            }
            // Accept the position, even if retention has made the leader forget its epoch. The leader still rejects a fetch
            // outside its log.
            _ => (partition.phase, partition.is_unverified) = (Phase::Fetching, false),
        }
    });
}

/// Resets the positions in topics that were deleted and created again, before those positions are committed for the last
/// time. A partition that is paused or fully prefetched sends no fetch that would reveal the new topic.
pub(super) async fn confirm_topics(shared: Arc<Shared>) {
    let is_at_risk = |it: &Partition| {
        it.is_recreated || it.topic_id != Uuid::default() && it.position.is_some_and(|at| at.offset > 0)
    };
    let topics: BTreeSet<_> = (shared.state.lock().assignment.partitions.iter())
        .filter(|(_, partition)| is_at_risk(partition))
        .map(|(id, _)| id.topic.clone())
        .collect();
    if topics.is_empty() {
        return;
    }
    let confirm = async {
        let Ok(metadata) = shared.cluster.refresh(&topics, false).await else { return };
        shared.update(|assignment| assignment.apply_metadata(&shared.cluster, &metadata, &topics));
        let is_resetting = |it: &Partition| it.is_recreated && matches!(it.phase, Phase::Resetting(_));
        loop {
            let changed = shared.changed.notified();
            if !shared.state.lock().assignment.partitions.values().any(is_resetting) {
                return;
            }
            changed.await;
        }
    };
    let _ = tokio::time::timeout(CONFIRM_TIMEOUT.min(shared.config.client.request_timeout), confirm).await;
}

/// Asks the leader, for each position, at which offset that position's leader epoch ends in its log.
async fn end_offsets(
    shared: &Shared,
    leader: &Address,
    targets: &[Target],
) -> Result<Vec<Result<Option<Position>>>> {
    let partitions = targets.iter().map(|target| {
        let entry = OffsetForLeaderPartition {
            partition: target.id.partition,
            current_leader_epoch: target.leader_epoch,
            leader_epoch: target.position.map_or(-1, |position| position.epoch),
            ..Default::default()
        };
        (target.id.topic.clone(), entry)
    });
    let topics = by_topic(partitions).into_iter();
    let topics = topics
        .map(|(topic, partitions)| OffsetForLeaderTopic { topic, partitions, ..Default::default() })
        .collect();
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics, ..Default::default() };
    let response = shared.cluster.call(leader, |_| request).await?;
    let found: BTreeMap<_, _> = (response.topics.iter())
        .flat_map(|topic| topic.partitions.iter().map(|entry| ((&*topic.topic, entry.partition), entry)))
        .collect();
    let result = |Target { id, .. }: &Target| {
        let context = || format!("validating the position of {id}");
        let entry = (found.get(&(&*id.topic, id.partition)))
            .ok_or_else(|| Error::broker(context(), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None))?;
        check(entry.error_code, context)
            .map_err(|error| shared.cluster.interpret(Response::OffsetForLeaderEpoch, error))?;
        let is_known = entry.end_offset >= 0 && entry.leader_epoch >= 0;
        Ok(is_known.then_some(Position { offset: entry.end_offset, epoch: entry.leader_epoch }))
    };
    Ok(targets.iter().map(result).collect())
}
