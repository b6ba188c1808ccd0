//! The calls that choose what is read: subscriptions, assignments, seeks and pauses.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Consumer;
use crate::{
    Dialect, Error, Kind, Offsets, PartitionState, Record, Result, Start, Subscription, TopicPartition,
};

pub(super) enum Subscribed {
    Topics(BTreeSet<Arc<str>>),
    Pattern,
}

/// The error for mixing topics, a pattern and a manual assignment. It has the text of Java's exception, because applications
/// and tests match that.
fn exclusive() -> Error {
    Error::new(Kind::IllegalState, "Subscription to topics, partitions and pattern are mutually exclusive")
}

impl Consumer {
    /// Replaces the subscription. The consumer joins at its next poll.
    pub fn subscribe(&self, subscription: Subscription) -> Result<()> {
        self.call(|| {
            self.check_group()?;
            let next = match &subscription {
                Subscription::Topics(names) => {
                    Subscribed::Topics(names.iter().map(|name| name.as_str().into()).collect())
                }
                _ => Subscribed::Pattern,
            };
            let mut subscribed = self.subscribed.lock();
            let manual =
                if subscribed.is_none() && !self.is_departing() { self.assignment() } else { Vec::new() };
            let is_other_kind = |former| std::mem::discriminant(former) != std::mem::discriminant(&next);
            if self.relay.dialect == Dialect::Java
                && (!manual.is_empty() || subscribed.as_ref().is_some_and(is_other_kind))
            {
                return Err(exclusive());
            }
            self.relay.forget_pattern();
            self.control.subscribe(subscription)?;
            *subscribed = Some(next);
            Ok(self.control.reassign(&manual, &[])?)
        })
    }

    /// The subscribed topics. For a pattern, they are those that matched last.
    pub fn subscription(&self) -> Vec<Arc<str>> {
        match &*self.subscribed.lock() {
            None => Vec::new(),
            Some(Subscribed::Topics(names)) => names.iter().cloned().collect(),
            Some(Subscribed::Pattern) => self.control.subscribed_topics(),
        }
    }

    /// Makes this consumer rejoin its classic group, to trigger a rebalance.
    pub fn enforce_rebalance(&self, reason: &str) -> Result<()> {
        self.call(|| {
            self.check_group()?;
            tracing::info!(reason, "the application asks to join the group again");
            Ok(self.control.rejoin()?)
        })
    }

    /// Reads exactly `partitions`. The positions of removed partitions are not committed.
    pub fn assign(&self, partitions: &[(TopicPartition, Start)]) -> Result<()> {
        let wanted: BTreeSet<_> = partitions.iter().map(|(id, _)| id).collect();
        let mut removed = self.assignment();
        removed.retain(|id| !wanted.contains(id));
        self.reassign(&removed, partitions)
    }

    fn reassign(&self, removed: &[TopicPartition], added: &[(TopicPartition, Start)]) -> Result<()> {
        self.call(|| {
            if self.relay.dialect == Dialect::Java && self.subscribed.lock().is_some() {
                return Err(exclusive());
            }
            Ok(self.control.reassign(removed, added)?)
        })
    }

    /// The partitions that are read, in order.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.control.assignment()
    }

    /// Seeks an assigned partition to `to`, and resumes reading it if an error had stopped it.
    pub fn seek(&self, partition: &TopicPartition, to: Start) -> Result<()> {
        self.call(|| {
            self.partition_state(partition)?;
            Ok(self.control.move_to(partition, to)?)
        })
    }

    /// Gives `records` back, so that the next polls return them again without a fetch, and moves the positions back before
    /// them. They must be the last records that the latest poll returned from their partitions, in the same order.
    pub fn give_back(&self, records: Vec<Record>) -> Result<()> {
        self.call(|| {
            self.control.give_back(records);
            Ok(())
        })
    }

    /// Stops delivering assigned partitions.
    pub fn pause(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.call(|| {
            partitions.iter().try_for_each(|id| self.partition_state(id).map(drop))?;
            Ok(self.control.pause(partitions)?)
        })
    }

    /// Continues paused partitions.
    pub fn resume(&self, partitions: &[TopicPartition]) -> Result<()> {
        self.call(|| {
            if let Some(id) = self.control.first_unassigned(partitions) {
                return Err(Error::not_assigned(id));
            }
            self.may_be_stopped.store(true, std::sync::atomic::Ordering::Relaxed);
            Ok(self.control.resume(partitions)?)
        })
    }

    /// The paused partitions, in order.
    pub fn paused(&self) -> Vec<TopicPartition> {
        self.control.paused()
    }

    /// The positions after all delivered records, with their leader epochs.
    pub fn positions(&self) -> Offsets {
        self.control.positions()
    }

    /// The partitions whose position the last poll has advanced past transaction markers, aborted records or offsets that
    /// compaction has removed. Only [`Dialect::Java`] reports them.
    pub fn skipped(&self) -> Vec<PartitionState> {
        self.control.skipped()
    }

    /// The offsets that the consumer commits when the application calls commit without arguments.
    pub fn committable(&self) -> Offsets {
        self.control.committable()
    }

    /// The offsets that an automatic commit would send once the application has finished with the records of the last poll.
    pub fn final_offsets(&self) -> Offsets {
        self.control.final_offsets()
    }

    /// Whether the consumer's group membership has ended, and the application has yet to respond to
    /// [`Event::Lost`](crate::Event::Lost).
    pub fn has_lost_partitions(&self) -> bool {
        self.control.has_lost_partitions()
    }

    /// The errors that polls have yet to return, and those that keep partitions from being read.
    pub fn failures(&self) -> Vec<Error> {
        self.control.failures().into_iter().map(Error::from).collect()
    }

    /// The state of an assigned partition as the consumer knows it, without asking a broker.
    pub fn partition_state(&self, partition: &TopicPartition) -> Result<PartitionState> {
        self.control.partition_state(partition).ok_or_else(|| Error::not_assigned(partition))
    }
}
