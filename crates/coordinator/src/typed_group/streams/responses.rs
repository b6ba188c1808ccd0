//! Copies the state of a streams group into protocol messages. The broker leases the memory for those messages first.

use weir_protocol::messages::k88_streams_group_heartbeat::*;
use weir_protocol::messages::k89_streams_group_describe::*;
use weir_protocol::messages::{CreatableTopic, CreatableTopicConfig};

use super::topology::{inputs, internal_topics};
use super::{Status, Streams, StreamsGroup, Tasks, Topology};
use crate::consumer_group::TopicCatalog;
use crate::roster::Member;

/// The result of a StreamsGroupHeartbeat.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StreamsHeartbeatReply {
    /// The StreamsGroupHeartbeat response, still without the tasks and endpoints, whose size grows with the group.
    /// [`crate::TypedGroupView::complete`] adds them.
    pub response: StreamsGroupHeartbeatResponse,
    pub(crate) sends_tasks: bool,
    pub(crate) sends_endpoints: bool,
}

impl StreamsHeartbeatReply {
    /// Whether the response needs neither tasks nor endpoints added.
    pub fn is_complete(&self) -> bool {
        !self.sends_tasks && !self.sends_endpoints
    }

    /// The detail of the status MISSING_INTERNAL_TOPICS, if the response has it.
    pub fn missing_topics_detail(&mut self) -> Option<&mut String> {
        let mut statuses = self.response.status.iter_mut().flatten();
        statuses
            .find(|it| it.status_code == Status::MissingInternalTopics as i8)
            .map(|it| &mut it.status_detail)
    }
}

impl StreamsGroup {
    pub(crate) fn response_bytes(&self) -> usize {
        let with_endpoint =
            self.roster.members().filter(|(_, it)| it.metadata.stored.user_endpoint.is_some());
        let (mut bytes, mut last) = (2 * self.charge_bytes(), None);
        for (member_id, member) in with_endpoint {
            for (role, id, _) in member.current.assigned.0.keys() {
                // The response names a topic only once for a member's tasks of one role and subtopology, so count the name
                // only for the first of them.
                let is_first = last.replace((member_id, role, id)) != Some((member_id, role, id));
                let names = self.topology.iter().filter_map(|it| it.subtopology(id)).flat_map(inputs);
                bytes += names.map(|name| if is_first { 256 + name.len() } else { 8 }).sum::<usize>();
            }
        }
        bytes
    }

    pub(crate) fn complete(
        &self,
        reply: StreamsHeartbeatReply,
        topics: &dyn TopicCatalog,
    ) -> Option<StreamsGroupHeartbeatResponse> {
        let mut response = reply.response;
        let member =
            self.roster.get(&response.member_id).filter(|it| it.current.epoch == response.member_epoch)?;
        if reply.sends_tasks {
            let ids = |subtopology_id, partitions, _| StreamsResponseTaskIds {
                subtopology_id,
                partitions,
                ..Default::default()
            };
            [response.active_tasks, response.standby_tasks, response.warmup_tasks] =
                member.current.assigned.lists(ids).map(Some);
        }
        if reply.sends_endpoints {
            // The stream threads of one process share its endpoint, and the client keeps only one entry per endpoint.
            let mut endpoints: Vec<StreamsResponseEndpointToPartitions> = Vec::new();
            for own in self.roster.members().filter_map(|(_, member)| self.endpoint(member, topics)) {
                match endpoints.iter_mut().find(|it| it.user_endpoint == own.user_endpoint) {
                    Some(shared) => {
                        shared.active_partitions.extend(own.active_partitions);
                        shared.standby_partitions.extend(own.standby_partitions);
                    }
                    None => endpoints.push(own),
                }
            }
            response.partitions_by_user_endpoint = Some(endpoints);
        }
        Some(response)
    }

    /// The input partitions whose state a member's endpoint serves, for interactive queries.
    fn endpoint(
        &self,
        member: &Member<Streams>,
        topics: &dyn TopicCatalog,
    ) -> Option<StreamsResponseEndpointToPartitions> {
        let (endpoint, topology) = (member.metadata.stored.user_endpoint.as_ref()?, self.topology.as_ref()?);
        let lists = member.current.assigned.lists(|id, tasks, _| {
            let of_topic = |name: &str| {
                let (_, count) = topics.by_name(name)?;
                let partitions = tasks.iter().copied().filter(|partition| *partition < count).collect();
                Some(StreamsResponseTopicPartition {
                    topic: name.to_owned(),
                    partitions,
                    ..Default::default()
                })
            };
            topology.subtopology(&id).into_iter().flat_map(inputs).filter_map(of_topic).collect::<Vec<_>>()
        });
        let [active_partitions, standby_partitions, _] =
            lists.map(|list| list.into_iter().flatten().collect());
        let user_endpoint = StreamsResponseEndpoint {
            host: endpoint.host.clone(),
            port: endpoint.port,
            ..Default::default()
        };
        Some(StreamsResponseEndpointToPartitions {
            user_endpoint,
            active_partitions,
            standby_partitions,
            ..Default::default()
        })
    }

