//! Tracks a shard's pending appends: what each changes once it is in the log, and which request waits for it.
//!
//! State that is stored in records changes only here, after the append has succeeded, through the same [`Op`]s that a replay
//! derives from those records. Append results may arrive in any order, but successful appends are applied in the order in
//! which they were made.

use std::collections::VecDeque;
use std::sync::Arc;

use weir_protocol::wire::Uuid;

use crate::command::{Append, AppendId, CoordinatorRecord, Effects, Reply, Token};
use crate::error::{AppendError, GroupError};
use crate::member::Member;
use crate::offsets::{CommittedOffset, topic_charge_bytes};

/// The change that one record of `__consumer_offsets` makes to the coordinator's state.
#[derive(Debug)]
pub(crate) enum Op {
    /// Sets or removes a group's committed offset for one partition. `topic_id` is zero if the record has none.
    Offset {
        group: Arc<str>,
        topic: Arc<str>,
        topic_id: Uuid,
        partition: i32,
        value: Option<CommittedOffset>,
    },
    /// Deletes a group from the coordinator's state.
    DeleteGroup { group: Arc<str> },
}

impl Op {
    pub(crate) fn remove_offset(group: &Arc<str>, topic: &Arc<str>, partition: i32) -> Op {
        let (group, topic) = (Arc::clone(group), Arc::clone(topic));
        Op::Offset { group, topic, topic_id: Uuid::ZERO, partition, value: None }
    }

    pub(crate) fn group(&self) -> &Arc<str> {
        match self {
            Op::Offset { group, .. } | Op::DeleteGroup { group } => group,
        }
    }

    fn charge_bytes(&self) -> usize {
        size_of::<Op>()
            + match self {
                Op::Offset { topic, value, .. } => {
                    topic_charge_bytes(topic) + value.as_ref().map_or(0, CommittedOffset::charge_bytes)
                }
                Op::DeleteGroup { .. } => 0,
            }
    }
}

/// What the coordinator does when an append completes, besides applying its records' changes ([`Op`]s).
#[derive(Debug)]
pub(crate) enum FollowUp {
    Nothing,
    /// After the append, send this generation's assignment to the group's members.
    Assign {
        group: Arc<str>,
        generation: i32,
        assignments: Vec<(Arc<str>, Arc<[u8]>)>,
    },
    /// Responds to the JoinGroup of a static member whose new id was written, or restores the old member on
    /// failure.
    Replaced(Box<Replaced>),
    /// After the append, continue deleting groups, for a DeleteGroups request or for the retention check.
    Delete(DeleteJob),
    /// After the append, continue removing the offsets of deleted topics.
    Sweep,
    /// After the append, keep these transactional offsets pending until the producer's transaction marker.
    HoldOffsets {
        producer_id: i64,
        ops: Vec<Op>,
    },
    /// After the append of a producer's transaction marker, apply or drop its pending offsets.
    EndTransaction {
        producer_id: i64,
        commit: bool,
    },
    /// After the append, continue writing the group's queued records.
    Outbox(Arc<str>),
}

#[derive(Debug)]
pub(crate) struct Replaced {
    pub(crate) group: Arc<str>,
    pub(crate) generation: i32,
    pub(crate) old: Member,
    pub(crate) new_id: Arc<str>,
    /// The group leader's member id before the static member was replaced. The JoinGroup response names it, because a client
    /// before v9 must not see itself as the leader.
    pub(crate) old_leader: Arc<str>,
    pub(crate) can_skip_assignment: bool,
}

/// A deletion of groups in progress, which writes one batch of tombstones at a time.
#[derive(Debug)]
pub(crate) struct DeleteJob {
    pub(crate) token: Option<Token>,
    /// The deletion result of each group, including groups whose deletion has not finished, in the order of the request.
    pub(crate) results: Vec<(String, Result<(), GroupError>)>,
    /// The groups to delete for which some tombstones have not been submitted to the log yet.
    pub(crate) remaining: VecDeque<Arc<str>>,
    /// The groups whose deletion is complete once the append in flight, which holds their last tombstones, succeeds.
    pub(crate) finishing: Vec<Arc<str>>,
}

