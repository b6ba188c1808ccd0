//! What a consumer says about its own health.

use std::time::Instant;

use super::handle::ConsumerHandle;
use super::partition::Phase;
use crate::group::MemberState;
use crate::{Error, TopicPartition};

/// The state of a consumer at one instant, for a health check.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// Why requests for a partition, for metadata or to the group's coordinator fail. It is `None` again once they succeed.
    pub error: Option<Error>,
    /// When a broker last responded to a fetch, with or without records. Nothing is fetched while all partitions are paused or
    /// the prefetched data fills its memory.
    pub last_fetch: Option<Instant>,
    /// The state of the consumer's group membership.
    pub membership: MemberState,
    /// The partitions that wait for a seek, each with the error that `poll` returned for it.
    pub stopped: Vec<(TopicPartition, Error)>,
}

impl ConsumerHandle {
    /// Returns the consumer's health, which distinguishes an idle topic from a consumer that cannot read. It makes no
    /// request.
    pub fn status(&self) -> ConsumerStatus {
        let (membership, group_error) =
            self.group.as_ref().map_or((MemberState::NotSubscribed, None), |group| group.status());
        let state = self.shared.state.lock();
        let partitions = &state.assignment.partitions;
        let partition_error = (partitions.values())
            .filter(|partition| partition.phase != Phase::Stopped && partition.paused_since.is_none())
            .find_map(|partition| partition.failure.clone());
        let metadata_error = state.assignment.metadata_failure.clone().filter(|_| !partitions.is_empty());
        let stopped = (partitions.iter())
            .filter(|(_, partition)| partition.phase == Phase::Stopped)
            .filter_map(|(id, partition)| Some((id.clone(), Error::clone(partition.failure.as_ref()?))));
        ConsumerStatus {
            error: partition_error.map(|error| *error).or(metadata_error).or(group_error),
            last_fetch: state.last_fetch.map(tokio::time::Instant::into_std),
            membership,
            stopped: stopped.collect(),
        }
    }
}
