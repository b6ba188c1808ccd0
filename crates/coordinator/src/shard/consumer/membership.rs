//! Adds, updates, replaces and removes the members of a consumer group, whichever protocol they speak.

use std::sync::Arc;

use weir_protocol::wire::Uuid;

use super::target::Scratch;
use crate::consumer_group::heartbeat::JOIN_EPOCH;
use crate::consumer_group::member::{Member, Metadata};
use crate::consumer_group::outbox::record_charge_bytes;
use crate::consumer_group::{ConsumerGroup, Context, MAPS_CHARGE_BYTES};
use crate::error::{GroupError, Unavailable};
use crate::group::Group;
use crate::roster::Part;
use crate::shard::turn::Turn;

/// Generates a member id in Kafka's format.
pub(super) fn new_member_id(random: u128) -> Arc<str> {
    Uuid(random.to_be_bytes()).to_string().into()
}

/// A change to the metadata of a consumer group member that has not been applied to the group yet.
pub(super) struct Update {
    pub(super) id: Arc<str>,
    pub(super) metadata: Metadata,
    /// The earlier member with the same instance id, whose partitions a rejoining static member inherits. Their member ids
    /// may be equal.
    pub(super) replaces: Option<Arc<str>>,
}

impl<'a> Turn<'a> {
    /// Checks a member's update against the limits on members and memory. The result reserves the memory until the group's
    /// usage counters are updated.
    pub(super) fn admit_consumer(
        &mut self,
        consumer: &ConsumerGroup,
        update: &Update,
        context: &Context<'_>,
    ) -> Result<Option<Scratch<'a>>, GroupError> {
        let before = consumer.member(update.replaces.as_ref().unwrap_or(&update.id));
        if update.replaces.is_none() && before.is_some_and(|member| member.metadata == update.metadata) {
            return Ok(None);
        }
        if before.is_none() {
            let limit = context.settings.max_size;
            if consumer.member_count() >= limit {
                return Err(GroupError::GroupMaxSizeReached { limit });
            }
            let limit = self.limits.members;
            if self.usage.members() >= limit {
                return Err(self.limit(&consumer.roster.id, Unavailable::Members { limit }));
            }
        }
        let record_bytes = consumer.roster.id.len() + update.id.len() + update.metadata.record_bytes();
        self.check_record_size(record_bytes)?;
        let bytes = |id: &str, metadata: &Metadata| {
            Member::base_charge_bytes(&consumer.roster.id, id) + metadata.charge_bytes()
        };
        let (size_bytes, limit_bytes) = (bytes(&update.id, &update.metadata), self.limits.member_bytes);
        if size_bytes > limit_bytes {
            return Err(GroupError::MessageTooLarge { size_bytes, limit_bytes });
        }
        let growth = match before {
            Some(member) => size_bytes.saturating_sub(bytes(&member.id, &member.metadata)),
            None => size_bytes + MAPS_CHARGE_BYTES,
        };
        self.scratch(&consumer.roster.id, growth + 2 * record_charge_bytes(record_bytes)).map(Some)
    }

    /// Applies an accepted update to a consumer group member, and restarts the member's session. Returns whether its
    /// subscription changed.
    pub(super) fn update_consumer(
        &mut self,
        consumer: &mut ConsumerGroup,
        update: Update,
        context: &Context<'_>,
    ) -> bool {
        let Update { id, metadata, replaces } = update;
        let before = consumer.member(replaces.as_ref().unwrap_or(&id)).map(|member| &member.metadata);
        let is_new = before.is_none();
        let is_resubscribed = before.is_none_or(|before| !before.has_same_subscription(&metadata));
        // A static member may rejoin with a member id that another member holds. That other member is then removed.
        let displaces =
            replaces.as_ref().is_some_and(|old_id| *old_id != id) && consumer.member(&id).is_some();
        let changes_assignor = before.is_some_and(|before| before.assignor != metadata.assignor);
        if is_resubscribed || displaces || changes_assignor {
            let what = if is_new { "joined" } else { "changed its subscription" };
            self.bump_epoch(consumer, format!("member {id} {what}"));
        }
        if let Some(old_id) = replaces.as_ref().filter(|old_id| **old_id != id) {
            self.note_replacement(&consumer.roster.id, old_id, &id);
        }
        let old = replaces.and_then(|old_id| consumer.remove_member(&old_id));
        if old.is_some() || is_new {
            consumer.remove_member(&id);
            let old = old.unwrap_or_default();
            consumer.add_member(Member {
                id: Arc::clone(&id),
                metadata,
                current: old.current.inherited(JOIN_EPOCH),
                target: old.target,
                session_deadline_ms: i64::MAX,
                rebalance_deadline: None,
            });
        } else {
            consumer.set_metadata(&id, metadata);
        }
        if (is_resubscribed && !is_new) || displaces {
            consumer.drop_unused_regexes();
        }
        consumer.touch(&id, self.now_ms, context.settings.session_timeout_ms);
        is_resubscribed
    }

    /// Removes members from a consumer group; the caller logs why. If only classic members remain, the group may become a
    /// classic group.
    pub(super) fn remove_consumers(&mut self, group: &mut Group, ids: &[Arc<str>], context: &Context<'_>) {
        let Some(consumer) = group.consumer.as_mut().filter(|_| !ids.is_empty()) else { return };
        // For members of the classic protocol, the group's assignment epoch is their generation id.
        let generation = consumer.roster.assignment_epoch;
        consumer.bump_epoch();
        for id in ids {
            consumer.remove_member(id);
        }
        consumer.drop_unused_regexes();
        // Install an empty group's target assignment now, because no heartbeat will come to trigger it.
        if consumer.member_count() == 0 {
            consumer.set_targets(Vec::new(), consumer.metadata_hash(), self.wall_ms());
        }
        self.maybe_downgrade(group, generation, context);
    }
}
