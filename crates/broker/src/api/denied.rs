//! The responses to requests that fail as a whole, because they are denied or cannot be forwarded.

use weir_protocol::messages::*;

use super::outcome::{Refusal, Responded};
use super::request::Request;

/// The memory for one item of an error response, including its message. Names need none, because they are moved from the
/// request.
const ITEM_BYTES: usize = 256;

/// Builds a response struct with the error code, the error message and the given fields.
macro_rules! denied {
    ($why:ident, $type:ident $(, $field:ident: $value:expr)*) => {
        $type { error_code: $why.code, error_message: $why.message.clone(), $($field: $value,)* ..Default::default() }
    };
}

macro_rules! respond {
    ($request:ident, $response:expr) => {{
        let response = $response;
        Ok(Some($request.respond(|w| response.encode(w, $request.version)).await?))
    }};
}

pub(super) async fn describe_acls(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, DescribeAclsResponse))
}

pub(super) async fn create_acls(mut request: Request, why: Refusal) -> Responded {
    let count = request.decode(CreateAclsRequest::decode)?.creations.len();
    request.lease_more(count * ITEM_BYTES).await?;
    respond!(
        request,
        CreateAclsResponse { results: vec![denied!(why, AclCreationResult); count], ..Default::default() }
    )
}

pub(super) async fn delete_acls(mut request: Request, why: Refusal) -> Responded {
    let count = request.decode(DeleteAclsRequest::decode)?.filters.len();
    request.lease_more(count * ITEM_BYTES).await?;
    let filter_results = vec![denied!(why, DeleteAclsFilterResult); count];
    respond!(request, DeleteAclsResponse { filter_results, ..Default::default() })
}

pub(super) async fn alter_replica_log_dirs(request: Request, why: Refusal) -> Responded {
    super::handlers::k34_alter_replica_log_dirs::respond(request, Some(why.code)).await
}

pub(super) async fn describe_log_dirs(request: Request, why: Refusal) -> Responded {
    let error_code = if request.version >= 3 { why.code } else { ErrorCode::NONE };
    respond!(request, DescribeLogDirsResponse { error_code, ..Default::default() })
}

pub(super) async fn elect_leaders(mut request: Request, why: Refusal) -> Responded {
    let topics = request.decode(ElectLeadersRequest::decode)?.topic_partitions.unwrap_or_default();
    request.lease_more(topics.iter().map(|topic| (1 + topic.partitions.len()) * ITEM_BYTES).sum()).await?;
    let partition = |index| denied!(why, ElectLeadersResponsePartitionResult, partition_id: index);
    let result = |topic: ElectLeadersRequestTopicPartitions| ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.into_iter().map(partition).collect(),
        ..Default::default()
    };
    let replica_election_results = topics.into_iter().map(result).collect();
    let error_code = if request.version >= 1 { why.code } else { ErrorCode::NONE };
    respond!(request, ElectLeadersResponse { error_code, replica_election_results, ..Default::default() })
}

pub(super) async fn alter_partition_reassignments(mut request: Request, why: Refusal) -> Responded {
    let topics = request.decode(AlterPartitionReassignmentsRequest::decode)?.topics;
    request.lease_more(topics.iter().map(|topic| (1 + topic.partitions.len()) * ITEM_BYTES).sum()).await?;
    let partition = |asked: &ReassignablePartition| denied!(why, ReassignablePartitionResponse, partition_index: asked.partition_index);
    let result = |topic: ReassignableTopic| ReassignableTopicResponse {
        name: topic.name,
        partitions: topic.partitions.iter().map(partition).collect(),
        ..Default::default()
    };
    respond!(
        request,
        denied!(why, AlterPartitionReassignmentsResponse, responses: topics.into_iter().map(result).collect())
    )
}

pub(super) async fn list_partition_reassignments(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, ListPartitionReassignmentsResponse))
}

pub(super) async fn describe_client_quotas(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, DescribeClientQuotasResponse, entries: None))
}

