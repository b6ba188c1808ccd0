//! The part of a consumer's configuration that concerns its group.

use std::time::Duration;

use super::{Assignor, Hosting};
use crate::config::{Value, one_of};

/// How the members of a group agree on an assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum GroupProtocol {
    /// One member computes the assignment, with an [`Assignor`]. All brokers support it.
    #[default]
    Classic,
    /// The coordinator computes the assignment, and members that keep their partitions are not interrupted (KIP-848). It
    /// needs Kafka 4.0 or newer.
    Consumer,
}

impl Value for GroupProtocol {
    fn parse(text: &str) -> Result<Self, String> {
        one_of(text, &[("classic", Self::Classic), ("consumer", Self::Consumer)])
    }
}

#[derive(Debug, Clone)]
pub(crate) struct GroupSettings {
    pub(crate) group_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) protocol: GroupProtocol,
    /// The assignors in order of preference. The list is not empty.
    pub(crate) assignors: Vec<Assignor>,
    pub(crate) remote_assignor: Option<String>,
    pub(crate) rack: Option<String>,
    /// The configured `session.timeout.ms`. With KIP-848 the broker has its own session timeout, and this one is how long
    /// the consumer waits for a response before it looks for the coordinator again.
    pub(crate) session_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) max_poll_interval: Duration,
    /// The interval between auto commits, or `None` if auto commit is disabled.
    pub(crate) auto_commit_interval: Option<Duration>,
    pub(crate) auto_create_topics: bool,
    /// The hooks and assignors of a language binding, if one embeds this consumer.
    pub(crate) hosting: Option<Hosting>,
}

impl GroupSettings {
    /// The language binding that embeds this consumer, if it runs the partition assignors itself.
    pub(super) fn assigning_host(&self) -> Option<&Hosting> {
        self.hosting.as_ref().filter(|hosting| !hosting.assignors.is_empty())
    }
}
