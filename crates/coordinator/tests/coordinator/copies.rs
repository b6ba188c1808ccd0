//! Owned copies of a shard's views, which a test can keep and compare.

use std::sync::Arc;

use weir_coordinator::{GroupError, GroupFilter, GroupState, ListedGroup, Shard};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DescribedGroup {
    pub(crate) error: Option<GroupError>,
    pub(crate) group_id: Arc<str>,
    pub(crate) state: GroupState,
    pub(crate) protocol_type: Arc<str>,
    pub(crate) protocol: Arc<str>,
    pub(crate) members: Vec<DescribedMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DescribedMember {
    pub(crate) member_id: Arc<str>,
    pub(crate) group_instance_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(crate) client_host: Arc<str>,
    pub(crate) metadata: Arc<[u8]>,
    pub(crate) assignment: Arc<[u8]>,
}

pub(crate) trait Copies {
    fn list_groups(&self, states: &[String], types: &[String]) -> Result<Vec<ListedGroup>, GroupError>;
    fn describe_group(&self, group_id: &str, api_version: i16) -> Result<DescribedGroup, GroupError>;
}

impl Copies for Shard {
    fn list_groups(&self, states: &[String], types: &[String]) -> Result<Vec<ListedGroup>, GroupError> {
        let mut groups = Vec::new();
        self.visit_groups(&GroupFilter::new(states, types), |group| groups.push(group))?;
        Ok(groups)
    }

    fn describe_group(&self, group_id: &str, api_version: i16) -> Result<DescribedGroup, GroupError> {
        let view = self.view_group(group_id, api_version)?;
        let members = view.members().map(|member| DescribedMember {
            member_id: Arc::clone(member.member_id),
            group_instance_id: member.group_instance_id.cloned(),
            client_id: Arc::clone(member.client_id),
            client_host: Arc::clone(member.client_host),
            metadata: Arc::from(member.metadata),
            assignment: Arc::from(member.assignment),
        });
        Ok(DescribedGroup {
            error: view.error(),
            group_id: Arc::from(view.group_id()),
            state: view.state(),
            protocol_type: Arc::from(view.protocol_type()),
            protocol: Arc::from(view.protocol()),
            members: members.collect(),
        })
    }
}
