//! Moves a member one step from the partitions it owns towards its target assignment (KIP-848).
//!
//! A member first revokes the partitions that are not in its target, and keeps its epoch until it confirms that. Then it
//! gets the target's epoch, and each new partition as soon as no other member owns it.

use super::assignment::{Assignment, Owned, TopicPartition};
use super::member::{Current, MemberState};

/// Computes a member's next assignment and epoch on the way to its target assignment. `reported` holds the partitions that
/// the member says it owns, if it sent any; `is_taken` returns whether any member, this one included, owns a partition.
pub(crate) fn reconcile(
    current: &Current,
    target: &Assignment,
    target_epoch: i32,
    reported: Option<&Assignment>,
    is_taken: impl Fn(&TopicPartition) -> bool,
) -> Current {
    let may_own = |owned: &Owned| {
        let is_reported = |reported: &Assignment| owned.partitions.iter().any(|it| reported.has(it));
        !owned.partitions.is_empty() && reported.is_none_or(is_reported)
    };
    let at = |epoch: i32, state, assigned, revoking| Current {
        epoch,
        previous_epoch: if epoch == current.epoch { current.previous_epoch } else { current.epoch },
        state,
        assigned,
        revoking,
    };
    if may_own(&current.revoking) {
        return current.clone();
    }
    let kept = || current.assigned.iter().filter(|(partition, _)| target.has(partition));
    let revoking: Owned = current.assigned.iter().filter(|(partition, _)| !target.has(partition)).collect();
    if may_own(&revoking) {
        let has_revoked = current.state == MemberState::UnrevokedPartitions;
        let epoch =
            if has_revoked { current.epoch.saturating_add(1).min(target_epoch) } else { current.epoch };
        return at(epoch, MemberState::UnrevokedPartitions, kept().collect(), revoking);
    }
    let free = target
        .iter()
        .filter(|partition| !is_taken(partition) || current.revoking.partitions.has(partition))
        .map(|partition| (*partition, target_epoch));
    let assigned: Owned = kept().chain(free).collect();
    let is_complete = assigned.partitions.len() == target.len();
    let state = if is_complete { MemberState::Stable } else { MemberState::UnreleasedPartitions };
    at(target_epoch, state, assigned, Owned::default())
}
