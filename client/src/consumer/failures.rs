//! The calls that let a language binding handle failures in the same way as Java's consumer or librdkafka.

use std::mem::discriminant;
use std::time::Duration;

use super::assignment::Assignment;
use super::embed::Control;
use super::partition::Stop;
use crate::group::{Group, GroupProtocol};
use crate::{Error, Offsets, Result};

impl Control {
    /// Commits `offsets` without retrying a temporary failure.
    pub async fn try_commit(&self, offsets: &Offsets) -> Result<()> {
        self.group("commit")?.try_commit(offsets).await
    }

    /// The configured `session.timeout.ms`.
    pub fn session_timeout(&self) -> Duration {
        self.shared.config.session_timeout
    }

    /// The configured `group.protocol`.
    pub fn group_protocol(&self) -> GroupProtocol {
        self.shared.config.group_protocol
    }

    /// Whether the membership has ended, and the consumer has yet to give up its partitions.
    pub fn has_lost_partitions(&self) -> bool {
        self.group.as_ref().is_some_and(Group::has_lost_partitions)
    }

    /// Returns the errors that later polls will report, and the errors that currently keep partitions from being read.
    pub fn failures(&self) -> Vec<Error> {
        let state = self.shared.state.lock();
        let of_partitions = state.assignment.partitions.iter().filter_map(|(id, partition)| {
            let error = match &partition.stop {
                Some(Stop::Failed(error)) => error,
                _ => partition.failure.as_deref()?,
            };
            Some(error.clone().about(&id.topic))
        });
        state.assignment.errors.iter().cloned().chain(of_partitions).collect()
    }
}

impl Assignment {
    /// Whether an error with the same cause and topic is already queued for the application's next polls.
    pub(super) fn has_error_like(&self, error: &Error) -> bool {
        let cause = |error: &Error| {
            let topic = if let Error::Broker { topic, .. } = error { topic.clone() } else { None };
            (discriminant(error), error.code(), topic)
        };
        self.errors.iter().any(|pending| cause(pending) == cause(error))
    }
}
