//! The interface between the broker and a group coordinator shard: commands, responses, batches to append and events to log.
//!
//! The types mirror Kafka's requests, without versions where a version only changes the framing. Byte strings and names are
//! shared (`Arc`), so that a response to the leader of a large group copies no metadata.

use std::fmt;
use std::sync::Arc;

use crate::error::{AppendError, GroupError, Unavailable};

/// Identifies a request that waits for its response. The broker never reuses a token while its request waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Identifies an append within its shard. Ids are consecutive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AppendId(pub u64);

/// A request that can change the state of a group. Input is untrusted; sizes are bounded by the frame it came in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// JoinGroup v0-9. The shard responds at once, or parks the request until the rebalance completes.
    JoinGroup(JoinGroup),
    /// SyncGroup v0-5. The shard responds at once, or parks the request until the leader's assignment is in
    /// the log.
    SyncGroup(SyncGroup),
    /// Heartbeat v0-4. The shard always responds at once.
    Heartbeat(Heartbeat),
    /// LeaveGroup v0-5.
    LeaveGroup(LeaveGroup),
    /// OffsetCommit v0-10.
    OffsetCommit(OffsetCommit),
    /// OffsetDelete v0.
    OffsetDelete(OffsetDelete),
    /// DeleteGroups v0-3, restricted to the groups that belong to this shard.
    DeleteGroups(DeleteGroups),
}

/// A JoinGroup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroup {
    /// Version of the request: from 4 on a new dynamic member gets MEMBER_ID_REQUIRED first (KIP-394), from 9 on a
    /// static leader that rejoins may be instructed to skip the assignment.
    pub api_version: i16,
    /// Group id; empty is INVALID_GROUP_ID.
    pub group_id: String,
    /// The member id; empty if the member has none yet.
    pub member_id: String,
    /// `group.instance.id` of a static member (KIP-345).
    pub group_instance_id: Option<String>,
    /// `client.id` of the request header; the prefix of a dynamic member's id.
    pub client_id: String,
    /// Peer address as Kafka prints it, e.g. `/127.0.0.1`.
    pub client_host: String,
    /// The member's session timeout, in milliseconds.
    pub session_timeout_ms: i32,
    /// The member's rebalance timeout, in milliseconds. If it is negative (JoinGroup v0 has none), the session timeout is
    /// used.
    pub rebalance_timeout_ms: i32,
    /// The protocol type, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The name and metadata of each protocol, in the member's order of preference. Repeated names are
    /// dropped.
    pub protocols: Vec<(String, Vec<u8>)>,
    /// Why the client joins (KIP-800).
    pub reason: Option<String>,
    /// 128 random bits from which a new member id is made, if one is needed.
    pub fresh_id: u128,
}

/// A SyncGroup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroup {
    /// Group id.
    pub group_id: String,
    /// Generation that the member joined.
    pub generation_id: i32,
    /// The id of the member that sends the SyncGroup request.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The protocol type, which must equal the group's if given. v5 requires it; without it the broker
    /// returns INCONSISTENT_GROUP_PROTOCOL.
    pub protocol_type: Option<String>,
    /// The protocol name, which must equal the group's if given. v5 requires it, like `protocol_type`.
    pub protocol_name: Option<String>,
    /// Pairs of member id and assignment. Only the leader sends them.
    pub assignments: Vec<(String, Vec<u8>)>,
}

/// A Heartbeat request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    /// Group id.
    pub group_id: String,
    /// Generation of the member.
    pub generation_id: i32,
    /// Member id.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
}

/// A LeaveGroup request; v0-2 is a list of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveGroup {
    /// Group id.
    pub group_id: String,
    /// The members that leave the group.
    pub members: Vec<LeavingMember>,
}

/// One member of a LeaveGroup request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingMember {
    /// The member id; empty when an administrator removes a static member by its instance id alone.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// The client's reason for leaving (KIP-800).
    pub reason: Option<String>,
}