    pub(crate) fn missing_topics(&self, topics: &dyn TopicCatalog) -> Vec<CreatableTopic> {
        let mut counts =
            self.topology.as_ref().and_then(|it| it.partition_counts(topics).ok()).unwrap_or_default();
        let config = |it: &StreamsKeyValue| CreatableTopicConfig {
            name: it.key.clone(),
            value: Some(it.value.clone()),
            ..Default::default()
        };
        // Of two subtopologies that describe a topic, Kafka follows the one with the greater id.
        let missing = (self.topology.iter().flat_map(|it| it.sorted().rev()))
            .flat_map(internal_topics)
            .filter(|it| topics.by_name(&it.name).is_none());
        let creatable = missing.filter_map(|topic| {
            Some(CreatableTopic {
                num_partitions: counts.remove(topic.name.as_str())?,
                name: topic.name.clone(),
                replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
                configs: topic.topic_configs.iter().map(config).collect(),
                ..Default::default()
            })
        });
        creatable.collect()
    }

    pub(crate) fn describe(&self, topics: &dyn TopicCatalog) -> DescribedStreamsGroup {
        DescribedStreamsGroup {
            group_id: self.roster.id.to_string(),
            group_state: self.state().to_owned(),
            group_epoch: self.roster.epoch,
            assignment_epoch: self.roster.assignment_epoch,
            topology: self.topology.as_ref().map(|it| describe_topology(it, topics)),
            members: self.roster.members().map(|(id, member)| describe_member(id, member)).collect(),
            assignor_name: Some("sticky".to_owned()),
            ..Default::default()
        }
    }
}

fn pair(key: &str, value: &str) -> DescribedStreamsKeyValue {
    DescribedStreamsKeyValue { key: key.to_owned(), value: value.to_owned(), ..Default::default() }
}

/// Describes the topology. As in Kafka, the derived partition counts appear only once all topics exist.
fn describe_topology(topology: &Topology, topics: &dyn TopicCatalog) -> DescribedStreamsTopology {
    let counts = topology.check(topics).and_then(|()| topology.partition_counts(topics)).unwrap_or_default();
    let topic = |it: &StreamsTopicInfo| DescribedStreamsTopicInfo {
        name: it.name.clone(),
        partitions: counts.get(it.name.as_str()).copied().unwrap_or(it.partitions),
        replication_factor: it.replication_factor,
        topic_configs: it.topic_configs.iter().map(|config| pair(&config.key, &config.value)).collect(),
        ..Default::default()
    };
    let subtopologies = topology.sorted().map(|it| DescribedStreamsSubtopology {
        subtopology_id: it.subtopology_id.clone(),
        source_topics: it.source_topics.clone(),
        repartition_sink_topics: it.repartition_sink_topics.clone(),
        state_changelog_topics: it.state_changelog_topics.iter().map(topic).collect(),
        repartition_source_topics: it.repartition_source_topics.iter().map(topic).collect(),
        ..Default::default()
    });
    DescribedStreamsTopology {
        epoch: topology.value.epoch,
        subtopologies: Some(subtopologies.collect()),
        ..Default::default()
    }
}

fn describe_tasks(tasks: &Tasks) -> DescribedStreamsAssignment {
    let [active_tasks, standby_tasks, warmup_tasks] = tasks.lists(|subtopology_id, partitions, _| {
        DescribedStreamsTaskIds { subtopology_id, partitions, ..Default::default() }
    });
    DescribedStreamsAssignment { active_tasks, standby_tasks, warmup_tasks, ..Default::default() }
}

fn describe_member(id: &str, member: &Member<Streams>) -> DescribedStreamsMember {
    let stored = member.metadata.stored.clone();
    let offset = |it: &StreamsTaskOffset| DescribedStreamsTaskOffset {
        subtopology_id: it.subtopology_id.clone(),
        partition: it.partition,
        offset: it.offset,
        ..Default::default()
    };
    let [task_offsets, task_end_offsets] =
        member.metadata.offsets.each_ref().map(|list| list.iter().map(offset).collect());
    DescribedStreamsMember {
        member_id: id.to_owned(),
        member_epoch: member.current.epoch,
        instance_id: stored.instance_id,
        rack_id: stored.rack_id,
        client_id: stored.client_id,
        client_host: stored.client_host,
        topology_epoch: stored.topology_epoch,
        process_id: stored.process_id,
        user_endpoint: stored.user_endpoint.map(|it| DescribedStreamsEndpoint {
            host: it.host,
            port: it.port,
            ..Default::default()
        }),
        client_tags: stored.client_tags.iter().map(|tag| pair(&tag.key, &tag.value)).collect(),
        task_offsets,
        task_end_offsets,
        assignment: describe_tasks(&member.current.assigned),
        target_assignment: describe_tasks(&member.target),
        ..Default::default()
    }
}
