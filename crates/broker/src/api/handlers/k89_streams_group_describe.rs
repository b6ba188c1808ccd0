//! StreamsGroupDescribe: the topologies of streams groups, their members and their tasks.

use weir_coordinator::{ConsumerEnvironment, Shard};
use weir_metadata::acl::Resource;
use weir_protocol::messages::{DescribedStreamsGroup, StreamsGroupDescribeRequest};

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::typed_groups::{check_described, describe};
use crate::coordinators::errors::Refusal;

/// The status that says that a topology description is not stored. Only a Java plug-in stores them (KIP-1331).
const DESCRIPTION_NOT_STORED: i8 = 1;

pub(crate) async fn handle(mut request: Request) -> Responded {
    let asked = request.decode(StreamsGroupDescribeRequest::decode)?;
    let (groups, access) = (&request.broker.coordinators.groups, request.access());
    describe(
        &request,
        (&asked.group_ids, groups.configs().streams_disabled()),
        Shard::streams_group,
        |w, id, group| {
            let described = group.and_then(|group| {
                let mut it = group.describe_streams(&*groups.consumers().topics());
                for part in it.topology.iter().flat_map(|topology| &topology.subtopologies).flatten() {
                    let internal = part
                        .repartition_source_topics
                        .iter()
                        .chain(&part.state_changelog_topics)
                        .map(|topic| &topic.name);
                    check_described(
                        &access,
                        internal.chain(&part.source_topics).chain(&part.repartition_sink_topics),
                    )?;
                }
                it.authorized_operations =
                    access.operations(Resource::Group(id), asked.include_authorized_operations);
                if asked.include_topology_description {
                    it.topology_description_status = DESCRIPTION_NOT_STORED;
                }
                Ok(it)
            });
            let refused = |Refusal(error_code, error_message)| DescribedStreamsGroup {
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
