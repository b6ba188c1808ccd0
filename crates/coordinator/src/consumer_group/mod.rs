//! One consumer group (KIP-848): its epochs, members and resolved regular expressions.
//!
//! The [`Roster`] has the epochs, members, deadlines and the journal. Members change only through the methods here, which
//! keep the indexes up to date. `shard::consumer` decides what changes and takes the journal to the log.
//!
//! The group changes at once. Its records follow through an ordered outbox, and responses wait for them.
//! Regular expressions are matched outside the shard's lock.

mod assignment;
mod assignor;
mod environment;
pub(crate) mod heartbeat;
pub(crate) mod member;
pub(crate) mod outbox;
mod pattern;
mod reconcile;
pub(crate) mod records;
mod replay;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_protocol::wire::Uuid;

pub use self::assignment::Assignment;
pub use self::assignor::Assignor;
pub use self::environment::{ConsumerEnvironment, ConsumerSettings, TopicCatalog};
pub use self::heartbeat::{ConsumerError, ConsumerHeartbeat, ConsumerHeartbeatReply};
pub use self::pattern::{ResolvedRegex, TopicPattern};
pub use self::view::{ConsumerGroupState, ConsumerGroupView, ConsumerMemberView};

pub(crate) use self::assignment::TopicPartition;
pub(crate) use self::assignor::Subscriptions;
pub(crate) use self::environment::Context;

use self::member::{Consumer, Current, Member, MemberState, Metadata};
use crate::charge;
use crate::command::{CoordinatorRecord, Missed};
use crate::roster::Roster;

/// The epoch of a new group and of its empty target assignment. A member's epoch is never 0, which means "joining".
pub(crate) const FIRST_EPOCH: i32 = 1;

/// The additional bytes charged for a group that has members. They cover the first B-tree node of each of the group's maps.
pub(crate) const MAPS_CHARGE_BYTES: usize =
    2 * charge::tree_node(size_of::<(Arc<str>, Arc<str>)>()) + charge::tree_node(size_of::<TopicPartition>());

#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    pub(crate) roster: Roster<Consumer>,
    /// The hash of the topics from which the target assignment was computed.
    metadata_hash: i64,
    regexes: BTreeMap<Arc<str>, ResolvedRegex>,
    /// The memory accounted for the group's resolved regular expressions, in bytes.
    regex_bytes: usize,
    /// Maps each static member's `group.instance.id` to its member id.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// The partitions that some member of the group owns, because they are assigned to it or it has yet to revoke them.
    owned: BTreeSet<TopicPartition>,
}

impl ConsumerGroup {
    /// The minimum bytes charged for a consumer group.
    pub(crate) const CHARGE_BYTES: usize = charge::block(size_of::<ConsumerGroup>());

    /// Creates a consumer group in memory only, without queueing any record for the log.
    pub(crate) fn new(id: Arc<str>, epoch: i32) -> Self {
        let mut roster = Roster::new(id);
        (roster.epoch, roster.assignment_epoch) = (epoch, epoch);
        ConsumerGroup {
            roster,
            metadata_hash: 0,
            regexes: BTreeMap::new(),
            regex_bytes: 0,
            static_members: BTreeMap::new(),
            owned: BTreeSet::new(),
        }
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        let maps_bytes = if self.roster.is_empty() { 0 } else { MAPS_CHARGE_BYTES };
        Self::CHARGE_BYTES + self.roster.member_bytes() + self.regex_bytes + maps_bytes
    }

    /// Whether the incrementally maintained memory counts equal a recount, and no records are left in the group's journal of
    /// changes.
    pub(crate) fn is_consistent(&self) -> bool {
        let regexes: usize =
            self.regexes.iter().map(|(regex, it)| it.charge_bytes(&self.roster.id, regex)).sum();
        regexes == self.regex_bytes && self.roster.is_consistent()
    }

    pub(crate) fn take_journal(&mut self) -> Vec<CoordinatorRecord> {
        std::mem::take(&mut self.roster.journal)
    }

    pub(crate) fn metadata_hash(&self) -> i64 {
        self.metadata_hash
    }

    fn journal_epoch(&mut self) {
        self.roster.journal.push(records::epoch(&self.roster.id, self.roster.epoch, self.metadata_hash));
    }

