//! Splits a commit into refused and accepted partitions, and merges their results in Kafka's order.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use smallvec::SmallVec;
use weir_coordinator::{OffsetCommitPartition, OffsetCommitTopic};
use weir_metadata::acl::{Operation, Resource};
use weir_metadata::image::{MetadataImage, TopicImage};
use weir_protocol::messages::ErrorCode;
use weir_protocol::messages::k08_offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use weir_protocol::wire::Uuid;

use crate::api::request::Request;
use crate::security::authorizer::Access;

/// From this version on, topics are identified by id.
const FIRST_BY_ID: i16 = 10;

pub(super) struct SplitCommit {
    /// The results of the partitions that are denied or do not exist.
    pub(super) refused: Vec<OffsetCommitResponseTopic>,
    /// The results of the other partitions, still without the coordinator's error codes.
    pub(super) accepted: Vec<OffsetCommitResponseTopic>,
    /// The offsets for the coordinator, in the order of `accepted`.
    pub(super) offsets: Vec<OffsetCommitTopic>,
    /// The id of each topic in `offsets`.
    pub(super) topic_ids: SmallVec<Uuid, 4>,
}

/// Takes the topics out of `asked`, and checks them against the ACLs and the metadata.
pub(super) fn split(request: &Request, asked: &mut OffsetCommitRequest) -> SplitCommit {
    let (image, access) = (request.broker.metadata.image.load(), request.access());
    let group_access = access.check(Operation::Read, Resource::Group(&asked.group_id));
    let count = asked.topics.len();
    let mut split = SplitCommit {
        refused: Vec::new(),
        accepted: Vec::with_capacity(count),
        offsets: Vec::with_capacity(count),
        topic_ids: SmallVec::with_capacity(count),
    };
    for topic in std::mem::take(&mut asked.topics) {
        let found = group_access.and_then(|()| find_readable(&image, &access, &topic, request.version));
        split.add(topic, found);
    }
    split
}

fn find_readable<'a>(
    image: &'a MetadataImage,
    access: &Access,
    topic: &OffsetCommitRequestTopic,
    version: i16,
) -> Result<&'a TopicImage, ErrorCode> {
    if version >= FIRST_BY_ID {
        let found = image.topics().by_id(topic.topic_id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        access.check(Operation::Read, Resource::Topic(found.name()))?;
        Ok(found)
    } else {
        // Authorize first, so that the error does not reveal whether the topic exists.
        access.check(Operation::Read, Resource::Topic(&topic.name))?;
        let found = image.topics().by_name(&topic.name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        Ok(found)
    }
}

impl SplitCommit {
    fn add(&mut self, topic: OffsetCommitRequestTopic, found: Result<&TopicImage, ErrorCode>) {
        let count = if found.is_ok() { topic.partitions.len() } else { 0 };
        let mut refused = Vec::new();
        let (mut accepted, mut offsets) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for partition in topic.partitions {
            let partition_index = partition.partition_index;
            let result = |error_code| OffsetCommitResponsePartition {
                partition_index,
                error_code,
                ..Default::default()
            };
            match found.map(|found| found.partition(partition_index)) {
                Err(code) => refused.push(result(code)),
                Ok(None) => refused.push(result(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)),
                Ok(Some(_)) => {
                    accepted.push(result(ErrorCode::NONE));
                    offsets.push(OffsetCommitPartition {
                        partition: partition_index,
                        offset: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch,
                        metadata: partition.committed_metadata,
                    });
                }
            }
        }
        let results = |partitions| OffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions,
            ..Default::default()
        };
        if !refused.is_empty() {
            self.refused.push(results(refused));
        }
        if let Ok(found) = found
            && !offsets.is_empty()
        {
            self.accepted.push(results(accepted));
            self.offsets.push(OffsetCommitTopic { topic: found.name().to_string(), partitions: offsets });
            self.topic_ids.push(found.id());
        }
    }
}

/// Merges the results, refused topics and partitions first. If there are any, each topic gets one entry,
/// however often the request named it.
pub(super) fn merge(
    refused: Vec<OffsetCommitResponseTopic>,
    accepted: Vec<OffsetCommitResponseTopic>,
) -> Vec<OffsetCommitResponseTopic> {
    if refused.is_empty() {
        return accepted;
    }
    let mut merged: Vec<OffsetCommitResponseTopic> = Vec::with_capacity(refused.len() + accepted.len());
    let mut places: HashMap<_, usize> = HashMap::new();
    for topic in refused.into_iter().chain(accepted) {
        match places.entry((topic.topic_id, topic.name.clone())) {
            Entry::Occupied(place) => {
                if let Some(known) = merged.get_mut(*place.get()) {
                    known.partitions.extend(topic.partitions);
                }
            }
            Entry::Vacant(place) => {
                place.insert(merged.len());
                merged.push(topic);
            }
        }
    }
    merged
}
