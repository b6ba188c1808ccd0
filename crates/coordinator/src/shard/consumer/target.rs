//! Keeps a consumer group's target assignment up to date with its subscriptions and the cluster's topics.

use std::sync::Arc;

use crate::command::Notice;
use crate::config::Usage;
use crate::consumer_group::member::PARTITION_CHARGE_BYTES;
use crate::consumer_group::outbox::record_charge_bytes;
use crate::consumer_group::{Assignment, ConsumerGroup, Context, Subscriptions, records};
use crate::error::GroupError;
use crate::shard::turn::Turn;

/// A reservation of temporary memory for one step of the coordinator. It counts as group state until it is dropped.
pub(in crate::shard) struct Scratch<'a> {
    usage: &'a Usage,
    bytes: usize,
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        Usage::shift(&self.usage.bytes, self.bytes, 0);
    }
}

impl<'a> Turn<'a> {
    pub(in crate::shard) fn scratch(
        &mut self,
        group_id: &Arc<str>,
        bytes: usize,
    ) -> Result<Scratch<'a>, GroupError> {
        self.admit_bytes(group_id, bytes)?;
        Usage::shift(&self.usage.bytes, 0, bytes);
        Ok(Scratch { usage: self.usage, bytes })
    }

    /// Refuses a record that is larger than one batch of `__consumer_offsets` may be.
    pub(in crate::shard) fn check_record_size(&self, size_bytes: usize) -> Result<(), GroupError> {
        let limit_bytes = self.config.max_append_bytes;
        if size_bytes > limit_bytes {
            Err(GroupError::MessageTooLarge { size_bytes, limit_bytes })
        } else {
            Ok(())
        }
    }

    pub(super) fn bump_epoch(&mut self, consumer: &mut ConsumerGroup, reason: String) {
        self.note_rebalance(&consumer.roster.id, consumer.roster.epoch, reason);
        consumer.bump_epoch();
    }

    /// Computes a new target assignment if one is needed and due. While memory is short, members keep the old one.
    ///
    /// # Errors
    /// A member's assignment would not fit in a record, and the request has changed nothing.
    pub(super) fn update_target(
        &mut self,
        consumer: &mut ConsumerGroup,
        context: &Context<'_>,
    ) -> Result<(), GroupError> {
        let is_outdated = consumer.roster.epoch != consumer.roster.assignment_epoch;
        let is_checked = consumer.roster.topics_version == Some(context.topics.version());
        // A group with only one member does not wait for the assignment interval before it gets a new target assignment.
        let is_early = self.now_ms < consumer.roster.next_assignment_ms && consumer.member_count() > 1;
        if is_early || (is_checked && !is_outdated) {
            return Ok(());
        }
        match self.assign(consumer, context, is_outdated) {
            Ok(false) => Ok(()),
            result => {
                consumer.roster.next_assignment_ms = self.after(context.settings.assignment_interval_ms);
                result.map(drop).or_else(|error| consumer.roster.postpone_or_refuse(error))
            }
        }
    }

    /// Computes the target assignment, and returns whether there is a new one.
    fn assign(
        &mut self,
        consumer: &mut ConsumerGroup,
        context: &Context<'_>,
        is_outdated: bool,
    ) -> Result<bool, GroupError> {
        let group_id = Arc::clone(&consumer.roster.id);
        let subscriptions = Subscriptions::of(consumer);
        let _for_topics = self.scratch(&group_id, subscriptions.resolve_bytes())?;
        let input = subscriptions.resolve(&*context.topics);
        let metadata_hash = input.metadata_hash();
        let is_needed = is_outdated || metadata_hash != consumer.metadata_hash();
        if is_needed {
            let _for_partitions = self.scratch(&group_id, input.assign_bytes())?;
            let targets = consumer.assignor(context.settings.assignors).assign(&input);
            self.admit_targets(consumer, &targets)?;
            if !is_outdated {
                self.bump_epoch(consumer, "its topics changed".to_owned());
            }
            consumer.set_targets(targets, metadata_hash, self.wall_ms());
            self.counters.consumer_rebalances += 1;
            let (generation_id, members) = (consumer.roster.epoch, consumer.member_count());
            self.effects.notices.push(Notice::GenerationFormed { group_id, generation_id, members });
        }
        consumer.roster.topics_version = Some(context.topics.version());
        Ok(is_needed)
    }

    fn admit_targets(&mut self, consumer: &ConsumerGroup, targets: &[Assignment]) -> Result<(), GroupError> {
        let mut more_bytes = 0;
        for (member, target) in
            consumer.members().zip(targets).filter(|(member, target)| member.target != **target)
        {
            let record_bytes = consumer.roster.id.len() + member.id.len() + records::assignment_bytes(target);
            self.check_record_size(record_bytes)?;
            more_bytes += record_charge_bytes(record_bytes)
                + (PARTITION_CHARGE_BYTES * target.len()).saturating_sub(member.assignments_charge_bytes());
        }
        self.admit_bytes(&consumer.roster.id, more_bytes)
    }
}
