//! One consumer group (KIP-848): its epochs, members and resolved regular expressions.
//!
//! Every change goes through a method here that keeps the indexes and the memory charge up to date and
//! journals the change's record. `shard::consumer` decides what changes and takes the journal to the log.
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

use self::member::{Current, Member, MemberState, Metadata};
use crate::charge;
use crate::command::{CoordinatorRecord, Missed};

/// The epoch of a new group and of its empty target assignment. A member's epoch is never 0, which means "joining".
pub(crate) const FIRST_EPOCH: i32 = 1;

/// The additional bytes charged for a group that has members: the first nodes of its maps.
pub(crate) const MAPS_CHARGE_BYTES: usize =
    2 * charge::tree_node(size_of::<(Arc<str>, Arc<str>)>()) + charge::tree_node(size_of::<TopicPartition>());

#[derive(Debug)]
pub(crate) struct ConsumerGroup {
    pub(crate) id: Arc<str>,
    epoch: i32,
    /// The hash of the topics from which the target assignment was computed.
    metadata_hash: i64,
    assignment_epoch: i32,
    members: BTreeMap<Arc<str>, Box<Member>>,
    regexes: BTreeMap<Arc<str>, ResolvedRegex>,
    /// Instance id to member id.
    static_members: BTreeMap<Arc<str>, Arc<str>>,
    /// The partitions that a member has been assigned or has yet to revoke.
    owned: BTreeSet<TopicPartition>,
    /// The [`TopicCatalog::version`] at which `metadata_hash` was last verified.
    pub(crate) topics_version: Option<i64>,
    /// The earliest time at which the next target assignment may be computed.
    pub(crate) next_assignment_ms: i64,
    /// The next wake-up, no later than the earliest deadline of any member.
    pub(crate) wake_ms: i64,
    /// The bytes charged for members and resolved regular expressions.
    bytes: usize,
    /// The records of changes that have not been moved to the outbox yet.
    journal: Vec<CoordinatorRecord>,
}

impl ConsumerGroup {
    /// The minimum bytes charged for a consumer group.
    pub(crate) const CHARGE_BYTES: usize = charge::block(size_of::<ConsumerGroup>());

    /// Creates a group without journaling any record.
    pub(crate) fn new(id: Arc<str>, epoch: i32) -> Self {
        ConsumerGroup {
            id,
            epoch,
            metadata_hash: 0,
            assignment_epoch: epoch,
            members: BTreeMap::new(),
            regexes: BTreeMap::new(),
            static_members: BTreeMap::new(),
            owned: BTreeSet::new(),
            topics_version: None,
            next_assignment_ms: i64::MIN,
            wake_ms: i64::MAX,
            bytes: 0,
            journal: Vec::new(),
        }
    }

    pub(crate) fn charge_bytes(&self) -> usize {
        Self::CHARGE_BYTES + self.bytes + if self.members.is_empty() { 0 } else { MAPS_CHARGE_BYTES }
    }

    /// Whether the running byte count equals a recount and the journal is empty.
    pub(crate) fn is_consistent(&self) -> bool {
        let members: usize = self.members().map(|member| member.charge_bytes(&self.id)).sum();
        let regexes: usize = self.regexes.iter().map(|(regex, it)| it.charge_bytes(&self.id, regex)).sum();
        members + regexes == self.bytes && self.journal.is_empty()
    }

    pub(crate) fn take_journal(&mut self) -> Vec<CoordinatorRecord> {
        std::mem::take(&mut self.journal)
    }

    // Epochs.

    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(crate) fn assignment_epoch(&self) -> i32 {
        self.assignment_epoch
    }

    pub(crate) fn metadata_hash(&self) -> i64 {
        self.metadata_hash
    }

    /// Journals the epochs of a new group.
    pub(crate) fn create(&mut self) {
        self.journal.push(records::epoch(&self.id, self.epoch, self.metadata_hash));
        self.journal.push(records::target_epoch(&self.id, self.assignment_epoch, 0));
    }