/// An OffsetCommit request. Topic ids are resolved and unknown topics handled by the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    /// Version of the request: an unknown group is ILLEGAL_GENERATION before 9, GROUP_ID_NOT_FOUND from 9 on.
    pub api_version: i16,
    /// Group id; may be empty.
    pub group_id: String,
    /// The member's generation; -1 from an administrator or from a consumer that does not use group
    /// membership.
    pub generation_id: i32,
    /// Member id; may be empty.
    pub member_id: String,
    /// `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
    /// How long to retain the committed offsets, in milliseconds (OffsetCommit v2-4); -1 for the broker's setting.
    pub retention_time_ms: i64,
    /// The offsets to commit, by topic.
    pub topics: Vec<OffsetCommitTopic>,
}

/// The partitions of one topic in an OffsetCommit request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommitTopic {
    /// Topic name.
    pub topic: String,
    /// The offsets to commit for this topic.
    pub partitions: Vec<OffsetCommitPartition>,
}

/// One offset to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommitPartition {
    /// Partition index.
    pub partition: i32,
    /// The offset to commit for the partition.
    pub offset: i64,
    /// Leader epoch of the last consumed record, -1 if unknown.
    pub leader_epoch: i32,
    /// The metadata string that the client stores with the offset.
    pub metadata: Option<String>,
}

/// An OffsetDelete request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetDelete {
    /// The id of the group whose offsets are deleted. An empty id is refused with INVALID_GROUP_ID.
    pub group_id: String,
    /// The topics and partitions whose offsets are to be deleted.
    pub topics: Vec<(String, Vec<i32>)>,
}

/// A DeleteGroups request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteGroups {
    /// The ids of the groups to delete, which all belong to the shard that handles the request. A repeated id gets one
    /// result.
    pub group_ids: Vec<String>,
}

/// The response to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The response to JoinGroup.
    JoinGroup(JoinGroupReply),
    /// The response to SyncGroup.
    SyncGroup(SyncGroupReply),
    /// The response to Heartbeat.
    Heartbeat(Result<(), GroupError>),
    /// The response to LeaveGroup: an error for the whole request, or one result per member in the order of
    /// the request. In v0-2 the one member's error is the error of the response.
    LeaveGroup(Result<Vec<LeaveGroupMemberReply>, GroupError>),
    /// The response to OffsetCommit: topics and partitions in the order of the request.
    OffsetCommit(Vec<OffsetTopicReply>),
    /// The response to OffsetDelete: an error for the whole request, or topics and partitions in the order of
    /// the request.
    OffsetDelete(Result<Vec<OffsetTopicReply>, GroupError>),
    /// The response to DeleteGroups: a result for each group, in the order of the request.
    DeleteGroups(Vec<(String, Result<(), GroupError>)>),
}

/// Response to JoinGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroupReply {
    /// The error; `None` if the member has joined generation `generation_id`.
    pub error: Option<GroupError>,
    /// The generation that the member joined; -1 on error.
    pub generation_id: i32,
    /// The group's protocol type, which JoinGroup responses carry from v7 on.
    pub protocol_type: Option<Arc<str>>,
    /// The chosen protocol; before v7 `None` is sent as an empty string.
    pub protocol_name: Option<Arc<str>>,
    /// Member id of the leader; empty with an error.
    pub leader: Arc<str>,
    /// Whether the group leader must skip computing an assignment (JoinGroup v9).
    pub skip_assignment: bool,
    /// The member's id. With MEMBER_ID_REQUIRED it is the id to rejoin with.
    pub member_id: Arc<str>,
    /// All members of the group. Only the leader's JoinGroup response lists them.
    pub members: Vec<JoinedMember>,
}

impl JoinGroupReply {
    pub(crate) fn refused(member_id: impl Into<Arc<str>>, error: GroupError) -> JoinGroupReply {
        JoinGroupReply {
            error: Some(error),
            generation_id: -1,
            protocol_type: None,
            protocol_name: None,
            leader: Arc::from(""),
            skip_assignment: false,
            member_id: member_id.into(),
            members: Vec::new(),
        }
    }
}

/// One member in the list that the group leader receives in its JoinGroup response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// The id of this group member.
    pub member_id: Arc<str>,
    /// `group.instance.id` of a static member.
    pub group_instance_id: Option<Arc<str>>,
    /// The member's metadata for the protocol that the group chose.
    pub metadata: Arc<[u8]>,
}