#[derive(Debug)]
pub(crate) struct PendingAppend {
    pub(crate) id: AppendId,
    pub(crate) ops: Vec<Op>,
    pub(crate) then: FollowUp,
    /// The response to send when the append completes. A failed append turns it into an error.
    pub(crate) response: Option<(Token, Reply)>,
    /// The groups that count this append among their appends in flight.
    pub(crate) groups: Vec<Arc<str>>,
    pub(crate) result: Option<Result<i64, AppendError>>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct AppendQueue {
    next_id: u64,
    pending: VecDeque<PendingAppend>,
    bytes: usize,
    offset_ops: usize,
}

impl AppendQueue {
    /// The bytes of all pending appends.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of committed-offset updates in the appends that are still pending.
    pub(crate) fn offset_ops(&self) -> usize {
        self.offset_ops
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Issues an append. The caller must count it as in flight in each of `groups`.
    pub(crate) fn push(
        &mut self,
        records: Vec<CoordinatorRecord>,
        ops: Vec<Op>,
        then: FollowUp,
        groups: Vec<Arc<str>>,
        effects: &mut Effects,
    ) -> AppendId {
        let id = AppendId(self.next_id);
        self.next_id += 1;
        let assignments: usize = match &then {
            FollowUp::Assign { assignments, .. } => {
                assignments.iter().map(|(id, bytes)| 64 + id.len() + bytes.len()).sum()
            }
            FollowUp::Replaced(replaced) => replaced.old.charge_bytes(),
            FollowUp::Delete(job) => job.results.iter().map(|(id, _)| 128 + id.len()).sum(),
            FollowUp::HoldOffsets { ops, .. } => ops.iter().map(Op::charge_bytes).sum(),
            FollowUp::EndTransaction { .. } => 0,
            FollowUp::Nothing | FollowUp::Outbox(_) | FollowUp::Sweep => 0,
        };
        let bytes =
            size_of::<PendingAppend>() + assignments + ops.iter().map(Op::charge_bytes).sum::<usize>();
        self.bytes += bytes;
        self.offset_ops += count_offset_ops(&ops);
        self.pending.push_back(PendingAppend { id, ops, then, response: None, groups, result: None, bytes });
        effects.appends.push(Append { id, records });
        id
    }

    /// Attaches a response to the pending append `id`, to be sent when that append completes. Returns false if no such
    /// append is pending.
    pub(crate) fn attach_response(&mut self, id: AppendId, token: Token, response: Reply) -> bool {
        match self.pending.iter_mut().rev().find(|append| append.id == id) {
            Some(append) => {
                append.response = Some((token, response));
                true
            }
            None => false,
        }
    }

    pub(crate) fn set_result(&mut self, id: AppendId, result: Result<i64, AppendError>) {
        if let Some(append) = self.pending.iter_mut().find(|append| append.id == id) {
            append.result.get_or_insert(result);
        }
    }

    /// Removes and returns the oldest pending append if its result is known, or else any failed append. Failed appends may
    /// be taken out of order because they change no state, and must not pile up while an earlier append waits for
    /// replication.
    pub(crate) fn pop_done(&mut self) -> Option<PendingAppend> {
        let position = match self.pending.front()?.result {
            Some(_) => 0,
            None => self.pending.iter().position(|append| matches!(append.result, Some(Err(_))))?,
        };
        let append = self.pending.remove(position)?;
        if self.pending.is_empty() {
            self.pending.shrink_to(16);
        }
        self.bytes -= append.bytes;
        self.offset_ops -= count_offset_ops(&append.ops);
        Some(append)
    }

    pub(crate) fn drain(&mut self) -> impl Iterator<Item = PendingAppend> {
        self.bytes = 0;
        self.offset_ops = 0;
        self.pending.drain(..)
    }
}

fn count_offset_ops(ops: &[Op]) -> usize {
    ops.iter().filter(|op| matches!(op, Op::Offset { value: Some(_), .. })).count()
}

/// Converts a prepared response after its append has failed: every successful result in it becomes the error.
pub(crate) fn with_error(response: Reply, error: &GroupError) -> Reply {
    match response {
        Reply::OffsetCommit(mut topics) => {
            for (_, result) in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                result.get_or_insert_with(|| error.clone());
            }
            Reply::OffsetCommit(topics)
        }
        Reply::OffsetDelete(_) => Reply::OffsetDelete(Err(error.clone())),
        Reply::LeaveGroup(_) => Reply::LeaveGroup(Err(error.clone())),
        Reply::Heartbeat(_) => Reply::Heartbeat(Err(error.clone())),
        Reply::DeleteGroups(mut results) => {
            for (_, result) in &mut results {
                if result.is_ok() {
                    *result = Err(error.clone());
                }
            }
            Reply::DeleteGroups(results)
        }
        other @ (Reply::JoinGroup(_) | Reply::SyncGroup(_)) => other,
    }
}
