//! Consumer group membership and offsets.
//!
//! One task per consumer joins the group and directs rebalances ([`task`]). Heartbeats have a task of their own, so neither a
//! slow listener nor a slow application delays them. The consumer is seen only through [`Member`].

mod assignor;
mod classic;
mod commit;
mod coordinator;
mod failures;
mod heartbeats;
mod host;
mod kip848;
pub(crate) mod offsets;
mod rebalance;
mod settings;
mod shared;
mod subscription;
mod task;
mod topics;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub use self::assignor::Assignor;
pub(crate) use self::classic::wire::{decode_assignment, fuzz};
pub use self::host::{Assignments, GroupMember, Host, Hosting, Leave};
pub use self::settings::GroupProtocol;
pub(crate) use self::settings::GroupSettings;
use self::shared::{Intent, Membership, Shared};
use self::subscription::Selector;
pub(crate) use self::subscription::Subscription;
use crate::cluster::Cluster;
use crate::{Error, Offsets, Result, TopicPartition};

/// The time that leaving the group may still take when the caller's deadline has already passed.
const MIN_LEAVE_TIME: Duration = Duration::from_millis(100);

/// The operations through which the group's task changes and inspects its consumer.
pub(crate) trait Member: Send + Sync + 'static {
    /// These partitions are now assigned. The consumer calls [`Group::committed`] to find their positions.
    fn add(&self, partitions: &[TopicPartition]);
    /// Drops the buffers and positions of these partitions.
    fn remove(&self, partitions: &[TopicPartition]);
    /// Stops delivering records and resolving positions until [`Member::resume`] is called. The future completes once the
    /// application is inside `poll`, `unsubscribe` or `close`, and so has finished with the records it was given.
    fn suspend(&self) -> BoxFuture<'static, ()>;
    fn resume(&self);
    /// Completes once the consumer has no position left from a topic that was deleted and recreated under the same name.
    /// This relies on the brokers responding.
    fn confirm_topics(&self) -> BoxFuture<'static, ()>;
    /// The offsets that an auto commit may send now, for all assigned partitions that have a position.
    fn processed(&self) -> Offsets;
    /// The time since the last `poll` returned, or zero while the application is inside `poll`.
    fn since_last_poll(&self) -> Duration;
    /// Completes when the application is next inside `poll`.
    fn polled(&self) -> BoxFuture<'static, ()>;
    /// Runs `step`, a step of a rebalance, inside the application's polls. The methods `add`, `remove` and `notify` are
    /// called only from such a step.
    fn in_poll(&self, step: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Runs the application's rebalance listener. It is called while delivery is suspended: before partitions are removed,
    /// or after they are added.
    fn notify(&self, event: Rebalance, partitions: Vec<TopicPartition>) -> BoxFuture<'static, ()>;
    /// Queues `error`, so that the application's next `poll` returns it.
    fn report(&self, error: Error);
    /// Whether an error is queued for the application's next `poll`.
    fn has_errors(&self) -> bool;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rebalance {
    Assigned,
    Revoked,
    Lost,
}

/// The state of a consumer's group membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberState {
    /// The consumer has no subscription.
    NotSubscribed,
    /// The consumer is joining, or joins at its next poll.
    Joining,
    /// The coordinator has admitted the consumer to the group.
    Joined,
    /// Another consumer took this consumer's `group.instance.id`. This one joins again only after another
    /// `subscribe`.
    Fenced,
}

/// A consumer's identity in its group. A transactional producer sends it with offsets, so that the coordinator can reject
/// those of a former member (KIP-447).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMetadata {
    /// The consumer's `group.id`.
    pub group_id: String,
    /// The generation, or the member epoch with [`GroupProtocol::Consumer`]. -1 if the consumer has not joined.
    pub generation_id: i32,
    /// The id that the coordinator knows the consumer by. Empty if the consumer has not joined.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub group_instance_id: Option<String>,
}

impl GroupMetadata {
    /// Creates the group metadata for a client that commits offsets to `group_id` without being a member.
    pub fn new(group_id: impl Into<String>) -> Self {
        Self {
            group_id: group_id.into(),
            generation_id: -1,
            member_id: String::new(),
            group_instance_id: None,
        }
    }
}

/// A handle to the group's task. Dropping the last one has the effect of [`Group::abort`].
#[derive(Debug, Clone)]
pub(crate) struct Group {
    /// The state shared with the group's background task. The reference is weak to avoid a cycle: that state refers to the
    /// consumer, which owns this handle.
    shared: Weak<Shared>,
    settings: Arc<GroupSettings>,
    intent: watch::Sender<Intent>,
    membership: watch::Receiver<Membership>,
}

impl Group {
    /// Spawns the background task that manages the group membership. Until [`Group::subscribe`] is called, that task only
    /// auto-commits.
    pub(crate) fn start(cluster: Cluster, settings: GroupSettings, member: Arc<dyn Member>) -> Self {
        let settings = Arc::new(settings);
        let (intent, receiver) = watch::channel(Intent::default());
        let shared = Arc::new(Shared::new(cluster, settings.clone(), member, receiver));
        let group = Self {
            shared: Arc::downgrade(&shared),
            settings,
            intent,
            membership: shared.membership.subscribe(),
        };
        tokio::spawn(crate::origin::inherit(task::run(shared)));
        group
    }

    /// Replaces the subscription. The consumer joins at its next `poll`.
    pub(crate) fn subscribe(&self, subscription: Subscription) -> Result<()> {
        let selector = Selector::new(subscription)?;
        let shared = self.shared()?;
        self.intent.send_modify(|intent| {
            intent.selector = Some(selector);
            intent.subscriptions += 1;
        });
        shared
            .membership
            .send_modify(|membership| (membership.is_subscribed, membership.failure) = (true, None));
        shared.join_failures.reset();
        Ok(())
    }

