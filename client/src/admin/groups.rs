//! Lists, describes and deletes groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use weir_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponseAssignment, DeleteGroupsRequest,
    DescribeGroupsRequest, ErrorCode, ListGroupsRequest,
};

use super::{Admin, check, entry};
use crate::cluster::{Address, CoordinatorKind};
use crate::group::decode_assignment;
use crate::{Error, Result, TopicPartition};

/// A group in the list of all groups.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupListing {
    /// The group's id.
    pub group_id: String,
    /// The protocol type, such as `consumer` or `connect`. It is empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The group's state, as in [`GroupDescription::state`]. `None` before Kafka 2.6.
    pub state: Option<String>,
    /// The group's type: `classic`, `consumer` (KIP-848), `share` or `streams`.
    pub group_type: String,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// The group's id.
    pub group_id: String,
    /// The group's type: `classic`, `consumer` (KIP-848), `share` or `streams`.
    pub group_type: String,
    /// The protocol type, such as `consumer` or `connect`. It is empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The group's state: `Empty` or `Stable`; during a rebalance `PreparingRebalance`, `CompletingRebalance`, `Assigning`
    /// or `Reconciling`.
    pub state: String,
    /// The assignment strategy, such as `range`. Empty while a classic group is not stable.
    pub assignor: String,
    /// The coordinator's `host:port`.
    pub coordinator: String,
    /// The coordinator's broker id.
    pub coordinator_id: Option<i32>,
    /// The group epoch, for KIP-848.
    pub epoch: Option<i32>,
    /// The members, ordered by member id.
    pub members: Vec<MemberDescription>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDescription {
    /// The member's id.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The member's address, as the coordinator sees it.
    pub client_host: String,
    /// The member's partitions, in order. In a streams group, they are the inputs of its active tasks. The
    /// list is empty if a classic group's protocol type is not `consumer`, or if the assignment is malformed.
    pub assignment: Vec<TopicPartition>,
    /// The partitions that the member is converging to, for KIP-848.
    pub target_assignment: Option<Vec<TopicPartition>>,
    /// The member epoch, for KIP-848.
    pub epoch: Option<i32>,
}

impl Admin {
    /// The groups of all brokers, ordered by id. It fails rather than return part of the list.
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>> {
        let list = |address: Address| async move {
            let response = self.cluster.call(&address, |_| ListGroupsRequest::default()).await?;
            check(&format!("listing the groups of {address}"), response.error_code, None)?;
            Ok::<_, Error>(response.groups)
        };
        let attempt = || async {
            let cluster = self.load_cluster().await?;
            try_join_all(cluster.brokers.iter().map(|broker| list(broker.address()))).await
        };
        // A group whose coordinator is moving may be listed twice.
        let mut groups = BTreeMap::new();
        for group in self.retry("listing groups", attempt).await?.into_iter().flatten() {
            let listing = GroupListing {
                group_id: group.group_id.clone(),
                protocol_type: group.protocol_type,
                state: Some(group.group_state).filter(|state| !state.is_empty()),
                group_type: match &*group.group_type {
                    "" => "classic".to_owned(),
                    name => name.to_ascii_lowercase(),
                },
            };
            groups.insert(group.group_id, listing);
        }
        Ok(groups.into_values().collect())
    }

    /// A group of any type, with its members and their assignments.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND` if it does not exist, with any version of Kafka.
    pub async fn describe_group(&self, group_id: &str) -> Result<GroupDescription> {
        let context = &format!("describing group {group_id:?}");
        let mut group = self
            .at_coordinator(group_id, context, |coordinator| async move {
                let mut outcome = self.describe_consumer_group(&coordinator, group_id, context).await;
                if is_other_type(&outcome) {
                    outcome = self.describe_classic_group(&coordinator, group_id, context).await;
                }
                if !is_other_type(&outcome) {
                    return outcome;
                }
                let mut typed = self.describe_share_group(&coordinator, group_id, context).await;
                if is_other_type(&typed) {
                    typed = self.describe_streams_group(&coordinator, group_id, context).await;
                }
                if is_other_type(&typed) { outcome } else { typed }
            })
            .await?;
        group.members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
        group.coordinator_id = (self.cluster.metadata().brokers.iter())
            .find_map(|(id, address)| (**address == *group.coordinator).then_some(*id));
        Ok(group)
    }

