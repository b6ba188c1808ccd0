//! Decides under which replica id the observer fetches. Time is an argument.
//!
//! The quorum's leader counts a fetch with a voter's id as that voter's, and would commit records that no majority has. The
//! observer therefore fetches as -1 until the leader of the current epoch has listed its voters without this node. The
//! properties prove nothing: they may name bootstrap servers, or only some of the voters. A voter that is added within an
//! epoch has a directory id, which distinguishes it from this broker.

use std::time::{Duration, Instant};

use weir_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumRequestPartitionData, DescribeQuorumRequestTopicData,
    DescribeQuorumResponse, ErrorCode,
};

use crate::cluster::quorum::TOPIC;

/// The anonymous replica id. The quorum leader keeps no state for it, so DescribeQuorum does not list the broker.
const ANONYMOUS: i32 = -1;
const RETRY_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct ReplicaId {
    node_id: i32,
    /// The quorum epoch and the time of the last DescribeQuorum request.
    asked: Option<(i32, Instant)>,
    decided: Option<EpochId>,
}

/// The replica id that this broker sends to the controllers while the metadata quorum is in the leader epoch `epoch`.
#[derive(Clone, Copy, Debug)]
struct EpochId {
    epoch: i32,
    id: i32,
}

impl ReplicaId {
    pub(super) fn new(node_id: i32) -> Self {
        Self { node_id, asked: None, decided: None }
    }

    /// An anonymous identity for fetching the metadata log. A combined node needs it, because its node id is also its
    /// controller's.
    pub(super) fn anonymous() -> Self {
        Self::new(ANONYMOUS)
    }

    /// The replica id for a request with this `current_leader_epoch`, which only that epoch's leader accepts.
    pub(super) fn in_epoch(&self, epoch: i32) -> i32 {
        self.decided.filter(|it| it.epoch == epoch).map_or(ANONYMOUS, |it| it.id)
    }

    /// Returns the DescribeQuorum request that asks the quorum leader of `epoch` for its voters, if one is due.
    pub(super) fn request(&mut self, epoch: i32, now: Instant) -> Option<DescribeQuorumRequest> {
        if self.node_id == ANONYMOUS
            || self.decided.is_some_and(|it| it.epoch == epoch)
            || self.asked.is_some_and(|(asked, at)| asked == epoch && now < at + RETRY_AFTER)
        {
            return None;
        }
        self.asked = Some((epoch, now));
        let topic = DescribeQuorumRequestTopicData {
            topic_name: TOPIC.to_owned(),
            partitions: vec![DescribeQuorumRequestPartitionData::default()],
            ..Default::default()
        };
        Some(DescribeQuorumRequest { topics: vec![topic], ..Default::default() })
    }

    pub(super) fn on_quorum_described(&mut self, epoch: i32, response: &DescribeQuorumResponse) {
        if response.error_code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED {
            tracing::info!(
                "this broker is not listed among the quorum's observers: its principal lacks Describe on the cluster"
            );
            self.decided = Some(EpochId { epoch, id: ANONYMOUS });
            return;
        }
        let quorum = response.topics.first().and_then(|topic| topic.partitions.first());
        let Some(quorum) = quorum.filter(|it| it.error_code == ErrorCode::NONE && it.leader_epoch == epoch)
        else {
            return;
        };
        let node_id = self.node_id;
        let is_taken =
            quorum.leader_id == node_id || quorum.current_voters.iter().any(|it| it.replica_id == node_id);
        if is_taken {
            tracing::warn!(
                "a controller also has node.id {node_id}, so this broker is not listed among the quorum's observers; \
                 Kafka's brokers need ids that no controller has"
            );
        }
        self.decided = Some(EpochId { epoch, id: if is_taken { ANONYMOUS } else { node_id } });
    }
}

#[cfg(test)]
mod tests {
    use weir_protocol::messages::{
        DescribeQuorumResponsePartitionData, DescribeQuorumResponseReplicaState,
        DescribeQuorumResponseTopicData,
    };

    use super::*;

    fn described(leader_epoch: i32, voters: &[i32]) -> DescribeQuorumResponse {
        let voter = |id: &i32| DescribeQuorumResponseReplicaState { replica_id: *id, ..Default::default() };
        let partition = DescribeQuorumResponsePartitionData {
            leader_id: voters[0],
            leader_epoch,
            current_voters: voters.iter().map(voter).collect(),
            ..Default::default()
        };
        let topic = DescribeQuorumResponseTopicData { partitions: vec![partition], ..Default::default() };
        DescribeQuorumResponse { topics: vec![topic], ..Default::default() }
    }

    #[test]
    fn the_node_id_is_used_only_in_an_epoch_whose_leader_has_no_such_voter() {
        let (mut id, now) = (ReplicaId::new(2), Instant::now());
        assert!(id.request(5, now).is_some());
        assert_eq!(id.in_epoch(5), ANONYMOUS);
        id.on_quorum_described(5, &described(5, &[7, 8, 9]));
        assert_eq!((id.in_epoch(5), id.in_epoch(6)), (2, ANONYMOUS));
        assert!(id.request(5, now + RETRY_AFTER).is_none() && id.request(6, now).is_some());
        id.on_quorum_described(6, &described(6, &[1, 2, 3]));
        assert_eq!(id.in_epoch(6), ANONYMOUS);
    }

    #[test]
    fn a_failed_request_is_repeated_later_and_a_denied_one_in_the_next_epoch() {
        let (mut id, now) = (ReplicaId::new(2), Instant::now());
        id.request(5, now);
        id.on_quorum_described(5, &described(6, &[7]));
        id.on_quorum_described(5, &DescribeQuorumResponse::default());
        assert!(id.request(5, now).is_none() && id.request(5, now + RETRY_AFTER).is_some());
        let error_code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
        id.on_quorum_described(5, &DescribeQuorumResponse { error_code, ..Default::default() });
        assert_eq!(id.in_epoch(5), ANONYMOUS);
        assert!(id.request(5, now + 9 * RETRY_AFTER).is_none() && id.request(6, now).is_some());
    }
}
