//! Describes share groups (KIP-932) and streams groups (KIP-1071).

use std::collections::BTreeMap;

use weir_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribedStreamsAssignment,
    ShareGroupDescribeRequest, StreamsGroupDescribeRequest,
};

use super::groups::ordered;
use super::{Admin, GroupDescription, MemberDescription, check, entry};
use crate::cluster::Address;
use crate::{Result, TopicPartition};

impl Admin {
    /// The start offset of each partition that a share group has begun, and its lag if the broker knows it.
    pub async fn share_group_offsets(
        &self,
        group_id: &str,
    ) -> Result<BTreeMap<TopicPartition, (i64, Option<i64>)>> {
        let context = &format!("reading the offsets of share group {group_id:?}");
        self.at_coordinator(group_id, context, |coordinator| async move {
            let asked = DescribeShareGroupOffsetsRequestGroup {
                group_id: group_id.to_owned(),
                topics: None,
                ..Default::default()
            };
            let request = DescribeShareGroupOffsetsRequest { groups: vec![asked], ..Default::default() };
            let group = entry(context, self.cluster.call(&coordinator, |_| request).await?.groups)?;
            check(context, group.error_code, group.error_message)?;
            let mut offsets = BTreeMap::new();
            for topic in group.topics {
                for it in topic.partitions {
                    check(context, it.error_code, it.error_message)?;
                    if it.start_offset >= 0 {
                        let partition = TopicPartition::new(topic.topic_name.as_str(), it.partition_index);
                        offsets.insert(partition, (it.start_offset, Some(it.lag).filter(|lag| *lag >= 0)));
                    }
                }
            }
            Ok(offsets)
        })
        .await
    }

    pub(super) async fn describe_share_group(
        &self,
        coordinator: &Address,
        group_id: &str,
        context: &str,
    ) -> Result<GroupDescription> {
        let request =
            ShareGroupDescribeRequest { group_ids: vec![group_id.to_owned()], ..Default::default() };
        let group = entry(context, self.cluster.call(coordinator, |_| request).await?.groups)?;
        check(context, group.error_code, group.error_message)?;
        let members = group.members.into_iter().map(|member| MemberDescription {
            member_id: member.member_id,
            instance_id: None,
            client_id: member.client_id,
            client_host: member.client_host,
            assignment: ordered(
                member.assignment.topic_partitions.into_iter().map(|it| (it.topic_name, it.partitions)),
            ),
            target_assignment: None,
            epoch: Some(member.member_epoch),
        });
        Ok(GroupDescription {
            group_id: group_id.to_owned(),
            group_type: "share".to_owned(),
            protocol_type: "share".to_owned(),
            state: group.group_state,
            assignor: group.assignor_name,
            coordinator: coordinator.to_string(),
            coordinator_id: None,
            epoch: Some(group.group_epoch),
            members: members.collect(),
        })
    }

    pub(super) async fn describe_streams_group(
        &self,
        coordinator: &Address,
        group_id: &str,
        context: &str,
    ) -> Result<GroupDescription> {
        let request =
            StreamsGroupDescribeRequest { group_ids: vec![group_id.to_owned()], ..Default::default() };
        let group = entry(context, self.cluster.call(coordinator, |_| request).await?.groups)?;
        check(context, group.error_code, group.error_message)?;
        let subtopologies = group.topology.and_then(|it| it.subtopologies).unwrap_or_default();
        let inputs = |assignment: DescribedStreamsAssignment| {
            ordered(assignment.active_tasks.iter().flat_map(|tasks| {
                let own = subtopologies.iter().filter(|it| it.subtopology_id == tasks.subtopology_id);
                let names = own.flat_map(|it| {
                    it.repartition_source_topics.iter().map(|topic| &topic.name).chain(&it.source_topics)
                });
                names.map(|name| (name.clone(), tasks.partitions.clone()))
            }))
        };
        let members = group.members.into_iter().map(|member| MemberDescription {
            member_id: member.member_id,
            instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            assignment: inputs(member.assignment),
            target_assignment: Some(inputs(member.target_assignment)),
            epoch: Some(member.member_epoch),
        });
        Ok(GroupDescription {
            group_id: group_id.to_owned(),
            group_type: "streams".to_owned(),
            protocol_type: "streams".to_owned(),
            state: group.group_state,
            assignor: group.assignor_name.unwrap_or_default(),
            coordinator: coordinator.to_string(),
            coordinator_id: None,
            epoch: Some(group.group_epoch),
            members: members.collect(),
        })
    }
}