    /// Bumps the group epoch, which outdates the target assignment. Call it before the change that requires
    /// it, because a crash may keep only the first of the two records.
    pub(crate) fn bump_epoch(&mut self) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(FIRST_EPOCH);
        self.journal.push(records::epoch(&self.id, self.epoch, self.metadata_hash));
    }

    /// Installs the target assignment of the group's epoch: one entry for each member, in their order.
    pub(crate) fn set_targets(&mut self, targets: Vec<Assignment>, metadata_hash: i64, wall_ms: i64) {
        if metadata_hash != self.metadata_hash {
            self.metadata_hash = metadata_hash;
            self.journal.push(records::epoch(&self.id, self.epoch, metadata_hash));
        }
        for (member, target) in self.members.values_mut().zip(targets) {
            if member.target != target {
                self.journal.push(records::target(&self.id, &member.id, &target));
                self.bytes -= member.partitions_charge_bytes();
                member.target = target;
                self.bytes += member.partitions_charge_bytes();
            }
        }
        self.assignment_epoch = self.epoch;
        self.journal.push(records::target_epoch(&self.id, self.epoch, wall_ms));
    }

    /// Journals the tombstones of the whole group.
    pub(crate) fn dissolve(&mut self) {
        let ids: Vec<Arc<str>> = self.members.keys().cloned().collect();
        for id in ids {
            self.remove_member(&id);
        }
        self.drop_unused_regexes();
        self.journal.extend(records::group_tombstones(&self.id));
    }

    // Members.

    pub(crate) fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id).map(|member| &**member)
    }

    pub(crate) fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values().map(|member| &**member)
    }

    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn static_member(&self, instance_id: &str) -> Option<&Member> {
        self.member(self.static_members.get(instance_id)?)
    }

    pub(crate) fn is_owned(&self, partition: &TopicPartition) -> bool {
        self.owned.contains(partition)
    }

    fn put_member(&mut self, member: Member) {
        self.bytes += member.charge_bytes(&self.id);
        self.owned.extend(member.current.partitions());
        if let Some(instance_id) = &member.metadata.instance_id {
            self.static_members.insert(Arc::clone(instance_id), Arc::clone(&member.id));
        }
        self.members.insert(Arc::clone(&member.id), Box::new(member));
    }

    fn take_member(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.bytes -= member.charge_bytes(&self.id);
        for partition in member.current.partitions() {
            self.owned.remove(partition);
        }
        if let Some(instance_id) = &member.metadata.instance_id {
            self.static_members.remove(instance_id);
        }
        if self.members.is_empty() {
            // A tree that was emptied keeps its root.
            (self.members, self.static_members, self.owned) = Default::default();
        }
        Some(*member)
    }

    /// Edits a member, creating a blank one if the id is unknown.
    fn edit_member(&mut self, id: &Arc<str>, edit: impl FnOnce(&mut Member)) {
        let mut member =
            self.take_member(id).unwrap_or_else(|| Member { id: Arc::clone(id), ..Member::default() });
        edit(&mut member);
        self.put_member(member);
    }

    /// Adds a member whose id, instance id and partitions no other member has.
    pub(crate) fn add_member(&mut self, member: Member) {
        self.journal.push(records::metadata(&self.id, &member.id, &member.metadata));
        self.journal.push(records::target(&self.id, &member.id, &member.target));
        self.journal.push(records::current(&self.id, &member.id, &member.current));
        self.wake_ms = self.wake_ms.min(member.session_deadline_ms);
        self.put_member(member);
    }

    pub(crate) fn remove_member(&mut self, id: &str) -> Option<Member> {
        let member = self.take_member(id)?;
        self.journal.extend(records::member_tombstones(&self.id, id));
        Some(member)
    }

    /// Sets a member's metadata, and journals it if it changed.
    pub(crate) fn set_metadata(&mut self, id: &Arc<str>, metadata: Metadata) {
        if self.member(id).is_some_and(|member| member.metadata != metadata) {
            self.journal.push(records::metadata(&self.id, id, &metadata));
            self.edit_member(id, |member| member.metadata = metadata);
        }
    }

    /// Sets a member's current assignment, and returns whether it changed.
    pub(crate) fn set_current(&mut self, id: &Arc<str>, current: Current) -> bool {
        let differs = self.member(id).is_some_and(|member| member.current != current);
        if differs {
            self.journal.push(records::current(&self.id, id, &current));
            self.edit_member(id, |member| member.current = current);
        }
        differs
    }

    /// Moves the member one step towards its target, excluding topics that it has since unsubscribed from.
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
        let next = reconcile::reconcile(&member.current, &target, self.assignment_epoch, reported, is_taken);
        self.set_current(id, next)
    }

    /// Whether the member can take a reconciliation step. A classic member must then rejoin.
    pub(crate) fn can_advance(&self, member: &Member) -> bool {
        let current = &member.current;
        let is_blocked = |it: &TopicPartition| self.is_owned(it) && !current.assigned.partitions.has(it);
        current.epoch != self.assignment_epoch
            || match current.state {
                MemberState::Stable => false,
                MemberState::UnrevokedPartitions => true,
                MemberState::UnreleasedPartitions => !member.target.iter().any(is_blocked),
            }
    }

    // Timers.

    /// Restarts the member's session. A classic member has a timeout of its own.
    pub(crate) fn touch(&mut self, id: &str, now_ms: i64, session_timeout_ms: i32) {
        let Some(member) = self.members.get_mut(id) else { return };
        let timeout_ms =
            member.metadata.classic.as_ref().map_or(session_timeout_ms, |it| it.session_timeout_ms);
        member.session_deadline_ms = now_ms.saturating_add(i64::from(timeout_ms));
        self.wake_ms = self.wake_ms.min(member.session_deadline_ms);
    }

    /// Gives the member one rebalance timeout from now to complete `step`. `None` cancels the deadline.
    pub(crate) fn expect(&mut self, id: &str, now_ms: i64, step: Option<Missed>) {
        let Some(member) = self.members.get_mut(id) else { return };
        let deadline_ms = now_ms.saturating_add(i64::from(member.metadata.rebalance_timeout_ms.max(0)));
        member.rebalance_deadline = step.map(|step| (deadline_ms, step));
        if step.is_some() {
            self.wake_ms = self.wake_ms.min(deadline_ms);
        }
    }

    /// The members that missed a deadline; sets `wake_ms` to the earliest of the others.
    pub(crate) fn take_expired(&mut self, now_ms: i64) -> Vec<(Arc<str>, Missed)> {
        let mut expired = Vec::new();
        self.wake_ms = i64::MAX;
        for member in self.members.values() {
            let session = (member.session_deadline_ms, Missed::Heartbeat);
            let (deadline_ms, missed) =
                member.rebalance_deadline.filter(|it| it.0 < session.0).unwrap_or(session);
            if deadline_ms <= now_ms {
                expired.push((Arc::clone(&member.id), missed));
            } else {
                self.wake_ms = self.wake_ms.min(deadline_ms);
            }
        }
        expired
    }

    // Subscriptions.

    pub(crate) fn resolved(&self, regex: &str) -> Option<&ResolvedRegex> {
        self.regexes.get(regex)
    }

    fn subscribes(&self, metadata: &Metadata, topic: &str) -> bool {
        let matched = metadata.regex.as_ref().and_then(|regex| self.resolved(regex));
        metadata.topics.contains(topic) || matched.is_some_and(|resolved| resolved.topics.contains(topic))
    }

    /// Every name that a member subscribes to or that an expression matched, some of them repeatedly.
    pub(crate) fn subscribed_names(&self) -> impl Iterator<Item = &str> {
        let named = self.members().flat_map(|member| member.metadata.topics.iter());
        named.chain(self.regexes.values().flat_map(|resolved| resolved.topics.iter()))
    }

    /// Stores the topics of an expression. The record is written only if they changed.
    pub(crate) fn set_regex(&mut self, regex: Arc<str>, resolved: ResolvedRegex, wall_ms: i64) {
        if self.resolved(&regex).is_none_or(|known| known.topics != resolved.topics) {
            self.journal.push(records::regex(&self.id, &regex, &resolved, wall_ms));
        }
        self.replace_regex(regex, Some(resolved));
    }

    fn replace_regex(&mut self, regex: Arc<str>, resolved: Option<ResolvedRegex>) {
        self.bytes -= self.regexes.remove(&regex).map_or(0, |known| known.charge_bytes(&self.id, &regex));
        if let Some(resolved) = resolved {
            self.bytes += resolved.charge_bytes(&self.id, &regex);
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
            self.journal.push(records::regex_tombstone(&self.id, &regex));
            self.replace_regex(regex, None);
        }
    }
}
