//! The state that a group's handle, its task and its heartbeats share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::commit::Commits;
use super::coordinator::Coordinator;
use super::subscription::{Selector, Topics};
use super::{GroupMetadata, GroupSettings, Leave, Member};
use crate::cluster::Cluster;
use crate::{Error, TopicPartition};

pub(super) type Partitions = BTreeSet<TopicPartition>;

pub(super) struct Shared {
    pub(super) cluster: Cluster,
    pub(super) settings: Arc<GroupSettings>,
    pub(super) member: Arc<dyn Member>,
    pub(super) coordinator: Coordinator,
    pub(super) intent: watch::Receiver<Intent>,
    pub(super) membership: watch::Sender<Membership>,
    pub(super) commits: Commits,
    pub(super) join_failures: ReportOnce,
    /// The topics of the subscription that existed when it was first resolved.
    pub(super) first_topics: parking_lot::Mutex<Option<Topics>>,
}

/// Why the consumer's membership in its group ended.
#[derive(Debug)]
pub(super) enum End {
    /// The membership ended because the application called `unsubscribe` or `close`.
    Departing,
    /// The membership ended because the coordinator removed the member, or the application stopped polling. The consumer
    /// joins the group again.
    Lost,
    /// The membership ended with an error that a retry does not fix.
    Failed(Error),
}

/// What the application has asked the group's task to do.
#[derive(Debug, Default)]
pub(super) struct Intent {
    pub(super) selector: Option<Selector>,
    /// Counts the calls of `subscribe`.
    pub(super) subscriptions: u64,
    /// The number of times that the application has called `unsubscribe` or `close`.
    pub(super) departures: u64,
    /// The number of times that the consumer was asked to rejoin its group.
    pub(super) rejoins: u64,
    pub(super) leave: Leave,
    /// Whether the application has called `close`. This flag is set at once, whereas `is_closing` is set only after the
    /// final commit.
    pub(super) is_close_called: bool,
    pub(super) is_closing: bool,
    pub(super) is_aborted: bool,
}

/// The state of the consumer's group membership.
#[derive(Debug, Clone, Default)]
pub(super) struct Membership {
    /// The member id outlives a generation, so that the coordinator recognizes a member that joins again.
    pub(super) member_id: String,
    /// The generation or member epoch. `None` as soon as the partitions may belong to another member.
    pub(super) generation: Option<i32>,
    /// The last member id and generation in which this member validly owned its partitions.
    pub(super) last_valid: Option<(String, i32)>,
    /// True from `subscribe` until the consumer has left the group. While it is false, commits are made without membership.
    pub(super) is_subscribed: bool,
    /// Whether a JoinGroup or SyncGroup is running. The group's task commits nothing meanwhile, so a commit can wait for the
    /// outcome.
    pub(super) is_joining: bool,
    /// The assigned partitions that the group has handed to the consumer.
    pub(super) owned: Arc<Partitions>,
    /// The topics that the subscription last resolved to.
    pub(super) topics: Arc<Topics>,
    /// The number of `unsubscribe` and `close` calls that have completed. [`Intent::departures`] counts those that were
    /// made.
    pub(super) departures: u64,
    /// The error that ended the last membership, if a retry does not fix it. It is cleared when the member joins again.
    pub(super) failure: Option<Error>,
}

impl Membership {
    /// A member that was expelled keeps its last identity, so that the coordinator rejects its transactional commits. Without
    /// an identity they would be accepted unchecked.
    pub(super) fn metadata(&self, settings: &GroupSettings) -> GroupMetadata {
        let mut metadata = GroupMetadata::new(&settings.group_id);
        if let Some((member_id, generation)) = &self.last_valid {
            metadata.member_id.clone_from(member_id);
            metadata.generation_id = *generation;
            metadata.group_instance_id.clone_from(&settings.instance_id);
        }
        metadata
    }
}

impl Shared {
    pub(super) fn new(
        cluster: Cluster,
        settings: Arc<GroupSettings>,
        member: Arc<dyn Member>,
        intent: watch::Receiver<Intent>,
    ) -> Self {
        Self {
            coordinator: Coordinator::new(&cluster, &settings.group_id),
            first_topics: parking_lot::Mutex::default(),
            cluster,
            settings,
            member,
            intent,
            membership: watch::Sender::default(),
            commits: Commits::default(),
            join_failures: ReportOnce::default(),
        }
    }

    pub(super) fn member_id(&self) -> String {
        self.membership.borrow().member_id.clone()
    }

    pub(super) fn set_member_id(&self, member_id: String) {
        self.membership.send_modify(|membership| membership.member_id = member_id);
    }

    pub(super) fn generation(&self) -> Option<i32> {
        self.membership.borrow().generation
    }

    pub(super) fn admit(&self, member_id: String, generation: i32) {
        self.membership.send_modify(|membership| {
            membership.last_valid = Some((member_id.clone(), generation));
            membership.member_id = member_id;
            membership.generation = Some(generation);
            membership.failure = None;
        });
    }

    /// Ends the membership locally. From now on commits fail, and partitions are lost instead of revoked.
    pub(super) fn expel(&self) {
        self.membership.send_modify(|membership| membership.generation = None);
    }

    /// The timeout of one heartbeat. It is short enough to leave time for finding a new coordinator within
    /// the session.
    pub(super) fn heartbeat_timeout(&self) -> Duration {
        self.cluster.config().request_timeout.min(self.settings.session_timeout / 3)
    }

    /// Whether the member stays in its group when it stops, until its session expires. A static member does, so that a
    /// restart causes no rebalance (KIP-345).
    pub(super) fn remains(&self) -> bool {
        match self.intent.borrow().leave {
            Leave::Default => self.settings.instance_id.is_some(),
            Leave::Leave => false,
            Leave::Remain => true,
        }
    }

    pub(super) fn owned(&self) -> Arc<Partitions> {
        self.membership.borrow().owned.clone()
    }

    /// Completes when `condition` holds for the application's requests to the group, such as subscribing or closing.
    pub(super) async fn until(&self, condition: impl FnMut(&Intent) -> bool) {
        if self.intent.clone().wait_for(condition).await.is_err() {
            // Wait forever: all handles to the group are gone, so its task is about to be aborted.
            std::future::pending().await
        }
    }

    /// Completes when the application has called `unsubscribe` or `close`.
    pub(super) async fn departure_requested(&self) {
        let complete = self.membership.borrow().departures;
        self.until(|intent| intent.departures > complete).await;
    }

    /// Runs `work`, but returns `None` if the application calls `unsubscribe` or `close` first.
    pub(super) async fn unless_departing<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.departure_requested() => None,
            output = work => Some(output),
        }
    }

    /// Runs `work` for an automatic commit. Under a language binding, `unsubscribe` or `close` interrupts it, because the
    /// binding has its own rules and timeout for the final commit.
    pub(super) async fn unless_host_departs<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        match self.settings.hosting {
            Some(_) => self.unless_departing(work).await,
            None => Some(work.await),
        }
    }
}

/// Tells the application of a failure once, however often the background retries run into it.
#[derive(Debug, Default)]
pub(super) struct ReportOnce(Mutex<Option<String>>);

impl ReportOnce {
    pub(super) fn report(&self, member: &dyn Member, error: Error) {
        let text = Some(error.to_string());
        if std::mem::replace(&mut *self.0.lock(), text.clone()) != text {
            member.report(error);
        }
    }

    pub(super) fn reset(&self) {
        self.0.lock().take();
    }
}
