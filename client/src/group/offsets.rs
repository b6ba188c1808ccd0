//! OffsetFetch and OffsetCommit.

use std::sync::Arc;

use weir_protocol::messages::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestTopic,
};

use super::GroupMetadata;
use super::coordinator::Coordinator;
use crate::cluster::{Cluster, retry};
use crate::handling::Response;
use crate::partition::by_topic;
use crate::{Error, ErrorCode, OffsetAndMetadata, Offsets, Result, TopicPartition};

/// The committed offsets of `partitions`, or of all partitions. Those without one are left out. With `require_stable`, it
/// waits for transactions that have offsets pending (Kafka 2.5 or newer). It retries for `default.api.timeout.ms`.
pub(crate) async fn fetch(
    cluster: &Cluster,
    group_id: &str,
    partitions: Option<&[TopicPartition]>,
    require_stable: bool,
) -> Result<Offsets> {
    fetch_from(&Coordinator::new(cluster, group_id), partitions, require_stable).await
}

pub(crate) fn validate(offsets: &Offsets) -> Result<()> {
    match offsets.iter().find(|(_, position)| position.offset < 0) {
        Some((partition, position)) => Err(Error::Usage(format!(
            "cannot commit the negative offset {} for {partition}",
            position.offset
        ))),
        None => Ok(()),
    }
}

pub(super) async fn fetch_from(
    coordinator: &Coordinator,
    partitions: Option<&[TopicPartition]>,
    require_stable: bool,
) -> Result<Offsets> {
    if partitions.is_some_and(<[_]>::is_empty) {
        return Ok(Offsets::new());
    }
    let attempt = || fetch_once(coordinator, partitions, require_stable);
    retry(&coordinator.cluster, "fetching committed offsets", attempt).await
}

async fn fetch_once(
    coordinator: &Coordinator,
    partitions: Option<&[TopicPartition]>,
    require_stable: bool,
) -> Result<Offsets> {
    let topics = partitions.map(|partitions| {
        by_topic(partitions.iter().map(|partition| (partition.topic.clone(), partition.partition)))
            .into_iter()
            .map(|(name, partition_indexes)| OffsetFetchRequestTopic {
                name,
                partition_indexes,
                ..Default::default()
            })
            .collect()
    });
    let request = |version| OffsetFetchRequest {
        group_id: coordinator.group_id.clone(),
        topics,
        require_stable: require_stable && version >= 7,
        ..Default::default()
    };
    let response = coordinator.call(request).await?;
    let mut offsets = Offsets::new();
    if response.error_code == ErrorCode::GROUP_ID_NOT_FOUND && !coordinator.cluster.follows_java() {
        return Ok(offsets);
    }
    coordinator.check_in(Response::OffsetFetch, response.error_code, "fetching the offsets of", None)?;
    for topic in response.topics {
        let name: Arc<str> = topic.name.into();
        for entry in topic.partitions {
            let partition = TopicPartition::new(name.clone(), entry.partition_index);
            if !entry.error_code.is_ok() {
                coordinator
                    .check_in(
                        Response::OffsetFetchPartition,
                        entry.error_code,
                        &format!("fetching the offset of {partition} in"),
                        None,
                    )
                    .map_err(|error| error.about(&name))?;
            }
            if entry.committed_offset >= 0 {
                let position = OffsetAndMetadata {
                    offset: entry.committed_offset,
                    leader_epoch: Some(entry.committed_leader_epoch).filter(|epoch| *epoch >= 0),
                    metadata: entry.metadata.unwrap_or_default(),
                };
                offsets.insert(partition, position);
            }
        }
    }
    Ok(offsets)
}

pub(crate) fn commit_request<'a>(
    identity: &GroupMetadata,
    offsets: impl IntoIterator<Item = (&'a TopicPartition, &'a OffsetAndMetadata)>,
) -> OffsetCommitRequest {
    let entries = offsets.into_iter().map(|(partition, position)| {
        let entry = OffsetCommitRequestPartition {
            partition_index: partition.partition,
            committed_offset: position.offset,
            committed_leader_epoch: position.leader_epoch.unwrap_or(-1),
            committed_metadata: Some(position.metadata.clone()),
            ..Default::default()
        };
        (partition.topic.clone(), entry)
    });
    OffsetCommitRequest {
        group_id: identity.group_id.clone(),
        generation_id_or_member_epoch: identity.generation_id,
        member_id: identity.member_id.clone(),
        group_instance_id: identity.group_instance_id.clone(),
        topics: by_topic(entries)
            .into_iter()
            .map(|(name, partitions)| OffsetCommitRequestTopic { name, partitions, ..Default::default() })
            .collect(),
        ..Default::default()
    }
}

pub(super) async fn commit_once(
    coordinator: &Coordinator,
    identity: &GroupMetadata,
    offsets: &Offsets,
) -> Result<()> {
    if offsets.is_empty() {
        return Ok(());
    }
    let request = commit_request(identity, offsets);
    let response = coordinator.call(|_| request).await?;
    // Report UNKNOWN_TOPIC_OR_PARTITION only if there is no other error. It affects only its own partition, and must not
    // hide an error that concerns the others.
    let failure = (response.topics.iter())
        .flat_map(|topic| topic.partitions.iter().map(move |entry| (topic, entry)))
        .filter(|(_, entry)| !entry.error_code.is_ok())
        .min_by_key(|(_, entry)| entry.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let Some((topic, entry)) = failure else { return Ok(()) };
    let partition = TopicPartition::new(topic.name.as_str(), entry.partition_index);
    coordinator
        .check_in(
            Response::OffsetCommit,
            entry.error_code,
            &format!("committing the offset of {partition} in"),
            None,
        )
        .map_err(|error| error.about(&partition.topic))
}