    async fn describe_consumer_group(
        &self,
        coordinator: &Address,
        group_id: &str,
        context: &str,
    ) -> Result<GroupDescription> {
        let request =
            ConsumerGroupDescribeRequest { group_ids: vec![group_id.to_owned()], ..Default::default() };
        let group = entry(context, self.cluster.call(coordinator, |_| request).await?.groups)?;
        check(context, group.error_code, group.error_message)?;
        let partitions = |assignment: ConsumerGroupDescribeResponseAssignment| {
            ordered(assignment.topic_partitions.into_iter().map(|topic| (topic.topic_name, topic.partitions)))
        };
        let members = group.members.into_iter().map(|member| MemberDescription {
            member_id: member.member_id,
            instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            assignment: partitions(member.assignment),
            target_assignment: Some(partitions(member.target_assignment)),
            epoch: Some(member.member_epoch),
        });
        Ok(GroupDescription {
            group_id: group_id.to_owned(),
            group_type: "consumer".to_owned(),
            protocol_type: "consumer".to_owned(),
            state: group.group_state,
            assignor: group.assignor_name,
            coordinator: coordinator.to_string(),
            coordinator_id: None,
            epoch: Some(group.group_epoch),
            members: members.collect(),
        })
    }

    async fn describe_classic_group(
        &self,
        coordinator: &Address,
        group_id: &str,
        context: &str,
    ) -> Result<GroupDescription> {
        let request = DescribeGroupsRequest { groups: vec![group_id.to_owned()], ..Default::default() };
        let group = entry(context, self.cluster.call(coordinator, |_| request).await?.groups)?;
        check(context, group.error_code, group.error_message)?;
        // Before DescribeGroups version 6 (KIP-1043), a broker reports an unknown group by its state instead of an error
        // code.
        if group.group_state == "Dead" {
            return Err(Error::broker(context, ErrorCode::GROUP_ID_NOT_FOUND, None));
        }
        // A malformed assignment is ignored. Any member can write those bytes, and must not be able to prevent its group
        // from being described.
        let assigned = |bytes: &[u8]| match &*group.protocol_type {
            "consumer" => decode_assignment(bytes).map(Vec::from_iter).unwrap_or_default(),
            _ => Vec::new(),
        };
        let members = group.members.into_iter().map(|member| MemberDescription {
            member_id: member.member_id,
            instance_id: member.group_instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            assignment: assigned(&member.member_assignment),
            target_assignment: None,
            epoch: None,
        });
        Ok(GroupDescription {
            group_id: group_id.to_owned(),
            group_type: "classic".to_owned(),
            protocol_type: group.protocol_type.clone(),
            state: group.group_state,
            assignor: group.protocol_data,
            coordinator: coordinator.to_string(),
            coordinator_id: None,
            epoch: None,
            members: members.collect(),
        })
    }

    /// Deletes a group and its committed offsets.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`, or `NON_EMPTY_GROUP` while it has members.
    pub async fn delete_group(&self, group_id: &str) -> Result<()> {
        let context = &format!("deleting group {group_id:?}");
        self.at_coordinator(group_id, context, |coordinator| async move {
            let request =
                DeleteGroupsRequest { groups_names: vec![group_id.to_owned()], ..Default::default() };
            let result = entry(context, self.cluster.call(&coordinator, |_| request).await?.results)?;
            check(context, result.error_code, result.error_message)
        })
        .await
    }

    /// Retries `attempt` at the group's current coordinator.
    pub(super) async fn at_coordinator<T, F: Future<Output = Result<T>>>(
        &self,
        group_id: &str,
        operation: &str,
        attempt: impl Fn(Address) -> F,
    ) -> Result<T> {
        self.retry(operation, || async {
            attempt(self.cluster.find_coordinator(CoordinatorKind::Group, group_id).await?).await
        })
        .await
    }
}

/// Whether an error means that the group may be of another type, so that the next type's describe API should be tried.
fn is_other_type(outcome: &Result<GroupDescription>) -> bool {
    matches!(
        outcome,
        Err(Error::Unsupported(_)
            | Error::Broker { code: ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION, .. })
    )
}

pub(super) fn ordered(topics: impl Iterator<Item = (String, Vec<i32>)>) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for (topic, indexes) in topics {
        let topic: Arc<str> = topic.into();
        partitions.extend(indexes.into_iter().map(|index| TopicPartition::new(topic.clone(), index)));
    }
    partitions.sort();
    partitions
}
