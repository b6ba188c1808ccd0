//! A leader's one pending ISR change, from its proposal to the controller's decision (AlterPartition, KIP-497).
//!
//! As in Kafka, the controller is assumed not to process an abandoned request after it has responded to a later one.

use weir_protocol::messages::ErrorCode;

use super::{Follower, Leader};

/// The kind of ISR change that a leader proposes to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The proposal adds a follower that has caught up to the ISR.
    Expand,
    /// The proposal removes lagging followers from the ISR.
    Shrink,
    /// The proposal only reports that the leader has recovered after an unclean election.
    Recover,
}

/// One partition of an AlterPartition request. Its `LeaderRecoveryState` is always RECOVERED.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The kind of ISR change.
    pub change: Change,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// The partition epoch on which the proposal is based.
    pub partition_epoch: i32,
    /// The new ISR without the leader: broker ids, and broker epochs or -1.
    pub followers: Vec<(i32, i64)>,
}

/// The partition state that the controller returns when it accepts a proposed ISR change.
#[derive(Clone, Copy, Debug)]
pub struct Committed<'a> {
    /// The partition's leader epoch, which the ISR change may have raised.
    pub leader_epoch: i32,
    /// The new partition epoch.
    pub partition_epoch: i32,
    /// The new ISR.
    pub isr: &'a [i32],
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    proposal: Proposal,
    /// The response did not show whether the proposal was committed; the metadata log will.
    awaits_metadata: bool,
    /// The controller's latest error for this ISR change, and the time of its first error.
    refusal: Option<(ErrorCode, i64)>,
}

impl Pending {
    pub(super) fn includes(&self, id: i32) -> bool {
        self.proposal.followers.iter().any(|(member, _)| *member == id)
    }
}

impl Leader {
    /// Proposes an ISR of the in-sync followers for which `stays` holds, plus `added`.
    pub(super) fn propose(
        &mut self,
        change: Change,
        stays: impl Fn(&Follower) -> bool,
        added: Option<(i32, i64)>,
    ) {
        let staying = self.followers.iter().filter(|it| it.is_in_isr && stays(it));
        let followers = staying.map(|it| (it.id, it.broker_epoch)).chain(added).collect();
        let (leader_epoch, partition_epoch) = (self.leader_epoch, self.partition_epoch);
        let proposal = Proposal { change, leader_epoch, partition_epoch, followers };
        self.pending = Some(Box::new(Pending { proposal, awaits_metadata: false, refusal: None }));
    }

    /// The proposal to send to the controller, repeatedly until [`Leader::resolve`] or [`Leader::update`] settles it.
    pub fn proposal(&self) -> Option<&Proposal> {
        self.pending.as_ref().filter(|pending| !pending.awaits_metadata).map(|pending| &pending.proposal)
    }

    /// The [`Leader::proposal`], unless it would leave this leader alone with committed records at or above `durable_end`. A
    /// power failure could then take their only copy that counts.
    pub fn safe_proposal(&self, durable_end: i64) -> Option<&Proposal> {
        let shrinks_to_leader = |it: &Proposal| it.change == Change::Shrink && it.followers.is_empty();
        self.proposal().filter(|it| !shrinks_to_leader(it) || durable_end >= self.high_watermark)
    }

    /// Whether the controller's ISR is only this leader, or may be so by now.
    pub fn is_alone(&self) -> bool {
        self.isr_size() == 1 || self.pending.as_ref().is_some_and(|it| it.proposal.followers.is_empty())
    }

    /// Records that the controller has refused the ISR change `sent`, or the whole AlterPartition request that carried it.
    /// The change stays pending.
    pub fn note_refusal(&mut self, sent: &Proposal, error: ErrorCode, now_ms: i64) {
        if let Some(pending) = self.pending.as_mut().filter(|pending| pending.proposal == *sent) {
            pending.refusal = Some((error, pending.refusal.map_or(now_ms, |(_, first_ms)| first_ms)));
        }
    }

    /// The latest error of a proposal that is still pending, and the milliseconds since its first error.
    ///
    /// As in Kafka, a proposal never times out: an earlier attempt may have been committed, so its followers may be in
    /// the ISR.
    pub fn unresolved_refusal(&self, now_ms: i64) -> Option<(ErrorCode, i64)> {
        let (error, first_ms) = self.pending.as_ref()?.refusal?;
        Some((error, now_ms.saturating_sub(first_ms)))
    }

    /// Applies the controller's response to the latest AlterPartition request, which carried the ISR proposal `sent`.
    pub fn resolve(&mut self, sent: &Proposal, response: Result<Committed<'_>, ErrorCode>, now_ms: i64) {
        if let Err(error) = response {
            self.note_refusal(sent, error, now_ms);
        }
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.proposal == *sent) else { return };
        match response {
            Ok(new)
                if new.leader_epoch == sent.leader_epoch && new.partition_epoch >= sent.partition_epoch =>
            {
                self.commit(new.partition_epoch, new.isr, now_ms);
            }
            // Drop the rejected proposal. The controller checks the partition epoch first, so these errors prove that no
            // earlier attempt was committed either.
            Err(ErrorCode::INELIGIBLE_REPLICA | ErrorCode::OPERATION_NOT_ATTEMPTED) => {
                self.pending = None;
                self.followers.iter_mut().for_each(|follower| follower.is_joining = false);
            }
            Ok(_)
            | Err(
                ErrorCode::FENCED_LEADER_EPOCH
                | ErrorCode::INVALID_UPDATE_VERSION
                | ErrorCode::INVALID_REQUEST
                | ErrorCode::NEW_LEADER_ELECTED
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ) => pending.awaits_metadata = true,
            Err(_) => {}
        }
    }
}
