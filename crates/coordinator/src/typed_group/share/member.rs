//! A member of a share group, and its records.

use weir_protocol::messages::share_group_records::{
    ShareCurrentTopicPartitions, ShareGroupCurrentMemberAssignmentValue as CurrentValue,
    ShareGroupMemberMetadataValue as MetadataValue, ShareGroupTargetAssignmentMemberValue as TargetValue,
    ShareTargetTopicPartition,
};
use weir_protocol::wire::{DecodeError, EncodeError, Reader, Sink, Uuid};

use crate::charge;
use crate::consumer_group::member::TopicNames;
use crate::consumer_group::{Assignment, TopicPartition};
use crate::roster::Part;
use crate::typed_group::strings_charge_bytes;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Metadata {
    pub(crate) rack_id: Option<String>,
    pub(crate) client_id: String,
    pub(crate) client_host: String,
    pub(crate) topics: TopicNames,
}

/// A share member's current assignment. A share member revokes nothing, so it is always stable.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Current {
    pub(crate) epoch: i32,
    pub(crate) previous_epoch: i32,
    pub(crate) assigned: Assignment,
}

pub(super) fn by_topic(assignment: &Assignment) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
    assignment.by_topic().map(|(id, partitions)| (id, partitions.iter().map(|(_, index)| *index).collect()))
}

pub(super) fn of_topic(id: Uuid, indexes: Vec<i32>) -> impl Iterator<Item = TopicPartition> {
    indexes.into_iter().map(move |index| (id, index))
}

impl Part for Metadata {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        let MetadataValue { rack_id, client_id, client_host, subscribed_topic_names, .. } =
            MetadataValue::decode(reader, version)?;
        Ok(Metadata { rack_id, client_id, client_host, topics: TopicNames::new(subscribed_topic_names) })
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        let value = MetadataValue {
            rack_id: self.rack_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            subscribed_topic_names: self.topics.iter().map(str::to_owned).collect(),
            ..Default::default()
        };
        value.encode(sink, 0)
    }

    fn charge_bytes(&self) -> usize {
        self.topics.charge_bytes()
            + strings_charge_bytes(self.rack_id.iter().chain([&self.client_id, &self.client_host]))
    }
}

/// The target assignment of a member. Its record has the same format in share and consumer groups.
impl Part for Assignment {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        let topics = TargetValue::decode(reader, version)?.topic_partitions;
        Ok(topics.into_iter().flat_map(|it| of_topic(it.topic_id, it.partitions)).collect())
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        let topic =
            |(topic_id, partitions)| ShareTargetTopicPartition { topic_id, partitions, ..Default::default() };
        TargetValue { topic_partitions: by_topic(self).map(topic).collect(), ..Default::default() }
            .encode(sink, 0)
    }

    fn charge_bytes(&self) -> usize {
        charge::shared(self.len() * size_of::<TopicPartition>())
    }
}

impl Part for Current {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        let value = CurrentValue::decode(reader, version)?;
        let assigned =
            value.assigned_partitions.into_iter().flat_map(|it| of_topic(it.topic_id, it.partitions));
        Ok(Current {
            epoch: value.member_epoch,
            previous_epoch: value.previous_member_epoch,
            assigned: assigned.collect(),
        })
    }

    fn encode(&self, sink: &mut dyn Sink) -> Result<(), EncodeError> {
        let topic = |(topic_id, partitions)| ShareCurrentTopicPartitions {
            topic_id,
            partitions,
            ..Default::default()
        };
        let value = CurrentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            assigned_partitions: by_topic(&self.assigned).map(topic).collect(),
            ..Default::default()
        };
        value.encode(sink, 0)
    }

    fn charge_bytes(&self) -> usize {
        self.assigned.charge_bytes()
    }
}