    /// Queues the records with a new group's initial epochs for the log.
    pub(crate) fn create(&mut self) {
        self.journal_epoch();
        self.roster.set_targets(Vec::new(), 0);
    }

    /// Bumps the group epoch, which outdates the target assignment. Call it before making the change that requires the new
    /// epoch, because a crash may keep only the first of the two records.
    pub(crate) fn bump_epoch(&mut self) {
        self.roster.next_epoch();
        self.journal_epoch();
    }

    /// Sets the target assignment for the current group epoch. `targets` has one entry for each member, in the order of the
    /// members.
    pub(crate) fn set_targets(&mut self, targets: Vec<Assignment>, metadata_hash: i64, wall_ms: i64) {
        if std::mem::replace(&mut self.metadata_hash, metadata_hash) != metadata_hash {
            self.journal_epoch();
        }
        self.roster.set_targets(targets, wall_ms);
    }

    /// Queues for the log the tombstones that delete the whole group.
    pub(crate) fn dissolve(&mut self) {
        let ids: Vec<Arc<str>> = self.members().map(|member| Arc::clone(&member.id)).collect();
        for id in ids {
            self.remove_member(&id);
        }
        self.drop_unused_regexes();
        self.roster.journal.extend(records::group_tombstones(&self.roster.id));
    }

    pub(crate) fn member(&self, id: &str) -> Option<&Member> {
        self.roster.get(id)
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.roster.members().map(|(_, member)| member)
    }

    pub(crate) fn member_count(&self) -> usize {
        self.roster.len()
    }

    pub(crate) fn static_member(&self, instance_id: &str) -> Option<&Member> {
        self.member(self.static_members.get(instance_id)?)
    }

    pub(crate) fn is_owned(&self, partition: &TopicPartition) -> bool {
        self.owned.contains(partition)
    }

    /// Applies a change to the member `id`, and updates the group's indexes of owned partitions and static members.
    fn change_member<R>(&mut self, id: &str, change: impl FnOnce(&mut Roster<Consumer>) -> R) -> R {
        if let Some(member) = self.roster.get(id) {
            for partition in member.current.partitions() {
                self.owned.remove(partition);
            }
            if let Some(instance_id) = &member.metadata.instance_id {
                self.static_members.remove(instance_id);
            }
        }
        let result = change(&mut self.roster);
        if let Some(member) = self.roster.get(id) {
            self.owned.extend(member.current.partitions());
            if let Some(instance_id) = &member.metadata.instance_id {
                self.static_members.insert(Arc::clone(instance_id), Arc::clone(&member.id));
            }
        } else if self.roster.is_empty() {
            // Replace the emptied maps to free their memory, because an empty B-tree keeps its root node.
            (self.static_members, self.owned) = Default::default();
        }
        result
    }

    /// Adds a member whose id, instance id and partitions no other member has.
    pub(crate) fn add_member(&mut self, member: Member) {
        self.change_member(&Arc::clone(&member.id), |roster| roster.add(member));
    }

    pub(crate) fn remove_member(&mut self, id: &str) -> Option<Box<Member>> {
        self.change_member(id, |roster| roster.remove(id))
    }

    /// Sets a member's metadata, and queues its record for the log if it changed.
    pub(crate) fn set_metadata(&mut self, id: &str, metadata: Metadata) {
        if self.member(id).is_some_and(|member| member.metadata != metadata) {
            self.change_member(id, |roster| roster.set_metadata(id, metadata));
        }
    }

    /// Sets a member's current assignment, and returns whether it changed.
    pub(crate) fn set_current(&mut self, id: &str, current: Current) -> bool {
        self.member(id).is_some_and(|member| member.current != current)
            && self.change_member(id, |roster| roster.set_current(id, current))
    }

    /// Moves the member one step towards its target assignment, excluding topics that it has since unsubscribed from.
    /// Returns whether anything changed.
    pub(crate) fn reconcile(
        &mut self,
        id: &Arc<str>,
        reported: Option<&Assignment>,
        topics: &dyn TopicCatalog,
    ) -> bool {
        let Some(member) = self.member(id) else { return false };
        let is_subscribed = |topic_id: Uuid| {
            topics.name_of(topic_id).is_some_and(|name| self.subscribes(&member.metadata, name))
        };
        let wanted = member.target.by_topic().filter(|(topic_id, _)| is_subscribed(*topic_id));
        let target: Assignment = wanted.flat_map(|(_, partitions)| partitions.iter().copied()).collect();
        let is_taken = |partition: &TopicPartition| self.is_owned(partition);
        let next =
            reconcile::reconcile(&member.current, &target, self.roster.assignment_epoch, reported, is_taken);
        self.set_current(id, next)
    }

