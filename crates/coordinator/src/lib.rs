//! Group coordination as a pure state machine that only replays records.
//!
//! [`Shard`] is the coordinator of the groups in one partition of `__consumer_offsets` ([`partition_for`] selects it).
//! It speaks the classic, consumer, share and streams protocols: (state, command, now) in, (records, responses) out. No I/O, no clock, no
//! randomness of its own: `broker` owns 50 shards by default, each behind its own lock, appends their batches, keeps the
//! connections behind the [`Token`]s and turns [`GroupError`]s into Kafka's error codes.

pub mod fuzz;
pub mod share;
pub mod transaction;

mod charge;
mod command;
mod config;
mod consumer_group;
mod error;
mod estimate;
mod group;
mod member;
mod offsets;
mod partition;
mod records;
mod roster;
#[cfg(test)]
mod scarce_memory;
mod shard;
mod subscription;
mod typed_group;
mod uncommitted;

pub use command::{
    Append, AppendId, Command, CoordinatorRecord, DeleteGroups, Effects, Heartbeat, JoinGroup,
    JoinGroupReply, JoinedMember, LeaveGroup, LeaveGroupMemberReply, LeavingMember, Missed, Notice,
    OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetDelete, OffsetTopicReply, Reply, SyncGroup,
    SyncGroupReply, Token,
};
pub use config::{GroupConfig, GroupMemory, Growth, Limits, Usage};
pub use consumer_group::{
    Assignment, Assignor, ConsumerEnvironment, ConsumerError, ConsumerGroupState, ConsumerGroupView,
    ConsumerHeartbeat, ConsumerHeartbeatReply, ConsumerMemberView, ConsumerSettings, ResolvedRegex,
    TopicCatalog, TopicPattern,
};
pub use error::{AppendError, GroupError, ReplayError, Unavailable};
pub use estimate::StateEstimate;
pub use group::GroupState;
pub use member::WAITING_REQUEST_BYTES;
pub use offsets::CommittedOffset;
pub use partition::partition_for;
pub use records::{Decoded, decode as decode_record};
pub use shard::{GroupFilter, GroupView, ListedGroup, MemberView, OffsetsView, Replayed, Shard, ShardStats};
pub use subscription::visit_subscription_topics;
pub use typed_group::{
    ClientInfo, MembershipSettings, ShareSettings, StateChange, StreamsHeartbeatReply, StreamsSettings,
    TypedGroupView, topology_topics,
};
pub use uncommitted::UncommittedIds;
