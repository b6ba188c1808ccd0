//! The responses to requests that the API table denies as a whole: CLUSTER_AUTHORIZATION_FAILED where each API has room for it.

use weir_protocol::messages::*;

use super::error::ConnectionError;
use super::request::Request;
use super::response::Reply;
use crate::security::authorizer::denial_message;

const DENIED: ErrorCode = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
/// One item of a response with its message. Names are moved from the request.
const ITEM_BYTES: usize = 192;

type Responded = Result<Option<Reply>, ConnectionError>;

/// A struct with the error, its message and the fields given.
macro_rules! denied {
    ($type:ident $(, $field:ident: $value:expr)*) => {
        $type { error_code: DENIED, error_message: denial_message(DENIED), $($field: $value,)* ..Default::default() }
    };
}

macro_rules! respond {
    ($request:ident, $response:expr) => {{
        let response = $response;
        Ok(Some($request.reply(|w| response.encode(w, $request.version)).await?))
    }};
}

pub(super) async fn describe_acls(request: Request) -> Responded {
    respond!(request, denied!(DescribeAclsResponse))
}

pub(super) async fn create_acls(mut request: Request) -> Responded {
    let count = request.decode(CreateAclsRequest::decode)?.creations.len();
    request.lease_more(count * ITEM_BYTES).await?;
    respond!(
        request,
        CreateAclsResponse { results: vec![denied!(AclCreationResult); count], ..Default::default() }
    )
}

pub(super) async fn delete_acls(mut request: Request) -> Responded {
    let count = request.decode(DeleteAclsRequest::decode)?.filters.len();
    request.lease_more(count * ITEM_BYTES).await?;
    let filter_results = vec![denied!(DeleteAclsFilterResult); count];
    respond!(request, DeleteAclsResponse { filter_results, ..Default::default() })
}

pub(super) async fn describe_log_dirs(request: Request) -> Responded {
    let error_code = if request.version >= 3 { DENIED } else { ErrorCode::NONE };
    respond!(request, DescribeLogDirsResponse { error_code, ..Default::default() })
}

pub(super) async fn elect_leaders(mut request: Request) -> Responded {
    let topics = request.decode(ElectLeadersRequest::decode)?.topic_partitions.unwrap_or_default();
    request.lease_more(topics.iter().map(|topic| (1 + topic.partitions.len()) * ITEM_BYTES).sum()).await?;
    let partition = |index| denied!(ElectLeadersResponsePartitionResult, partition_id: index);
    let result = |topic: ElectLeadersRequestTopicPartitions| ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    let replica_election_results = topics.into_iter().map(result).collect();
    let error_code = if request.version >= 1 { DENIED } else { ErrorCode::NONE };
    respond!(request, ElectLeadersResponse { error_code, replica_election_results, ..Default::default() })
}

pub(super) async fn alter_partition_reassignments(mut request: Request) -> Responded {
    let topics = request.decode(AlterPartitionReassignmentsRequest::decode)?.topics;
    request.lease_more(topics.iter().map(|topic| (1 + topic.partitions.len()) * ITEM_BYTES).sum()).await?;
    let partition = |asked: &ReassignablePartition| denied!(ReassignablePartitionResponse, partition_index: asked.partition_index);
    let result = |topic: ReassignableTopic| ReassignableTopicResponse {
        name: topic.name,
        partitions: topic.partitions.iter().map(partition).collect(),
        ..Default::default()
    };
    respond!(
        request,
        denied!(AlterPartitionReassignmentsResponse, responses: topics.into_iter().map(result).collect())
    )
}

pub(super) async fn list_partition_reassignments(request: Request) -> Responded {
    respond!(request, denied!(ListPartitionReassignmentsResponse))
}

pub(super) async fn describe_client_quotas(request: Request) -> Responded {
    respond!(request, denied!(DescribeClientQuotasResponse, entries: None))
}

pub(super) async fn alter_client_quotas(mut request: Request) -> Responded {
    let entries = request.decode(AlterClientQuotasRequest::decode)?.entries;
    request.lease_more(entries.iter().map(|entry| (1 + entry.entity.len()) * ITEM_BYTES).sum()).await?;
    respond!(
        request,
        super::handlers::k49_alter_client_quotas::refused(entries, DENIED, denial_message(DENIED))
    )
}

pub(super) async fn describe_user_scram_credentials(mut request: Request) -> Responded {
    let count =
        request.decode(DescribeUserScramCredentialsRequest::decode)?.users.map_or(0, |users| users.len());
    request.lease_more(count * ITEM_BYTES).await?;
    let results = vec![denied!(DescribeUserScramCredentialsResult); count];
    respond!(request, denied!(DescribeUserScramCredentialsResponse, results: results))
}

pub(super) async fn alter_user_scram_credentials(mut request: Request) -> Responded {
    let asked = request.decode(AlterUserScramCredentialsRequest::decode)?;
    request.lease_more((asked.deletions.len() + asked.upsertions.len()) * 2 * ITEM_BYTES).await?;
    let deleted = asked.deletions.into_iter().map(|deletion| deletion.name);
    let users: std::collections::BTreeSet<_> =
        deleted.chain(asked.upsertions.into_iter().map(|upsertion| upsertion.name)).collect();
    let results =
        users.into_iter().map(|name| denied!(AlterUserScramCredentialsResult, user: name)).collect();
    respond!(request, AlterUserScramCredentialsResponse { results, ..Default::default() })
}

pub(super) async fn describe_quorum(request: Request) -> Responded {
    let error_message = denial_message(DENIED).filter(|_| request.version >= 2).or(Some(String::new()));
    respond!(request, DescribeQuorumResponse { error_code: DENIED, error_message, ..Default::default() })
}

pub(super) async fn update_features(request: Request) -> Responded {
    respond!(request, denied!(UpdateFeaturesResponse))
}

pub(super) async fn unregister_broker(request: Request) -> Responded {
    respond!(request, denied!(UnregisterBrokerResponse))
}

pub(super) async fn list_config_resources(request: Request) -> Responded {
    respond!(request, ListConfigResourcesResponse { error_code: DENIED, ..Default::default() })
}