    /// Auto-commits, revokes the partitions and leaves the group. It leaves even if the commit fails.
    pub(crate) async fn unsubscribe(&self) -> Result<()> {
        self.depart(false).await
    }

    /// Leaves the group like [`Group::unsubscribe`], and also ends the group membership task.
    pub(crate) async fn close(&self) -> Result<()> {
        self.intent.send_modify(|intent| intent.is_close_called = true);
        self.depart(true).await
    }

    /// Revokes the partitions, however long that takes, and then tries to leave the group until `deadline`. It makes no
    /// commit, because the language binding has done that.
    pub(crate) async fn depart_by(&self, leave: Leave, deadline: Instant) {
        self.intent.send_modify(|intent| intent.leave = leave);
        let departures = self.request_departure(false);
        let mut membership = self.membership.clone();
        let _ = membership.wait_for(|membership| membership.owned.is_empty()).await;
        let left = membership.wait_for(|membership| membership.departures >= departures);
        let _ = timeout_at(deadline.max(Instant::now() + MIN_LEAVE_TIME), left).await;
    }

    /// Makes a member of a classic group join again, unless it is already joining.
    pub(crate) fn rejoin(&self) {
        self.intent.send_modify(|intent| intent.rejoins += 1);
    }

    /// The topics that the subscription last resolved to.
    pub(crate) fn topics(&self) -> Vec<Arc<str>> {
        self.membership.borrow().topics.iter().cloned().collect()
    }

    /// Ends the group's background task without committing offsets. The member leaves the group in the background.
    pub(crate) fn abort(&self) {
        self.intent.send_modify(|intent| intent.is_aborted = true);
    }

    /// Commits `offsets`. Commits take effect in the order of the calls, and a cancelled one may still take effect in that
    /// order.
    pub(crate) async fn commit(&self, offsets: &Offsets) -> Result<()> {
        commit::manual(&self.shared()?, offsets).await
    }

    /// Like [`Group::commit`], but a temporary failure is not retried.
    pub(crate) async fn try_commit(&self, offsets: &Offsets) -> Result<()> {
        commit::single(&self.shared()?, offsets).await
    }

    /// Whether the membership has ended, and the consumer has yet to give up its partitions.
    pub(crate) fn has_lost_partitions(&self) -> bool {
        let membership = self.membership.borrow();
        membership.generation.is_none() && !membership.owned.is_empty()
    }

    /// Commits [`Member::processed`] now, if auto commit is enabled.
    pub(crate) async fn auto_commit(&self) -> Result<()> {
        commit::automatic(&self.shared()?).await
    }

    /// The committed offsets of those `partitions` that have one. It waits for transactions that have offsets pending.
    pub(crate) async fn committed(&self, partitions: &[TopicPartition]) -> Result<Offsets> {
        offsets::fetch_from(&self.shared()?.coordinator, Some(partitions), true).await
    }

    /// Those of `partitions` that have appeared since the group began to read: the group has an offset elsewhere, or
    /// their topic was created after this member subscribed.
    pub(crate) async fn new_partitions(&self, partitions: &[TopicPartition]) -> Result<Vec<TopicPartition>> {
        let shared = self.shared()?;
        let offsets = offsets::fetch_from(&shared.coordinator, None, false).await?;
        let is_subscribed = self.membership.borrow().is_subscribed;
        let first = shared.first_topics.lock();
        let is_new = |id: &&TopicPartition| {
            !offsets.is_empty()
                || is_subscribed && first.as_ref().is_some_and(|first| !first.contains(&id.topic))
        };
        Ok(partitions.iter().filter(is_new).cloned().collect())
    }

    pub(crate) fn metadata(&self) -> GroupMetadata {
        self.membership.borrow().metadata(&self.settings)
    }

    /// The consumer's membership state, and the error with which requests to the coordinator fail, if any.
    pub(crate) fn status(&self) -> (MemberState, Option<Error>) {
        let Ok(shared) = self.shared() else { return (MemberState::NotSubscribed, None) };
        let membership = self.membership.borrow().clone();
        let state = match membership.failure.as_ref().and_then(Error::code) {
            _ if !membership.is_subscribed => MemberState::NotSubscribed,
            Some(crate::ErrorCode::FENCED_INSTANCE_ID) => MemberState::Fenced,
            _ if membership.generation.is_none() || membership.is_joining => MemberState::Joining,
            _ => MemberState::Joined,
        };
        (state, membership.failure.or_else(|| shared.coordinator.failure()))
    }

    async fn depart(&self, is_closing: bool) -> Result<()> {
        // Commit before leaving the group, because the commit may need a running rebalance to finish, and leaving interrupts
        // that.
        let committed = self.auto_commit().await;
        let departures = self.request_departure(is_closing);
        let mut membership = self.membership.clone();
        membership
            .wait_for(|membership| membership.departures >= departures)
            .await
            .map_err(|_| Error::Closed)?;
        committed
    }

    /// Asks the group's task to leave the group, and returns the sequence number of that request.
    fn request_departure(&self, is_closing: bool) -> u64 {
        let mut departures = 0;
        self.intent.send_modify(|intent| {
            intent.selector = None;
            intent.is_closing |= is_closing;
            intent.departures += 1;
            departures = intent.departures;
        });
        departures
    }

    fn shared(&self) -> Result<Arc<Shared>> {
        self.shared.upgrade().ok_or(Error::Closed)
    }
}
