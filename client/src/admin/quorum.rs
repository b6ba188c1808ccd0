//! Describes the KRaft controllers' quorum (KIP-836).

use weir_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumRequestTopicData, DescribeQuorumResponseReplicaState,
};

use super::{Admin, check, entry};
use crate::Result;

const OPERATION: &str = "describing the quorum";

/// The quorum as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quorum {
    /// The active controller.
    pub leader_id: i32,
    /// The epoch of the active controller.
    pub leader_epoch: i32,
    /// The high watermark of the metadata log, which is the end offset of its committed records.
    pub high_watermark: i64,
    /// The voters, including the leader, ordered by id.
    pub voters: Vec<Voter>,
}

/// A controller that votes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Voter {
    /// The controller's `node.id`.
    pub id: i32,
    /// The end offset of the voter's metadata log, or `None` if it has not fetched from this leader.
    pub log_end_offset: Option<i64>,
    /// How long ago the voter last had all of the leader's records, or `None` if it never had them.
    pub lag_ms: Option<i64>,
}

impl Admin {
    /// The controllers' quorum. Needs KRaft, Kafka 3.3 or newer, and Describe on the cluster.
    pub async fn describe_quorum(&self) -> Result<Quorum> {
        self.retry(OPERATION, || self.load_quorum()).await
    }

    async fn load_quorum(&self) -> Result<Quorum> {
        let topic = DescribeQuorumRequestTopicData {
            topic_name: "__cluster_metadata".to_owned(),
            partitions: vec![Default::default()],
            ..Default::default()
        };
        let request = DescribeQuorumRequest { topics: vec![topic], ..Default::default() };
        let response = self.call_broker(None, &request).await?;
        check(OPERATION, response.error_code, None)?;
        let quorum = entry(OPERATION, response.topics.into_iter().flat_map(|topic| topic.partitions))?;
        check(OPERATION, quorum.error_code, None)?;
        // The leader's own entry holds the leader's current time, which is the highest timestamp.
        let now_ms = quorum.current_voters.iter().map(|it| it.last_caught_up_timestamp).max().unwrap_or(0);
        let voter = |it: &DescribeQuorumResponseReplicaState| Voter {
            id: it.replica_id,
            log_end_offset: (it.log_end_offset >= 0).then_some(it.log_end_offset),
            lag_ms: (it.last_caught_up_timestamp >= 0).then(|| now_ms - it.last_caught_up_timestamp),
        };
        let mut voters: Vec<_> = quorum.current_voters.iter().map(voter).collect();
        voters.sort_by_key(|voter| voter.id);
        Ok(Quorum {
            leader_id: quorum.leader_id,
            leader_epoch: quorum.leader_epoch,
            high_watermark: quorum.high_watermark,
            voters,
        })
    }
}