/// Response to SyncGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroupReply {
    /// The SyncGroup error, or `None` if the assignment is valid.
    pub error: Option<GroupError>,
    /// The group's protocol type (v5); `None` on error.
    pub protocol_type: Option<Arc<str>>,
    /// The group's protocol (v5); `None` on error.
    pub protocol_name: Option<Arc<str>>,
    /// The member's assignment; empty with an error.
    pub assignment: Arc<[u8]>,
}

impl SyncGroupReply {
    pub(crate) fn refused(error: GroupError) -> SyncGroupReply {
        SyncGroupReply {
            error: Some(error),
            protocol_type: None,
            protocol_name: None,
            assignment: Arc::from([]),
        }
    }
}

/// One member of a response to LeaveGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveGroupMemberReply {
    /// The member id given in the request.
    pub member_id: String,
    /// The `group.instance.id` given in the request.
    pub group_instance_id: Option<String>,
    /// Why the member could not leave the group, or `None` if it has left.
    pub error: Option<GroupError>,
}

/// One topic of a response to OffsetCommit or OffsetDelete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetTopicReply {
    /// The name of the topic that these results are for.
    pub topic: String,
    /// Pairs of partition index and error, in the order of the request.
    pub partitions: Vec<(i32, Option<GroupError>)>,
}

/// One record for `__consumer_offsets`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoordinatorRecord {
    /// The encoded key, which begins with the record type.
    pub key: Vec<u8>,
    /// The encoded value, which begins with its version; `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

impl CoordinatorRecord {
    /// The combined size of the record's key and value, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Records to append as one batch, with no other append of this shard in between. Never empty.
///
/// The broker appends them in the order in which it received them and reports each with [`crate::Shard::append_done`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Append {
    /// The id with which the broker reports the result of this append.
    pub id: AppendId,
    /// The records, in order; together at most [`crate::GroupConfig::max_append_bytes`].
    pub records: Vec<CoordinatorRecord>,
}

/// The results of one call to a shard. A request waits until its token appears in the `replies` of some call.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
#[must_use = "replies must be sent and appends written"]
pub struct Effects {
    /// Responses to send now, to this command or to earlier ones that waited.
    pub replies: Vec<(Token, Reply)>,
    /// Batches to append, in this order.
    pub appends: Vec<Append>,
    /// The events that the broker should write to its server log.
    pub notices: Vec<Notice>,
}

impl Effects {
    /// Whether there are no responses, appends or notices.
    pub fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.appends.is_empty() && self.notices.is_empty()
    }
}

/// An event in the group coordinator that the broker should log or count in a metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// Committed offsets were beyond the end of their recovered logs.
    OffsetsBeyondEnd {
        /// The group id.
        group_id: Arc<str>,
        /// The number of partitions whose offset was lowered; 0 if the offsets stay, because a tool may have stored them.
        lowered: usize,
    },
    /// A rebalance begins, or a member leaves during one.
    PreparingRebalance {
        /// The group id.
        group_id: Arc<str>,
        /// The group generation that this rebalance ends; -1 if a static member was replaced, which needs no rebalance.
        generation_id: i32,
        /// Why the rebalance began, as text for the log. If a member caused it, the text names the member and the client's reason.
        reason: String,
    },
    /// An event for the log: all members have joined the new generation, and the group waits for the leader's assignment.
    GenerationFormed {
        /// The group id.
        group_id: Arc<str>,
        /// The group's new generation id.
        generation_id: i32,
        /// The number of members in the generation.
        members: usize,
    },
    /// An event for the log: the group is stable, because its assignment has been written to `__consumer_offsets`.
    Stable {
        /// The group id.
        group_id: Arc<str>,
        /// The generation that became stable.
        generation_id: i32,
    },
    /// An event for the log: the group's last member has left.
    Empty {
        /// The group id.
        group_id: Arc<str>,
        /// The generation in which the group became empty.
        generation_id: i32,
    },
    /// A member was removed without asking to leave: it missed a deadline.
    MemberExpired {
        /// The group id.
        group_id: Arc<str>,
        /// The id of the removed member.
        member_id: Arc<str>,
        /// The deadline that the member missed.
        missed: Missed,
    },
    /// Offsets or groups were deleted because their retention passed.
    Expired {
        /// The number of offset tombstones.
        offsets: usize,
        /// The number of groups for which a tombstone was written.
        groups: usize,
    },
    /// A request was refused because a limit was reached.
    LimitReached {
        /// The group id.
        group_id: Arc<str>,
        /// The coordinator limit that caused the request to be refused.
        limit: Unavailable,
    },
    /// An append to `__consumer_offsets` failed, and the requests that waited for it got an error.
    AppendFailed {
        /// The id of the append to `__consumer_offsets` that failed.
        id: AppendId,
        /// Why the append to `__consumer_offsets` failed.
        error: AppendError,
    },
}

