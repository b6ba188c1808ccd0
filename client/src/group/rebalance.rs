//! Changes the consumer's assignment, with the auto commit and the listener calls that belong to a change.

use std::sync::Arc;

use super::shared::{Partitions, Shared};
use super::{Rebalance, commit};
use crate::TopicPartition;

/// A guard that suspends delivery. While it exists, the application has finished with its records and gets no new ones.
pub(super) struct Suspended<'a>(&'a Arc<Shared>);

/// Suspends the delivery of records, and waits until the application has finished with its records by calling `poll` again.
pub(super) async fn suspend(shared: &Arc<Shared>) -> Suspended<'_> {
    let suspended = Suspended(shared);
    shared.member.suspend().await;
    suspended
}

/// Gives up all partitions. It also ends a suspension that began when the member was expelled.
pub(super) async fn release(shared: &Arc<Shared>) {
    if !shared.owned().is_empty() {
        suspend(shared).await.retain(|_| false).await;
    }
    shared.member.resume();
}

impl Suspended<'_> {
    /// Gives up the partitions that `keep` rejects, and returns whether there were any. A member that was expelled loses all.
    pub(super) async fn retain(&self, keep: impl Fn(&TopicPartition) -> bool) -> bool {
        let shared = self.0;
        let owned = shared.owned();
        let kept: Partitions = owned.iter().filter(|partition| keep(partition)).cloned().collect();
        let is_member = shared.generation().is_some();
        if owned.is_empty() || is_member && kept.len() == owned.len() {
            return false;
        }
        if is_member {
            shared.unless_host_departs(shared.member.confirm_topics()).await;
            commit::before_revocation(shared).await;
        }
        shared.member.in_poll(Box::pin(give_up(shared.clone(), kept))).await;
        true
    }

    /// Adds the partitions of `assignment` that this member does not own yet. The rebalance listener is called even if there
    /// are none.
    pub(super) async fn extend(&self, assignment: &Partitions) {
        let shared = self.0;
        if shared.generation().is_some() {
            shared.member.in_poll(Box::pin(take_over(shared.clone(), assignment.clone()))).await;
        }
    }
}

/// Revokes all of the member's partitions except `kept`. If the group membership ended while this rebalance step waited for
/// a poll, all partitions are reported as lost instead.
async fn give_up(shared: Arc<Shared>, kept: Partitions) {
    let (event, kept) = match shared.generation() {
        Some(_) => (Rebalance::Revoked, kept),
        None => (Rebalance::Lost, Partitions::new()),
    };
    let removed: Vec<_> = shared.owned().difference(&kept).cloned().collect();
    notify(&shared, event, removed.clone()).await;
    shared.member.remove(&removed);
    shared.membership.send_modify(|membership| membership.owned = Arc::new(kept));
}

async fn take_over(shared: Arc<Shared>, assignment: Partitions) {
    if shared.generation().is_none() {
        return;
    }
    let added: Vec<_> = assignment.difference(&shared.owned()).cloned().collect();
    shared
        .membership
        .send_modify(|membership| Arc::make_mut(&mut membership.owned).extend(added.iter().cloned()));
    shared.member.add(&added);
    notify(&shared, Rebalance::Assigned, added).await;
}

async fn notify(shared: &Shared, event: Rebalance, partitions: Vec<TopicPartition>) {
    tracing::info!(group = ?shared.settings.group_id, ?event, partitions = partitions.len(), "rebalance");
    shared.member.notify(event, partitions).await;
}

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        // Resume delivery only if the consumer is still a member. One that was expelled meanwhile delivers nothing until its
        // partitions have been removed.
        if self.0.generation().is_some() {
            self.0.member.resume();
        }
    }
}