pub(super) async fn alter_client_quotas(mut request: Request, why: Refusal) -> Responded {
    let entries = request.decode(AlterClientQuotasRequest::decode)?.entries;
    request.lease_more(entries.iter().map(|entry| (1 + entry.entity.len()) * ITEM_BYTES).sum()).await?;
    respond!(
        request,
        super::handlers::k49_alter_client_quotas::refused(entries, why.code, why.message.clone())
    )
}

pub(super) async fn describe_user_scram_credentials(mut request: Request, why: Refusal) -> Responded {
    let count =
        request.decode(DescribeUserScramCredentialsRequest::decode)?.users.map_or(0, |users| users.len());
    request.lease_more(count * ITEM_BYTES).await?;
    let results = vec![denied!(why, DescribeUserScramCredentialsResult); count];
    respond!(request, denied!(why, DescribeUserScramCredentialsResponse, results: results))
}

pub(super) async fn alter_user_scram_credentials(mut request: Request, why: Refusal) -> Responded {
    let asked = request.decode(AlterUserScramCredentialsRequest::decode)?;
    request.lease_more((asked.deletions.len() + asked.upsertions.len()) * 2 * ITEM_BYTES).await?;
    let deleted = asked.deletions.into_iter().map(|deletion| deletion.name);
    let users: std::collections::BTreeSet<_> =
        deleted.chain(asked.upsertions.into_iter().map(|upsertion| upsertion.name)).collect();
    let results =
        users.into_iter().map(|name| denied!(why, AlterUserScramCredentialsResult, user: name)).collect();
    respond!(request, AlterUserScramCredentialsResponse { results, ..Default::default() })
}

pub(super) async fn describe_quorum(request: Request, why: Refusal) -> Responded {
    let error_message = why.message.clone().filter(|_| request.version >= 2).or(Some(String::new()));
    respond!(request, DescribeQuorumResponse { error_code: why.code, error_message, ..Default::default() })
}

pub(super) async fn update_features(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, UpdateFeaturesResponse))
}

pub(super) async fn unregister_broker(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, UnregisterBrokerResponse))
}

pub(super) async fn list_config_resources(request: Request, why: Refusal) -> Responded {
    respond!(request, ListConfigResourcesResponse { error_code: why.code, ..Default::default() })
}

pub(super) async fn create_topics(mut request: Request, why: Refusal) -> Responded {
    let topics = request.decode(CreateTopicsRequest::decode)?.topics;
    request.lease_more(topics.len() * ITEM_BYTES).await?;
    let topics =
        topics.into_iter().map(|topic| denied!(why, CreatableTopicResult, name: topic.name)).collect();
    respond!(request, CreateTopicsResponse { topics, ..Default::default() })
}

pub(super) async fn delete_topics(mut request: Request, why: Refusal) -> Responded {
    let asked = request.decode(DeleteTopicsRequest::decode)?;
    request.lease_more((asked.topic_names.len() + asked.topics.len()) * ITEM_BYTES).await?;
    let by_name =
        asked.topic_names.into_iter().map(|name| denied!(why, DeletableTopicResult, name: Some(name)));
    let by_either = asked
        .topics
        .into_iter()
        .map(|it| denied!(why, DeletableTopicResult, name: it.name, topic_id: it.topic_id));
    respond!(
        request,
        DeleteTopicsResponse { responses: by_name.chain(by_either).collect(), ..Default::default() }
    )
}

pub(super) async fn create_partitions(mut request: Request, why: Refusal) -> Responded {
    let topics = request.decode(CreatePartitionsRequest::decode)?.topics;
    request.lease_more(topics.len() * ITEM_BYTES).await?;
    let results =
        topics.into_iter().map(|it| denied!(why, CreatePartitionsTopicResult, name: it.name)).collect();
    respond!(request, CreatePartitionsResponse { results, ..Default::default() })
}

pub(super) async fn add_raft_voter(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, AddRaftVoterResponse))
}

pub(super) async fn remove_raft_voter(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, RemoveRaftVoterResponse))
}

pub(super) async fn unregister_controller(request: Request, why: Refusal) -> Responded {
    respond!(request, denied!(why, UnregisterControllerResponse))
}
