//! ShareGroupDescribe: the members of share groups and their partitions.

use weir_coordinator::{ConsumerEnvironment, Shard};
use weir_metadata::acl::Resource;
use weir_protocol::messages::{ShareDescribedGroup, ShareGroupDescribeRequest};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::typed_groups::{check_described, describe};
use crate::coordinators::errors::Refusal;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(ShareGroupDescribeRequest::decode)?;
    let (groups, access) = (&request.broker.coordinators.groups, request.access());
    describe(
        &request,
        (&asked.group_ids, groups.configs().share_disabled()),
        Shard::share_group,
        |w, id, group| {
            let described = group.and_then(|group| {
                let mut it = group.describe_share(&*groups.consumers().topics());
                let assigned = it.members.iter().flat_map(|member| &member.assignment.topic_partitions);
                check_described(&access, assigned.map(|topic| &topic.topic_name))?;
                it.authorized_operations =
                    access.operations(Resource::Group(id), asked.include_authorized_operations);
                Ok(it)
            });
            let refused = |Refusal(error_code, error_message)| ShareDescribedGroup {
                error_code,
                error_message,
                group_id: id.to_owned(),
                ..Default::default()
            };
            described.unwrap_or_else(refused).encode(w, request.version)
        },
    )
    .await
}