    /// Whether the member can move closer to its target assignment now. A member that uses the classic protocol must rejoin
    /// to do so.
    pub(crate) fn can_advance(&self, member: &Member) -> bool {
        let current = &member.current;
        let is_blocked = |it: &TopicPartition| self.is_owned(it) && !current.assigned.partitions.has(it);
        current.epoch != self.roster.assignment_epoch
            || match current.state {
                MemberState::Stable => false,
                MemberState::UnrevokedPartitions => true,
                MemberState::UnreleasedPartitions => !member.target.iter().any(is_blocked),
            }
    }

    /// Restarts the member's session. A classic member has a timeout of its own.
    pub(crate) fn touch(&mut self, id: &str, now_ms: i64, session_timeout_ms: i32) {
        let Some(member) = self.member(id) else { return };
        let timeout_ms =
            member.metadata.classic.as_ref().map_or(session_timeout_ms, |it| it.session_timeout_ms);
        self.roster.touch(id, now_ms.saturating_add(i64::from(timeout_ms)));
    }

    /// Gives the member one rebalance timeout from now to complete its next rebalance step. A `step` of `None` cancels the
    /// deadline.
    pub(crate) fn expect(&mut self, id: &str, now_ms: i64, step: Option<Missed>) {
        let Some(member) = self.member(id) else { return };
        let deadline_ms = now_ms.saturating_add(i64::from(member.metadata.rebalance_timeout_ms.max(0)));
        self.roster.set_rebalance_deadline(id, step.map(|step| (deadline_ms, step)));
    }

    pub(crate) fn resolved(&self, regex: &str) -> Option<&ResolvedRegex> {
        self.regexes.get(regex)
    }

    fn subscribes(&self, metadata: &Metadata, topic: &str) -> bool {
        let matched = metadata.regex.as_ref().and_then(|regex| self.resolved(regex));
        metadata.topics.contains(topic) || matched.is_some_and(|resolved| resolved.topics.contains(topic))
    }

    /// Every topic name that a member subscribes to or that a subscribed regular expression matched. Names may repeat.
    pub(crate) fn subscribed_names(&self) -> impl Iterator<Item = &str> {
        let named = self.members().flat_map(|member| member.metadata.topics.iter());
        named.chain(self.regexes.values().flat_map(|resolved| resolved.topics.iter()))
    }

    /// Stores the topics that a subscribed regular expression matched. Its record is written only if they changed.
    pub(crate) fn set_regex(&mut self, regex: Arc<str>, resolved: ResolvedRegex, wall_ms: i64) {
        if self.resolved(&regex).is_none_or(|known| known.topics != resolved.topics) {
            self.roster.journal.push(records::regex(&self.roster.id, &regex, &resolved, wall_ms));
        }
        self.replace_regex(regex, Some(resolved));
    }

    fn replace_regex(&mut self, regex: Arc<str>, resolved: Option<ResolvedRegex>) {
        self.regex_bytes -=
            self.regexes.remove(&regex).map_or(0, |known| known.charge_bytes(&self.roster.id, &regex));
        if let Some(resolved) = resolved {
            self.regex_bytes += resolved.charge_bytes(&self.roster.id, &regex);
            self.regexes.insert(regex, resolved);
        } else if self.regexes.is_empty() {
            self.regexes = BTreeMap::new();
        }
    }

    pub(crate) fn drop_unused_regexes(&mut self) {
        if self.regexes.is_empty() {
            return;
        }
        let used: BTreeSet<&Arc<str>> =
            self.members().filter_map(|member| member.metadata.regex.as_ref()).collect();
        let unused: Vec<Arc<str>> =
            self.regexes.keys().filter(|regex| !used.contains(regex)).cloned().collect();
        for regex in unused {
            self.roster.journal.push(records::regex_tombstone(&self.roster.id, &regex));
            self.replace_regex(regex, None);
        }
    }
}
