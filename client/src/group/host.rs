//! The parts of group membership that a language binding takes over.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::cluster::ClusterInfo;
use crate::{Error, Offsets, TopicPartition};

/// Encoded assignments by member id.
pub type Assignments = Vec<(String, Vec<u8>)>;

/// The part of group membership that a language binding implements. The group's task calls it, and may drop a future before
/// it completes. Subscriptions and assignments are whole encoded structures of the consumer protocol.
pub trait Host: Send + Sync + 'static {
    /// Selects the subscribed topics from all topics. Each topic comes with whether it is internal.
    fn match_topics(&self, topics: Vec<(Arc<str>, bool)>) -> BoxFuture<'static, Vec<Arc<str>>>;
    /// Returns an encoded subscription for each of [`Hosting::assignors`]. `None` makes the member join the group again.
    fn subscriptions(
        &self,
        topics: Vec<Arc<str>>,
        owned: Vec<TopicPartition>,
        generation: i32,
    ) -> BoxFuture<'static, Option<Vec<Vec<u8>>>>;
    /// Computes the members' assignments when this member is the leader. `None` makes the member join again.
    fn assign(
        &self,
        assignor: String,
        members: Vec<GroupMember>,
        cluster: ClusterInfo,
    ) -> BoxFuture<'static, Option<Assignments>>;
    /// Receives this member's encoded assignment, after partitions are revoked and before new ones are added.
    fn on_assignment(&self, assignor: String, assignment: Vec<u8>) -> BoxFuture<'static, ()>;
    /// An automatic commit has ended.
    fn auto_committed(&self, offsets: Offsets, error: Option<Error>);
}

/// A language binding's [`Host`], together with the partition assignors that the binding runs.
#[derive(Clone)]
#[non_exhaustive]
pub struct Hosting {
    /// The language binding's implementation of the group membership callbacks.
    pub host: Arc<dyn Host>,
    /// The names of the assignors that the binding runs. Unless the list is empty, it replaces
    /// `partition.assignment.strategy`.
    pub assignors: Vec<String>,
    /// Whether all assignors that the binding runs use the cooperative rebalance protocol.
    pub is_cooperative: bool,
    /// Whether failures are handled as by Java's consumer. Otherwise they are handled as by librdkafka.
    pub follows_java: bool,
}

impl Hosting {
    /// Combines a language binding's group membership callbacks, `host`, with the names of the partition assignors that the
    /// binding runs.
    pub fn new(host: impl Host, assignors: Vec<String>, is_cooperative: bool) -> Self {
        Self { host: Arc::new(host), assignors, is_cooperative, follows_java: false }
    }
}

impl fmt::Debug for Hosting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hosting").field("assignors", &self.assignors).finish_non_exhaustive()
    }
}

/// A member of a classic group, as the group's leader sees it when it computes the assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMember {
    /// The member id that the coordinator assigned.
    pub member_id: String,
    /// The member's `group.instance.id`.
    pub instance_id: Option<String>,
    /// The member's encoded subscription for the chosen assignor. It is untrusted.
    pub subscription: Vec<u8>,
}

/// Whether a consumer that closes tells the coordinator that it is leaving the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Leave {
    /// On close, a dynamic member leaves the group and a static member remains in it.
    #[default]
    Default,
    /// The consumer leaves the group on close, even if it is a static member.
    Leave,
    /// The consumer does not leave the group on close, so it stays a member until its session expires.
    Remain,
}
