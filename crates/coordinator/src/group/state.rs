//! The states of a classic group.

use std::fmt;

/// State of a classic group, with Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GroupState {
    /// The group has no members, but may have committed offsets.
    Empty,
    /// A rebalance has begun, and the coordinator waits for the members to join.
    PreparingRebalance,
    /// All members have joined and wait for the leader's assignment.
    CompletingRebalance,
    /// The assignment is in the log, and every member can fetch its part.
    Stable,
    /// The group is being deleted.
    Dead,
}

impl GroupState {
    /// All states of a classic group.
    pub(crate) const ALL: [GroupState; 5] = [
        GroupState::Empty,
        GroupState::PreparingRebalance,
        GroupState::CompletingRebalance,
        GroupState::Stable,
        GroupState::Dead,
    ];

    /// The state's name in ListGroups and DescribeGroups responses.
    pub fn as_str(self) -> &'static str {
        match self {
            GroupState::Empty => "Empty",
            GroupState::PreparingRebalance => "PreparingRebalance",
            GroupState::CompletingRebalance => "CompletingRebalance",
            GroupState::Stable => "Stable",
            GroupState::Dead => "Dead",
        }
    }
}

impl fmt::Display for GroupState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
