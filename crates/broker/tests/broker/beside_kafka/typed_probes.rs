//! The authorization probes of share groups, streams groups and delegation tokens. None creates a group or a token.

use weir_protocol::messages::*;

use super::probes::{GROUPS, Side, TOPICS, ask, each, new};

/// Sends the authorization test requests for `api`. Returns false if it is not an API of share groups, streams groups or
/// delegation tokens.
pub(crate) fn probe(side: &mut Side, api: ApiKey) -> bool {
    // The group ids in these requests belong to existing classic groups.
    GROUPS.into_iter().zip(["b", "a", "ab"]).all(|(topic, group)| {
        members(side, api, group, topic)
            || administration(side, api, group, topic)
            || state(side, api, topic)
            || tokens(side, api)
    })
}

macro_rules! send {
    ($($request:tt)*) => {{ ask!($($request)*); }};
}

fn members(side: &mut Side, api: ApiKey, group: &str, topic: &str) -> bool {
    let (group_id, member_id, topic_id) = (group.to_owned(), "nobody".to_owned(), side.id(topic));
    match api {
        ApiKey::ShareGroupHeartbeat => {
            let subscribed_topic_names = Some(vec![topic.into()]);
            send!(
                side,
                ShareGroupHeartbeatResponse,
                ShareGroupHeartbeatRequest { group_id, member_id, member_epoch: 5, subscribed_topic_names }
            );
        }
        ApiKey::StreamsGroupHeartbeat => {
            let subtopologies = vec![new!(StreamsSubtopology { source_topics: vec![topic.into()] })];
            let topology = Some(new!(StreamsTopology { subtopologies }));
            send!(
                side,
                StreamsGroupHeartbeatResponse,
                StreamsGroupHeartbeatRequest { group_id, member_id, member_epoch: 5, topology }
            );
        }
        // The partition does not exist, so no share state is read.
        ApiKey::ShareFetch => {
            let topics = vec![new!(ShareFetchTopic {
                topic_id,
                partitions: vec![new!(ShareFetchPartition { partition_index: 99 })]
            })];
            let (group_id, member_id) = (Some(group_id), Some(member_id));
            send!(
                side,
                ShareFetchResponse,
                ShareFetchRequest { group_id, member_id, max_records: 1, topics }
            );
        }
        ApiKey::ShareAcknowledge => {
            let acknowledgement_batches = vec![new!(ShareAcknowledgeBatch { acknowledge_types: vec![1] })];
            let partitions =
                vec![new!(ShareAcknowledgePartition { partition_index: 99, acknowledgement_batches })];
            let topics = vec![new!(ShareAcknowledgeTopic { topic_id, partitions })];
            let (group_id, member_id) = (Some(group_id), Some(member_id));
            send!(
                side,
                ShareAcknowledgeResponse,
                ShareAcknowledgeRequest { group_id, member_id, share_session_epoch: 1, topics }
            );
        }
        _ => return false,
    }
    true
}

fn administration(side: &mut Side, api: ApiKey, group: &str, topic: &str) -> bool {
    let (group_id, group_ids, topic_name) = (group.to_owned(), vec![group.to_owned()], topic.to_owned());
    match api {
        ApiKey::ShareGroupDescribe => {
            send!(side, ShareGroupDescribeResponse, ShareGroupDescribeRequest { group_ids })
        }
        ApiKey::StreamsGroupDescribe => {
            send!(side, StreamsGroupDescribeResponse, StreamsGroupDescribeRequest { group_ids })
        }
        ApiKey::DescribeShareGroupOffsets => {
            let topics = each!(TOPICS[3..], |it| DescribeShareGroupOffsetsRequestTopic {
                topic_name: it.into(),
                partitions: vec![0]
            });
            let groups = vec![new!(DescribeShareGroupOffsetsRequestGroup { group_id, topics: Some(topics) })];
            send!(side, DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest { groups });
        }
        ApiKey::AlterShareGroupOffsets => {
            let topics = vec![new!(AlterShareGroupOffsetsRequestTopic {
                topic_name,
                partitions: vec![Default::default()]
            })];
            send!(side, AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsRequest { group_id, topics });
        }
        ApiKey::StreamsGroupTopologyDescriptionUpdate => send!(
            side,
            StreamsGroupTopologyDescriptionUpdateResponse,
            StreamsGroupTopologyDescriptionUpdateRequest { group_id }
        ),
        ApiKey::DeleteShareGroupOffsets => {
            let topics = vec![new!(DeleteShareGroupOffsetsRequestTopic { topic_name })];
            send!(side, DeleteShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest { group_id, topics });
        }
        _ => return false,
    }
    true
}

fn state(side: &mut Side, api: ApiKey, topic: &str) -> bool {
    macro_rules! one {
        ($request:ident, $response:ident, $topic:ident) => {{
            let topics =
                vec![new!($topic { topic_id: side.id(topic), partitions: vec![Default::default()] })];
            send!(side, $response, $request { group_id: "state".into(), topics });
        }};
    }
    match api {
        ApiKey::InitializeShareGroupState => {
            one!(InitializeShareGroupStateRequest, InitializeShareGroupStateResponse, InitializeStateData)
        }
        ApiKey::ReadShareGroupState => {
            one!(ReadShareGroupStateRequest, ReadShareGroupStateResponse, ReadStateData)
        }
        ApiKey::WriteShareGroupState => {
            one!(WriteShareGroupStateRequest, WriteShareGroupStateResponse, WriteStateData)
        }
        ApiKey::DeleteShareGroupState => {
            one!(DeleteShareGroupStateRequest, DeleteShareGroupStateResponse, DeleteStateData)
        }
        ApiKey::ReadShareGroupStateSummary => {
            one!(ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse, ReadStateSummaryData)
        }
        _ => return false,
    }
    true
}

fn tokens(side: &mut Side, api: ApiKey) -> bool {
    match api {
        ApiKey::CreateDelegationToken => {
            let [owner_principal_type, owner_principal_name] =
                ["User", "bob"].map(|it| Some(if side.version >= 3 { it.into() } else { String::new() }));
            send!(
                side,
                CreateDelegationTokenResponse,
                CreateDelegationTokenRequest { owner_principal_type, owner_principal_name }
            );
        }
        ApiKey::RenewDelegationToken => {
            send!(side, RenewDelegationTokenResponse, RenewDelegationTokenRequest { hmac: vec![1] })
        }
        ApiKey::ExpireDelegationToken => {
            send!(side, ExpireDelegationTokenResponse, ExpireDelegationTokenRequest { hmac: vec![1] })
        }
        ApiKey::DescribeDelegationToken => {
            send!(side, DescribeDelegationTokenResponse, DescribeDelegationTokenRequest { owners: None })
        }
        _ => return false,
    }
    true
}