/// The generation in a [`Notice::PreparingRebalance`] about a change that needs no rebalance.
pub(crate) const NO_REBALANCE: i32 = -1;

/// What a removed member failed to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missed {
    /// The member sent no heartbeat within the session timeout.
    Heartbeat,
    /// The member was given a member id and did not join with it.
    JoinWithItsId,
    /// The member did not rejoin within the rebalance timeout.
    Rejoin,
    /// The member did not send SyncGroup within the rebalance timeout.
    Sync,
}

impl fmt::Display for Missed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Missed::Heartbeat => "no heartbeat within the session timeout",
            Missed::JoinWithItsId => "no JoinGroup with the assigned member id",
            Missed::Rejoin => "no rejoin within the rebalance timeout",
            Missed::Sync => "no SyncGroup within the rebalance timeout",
        })
    }
}

/// Displays a client-chosen name safely in the log: without line breaks, and truncated if it is long.
struct Sanitized<'a>(&'a str);

impl fmt::Display for Sanitized<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_CHARS: usize = 256;
        let mut chars = self.0.chars();
        chars.by_ref().take(MAX_CHARS).flat_map(char::escape_debug).try_for_each(|it| write!(f, "{it}"))?;
        if chars.next().is_some() { write!(f, "... ({} bytes)", self.0.len()) } else { Ok(()) }
    }
}

/// Formats the coordinator event as one log line, without a full stop.
impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::OffsetsBeyondEnd { group_id, lowered: 0 } => write!(
                f,
                "group {} has offsets beyond the ends of recovered logs; they stay, because it has never had a member. If they \
                 are positions of a consumer, reset them, or it will skip records",
                Sanitized(group_id)
            ),
            Notice::OffsetsBeyondEnd { group_id, lowered } => write!(
                f,
                "group {} had read records that {lowered} partitions no longer have; it continues at their recovered ends",
                Sanitized(group_id)
            ),
            Notice::PreparingRebalance { group_id, generation_id, reason } => {
                let (group_id, reason) = (Sanitized(group_id), Sanitized(reason));
                match *generation_id {
                    NO_REBALANCE => write!(f, "group {group_id}: {reason}"),
                    _ => write!(
                        f,
                        "group {group_id} is rebalancing after generation {generation_id}: {reason}"
                    ),
                }
            }
            Notice::GenerationFormed { group_id, generation_id, members } => {
                let group_id = Sanitized(group_id);
                write!(f, "group {group_id} started generation {generation_id} with {members} members")
            }
            Notice::Stable { group_id, generation_id } => {
                let group_id = Sanitized(group_id);
                write!(f, "group {group_id} is stable in generation {generation_id}")
            }
            Notice::Empty { group_id, generation_id } => {
                let group_id = Sanitized(group_id);
                write!(f, "group {group_id} is empty in generation {generation_id}")
            }
            Notice::MemberExpired { group_id, member_id, missed } => {
                let (group_id, member_id) = (Sanitized(group_id), Sanitized(member_id));
                write!(f, "group {group_id} removed member {member_id}: {missed}")
            }
            Notice::Expired { offsets, groups } => {
                write!(f, "expired {offsets} offsets and {groups} groups")
            }
            Notice::LimitReached { group_id, limit } => {
                let group_id = Sanitized(group_id);
                write!(f, "rejected a request for group {group_id}: {limit}")
            }
            Notice::AppendFailed { id, error } => write!(f, "append {} failed: {error}", id.0),
        }
    }
}
