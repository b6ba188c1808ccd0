//! Applies metadata changes to the running server: it opens and deletes logs, adds and removes topics, and updates settings.
//!
//! Invariant: the metadata image that requests see is replaced last, so everything that it names already exists.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weir_metadata::VersionedRecord;
use weir_metadata::controller::{Controller, LimitReached};
use weir_metadata::image::{
    MetadataDelta, MetadataImage, Partition as PartitionState, directory_id, resource_type,
};
use weir_metadata::properties::{BrokerConfig, TopicConfig, keys};
use weir_protocol::messages::ErrorCode;
use weir_protocol::wire::Uuid;
use weir_replication::leader::Leader;
use weir_storage::{Log, LogDir, PlannedMove, StorageError, TopicPartition};

use super::offline_replicas::{Offline, may_be_elected};
use super::{changes, ineffective, release, tiering};
use crate::broker::apply_lock::Guard;
use crate::broker::{Broker, Role, StandaloneRole};
use crate::cluster::quorum::Publisher;
use crate::coordinators::groups::OFFSETS_TOPIC;
use crate::coordinators::share::SHARE_STATE_TOPIC;
use crate::coordinators::transactions::TRANSACTION_STATE_TOPIC;
use crate::replica::{Leadership, Partition, Topic, TopicSettings, is_internal};
use crate::runtime::now_ms;
use crate::telemetry::audit::Caller;
use crate::telemetry::quorum::ControllerMetrics;

/// The most partitions whose log directory assignments are recorded in one batch of metadata records.
const ASSIGNED_AT_ONCE: usize = 500;

/// Publishes what a standalone server's controller commits.
pub(super) struct ServerPublisher {
    pub(super) broker: Arc<Broker>,
    pub(super) role: Arc<StandaloneRole>,
}

impl Publisher for ServerPublisher {
    fn config(&self) -> Arc<BrokerConfig> {
        self.broker.config.load_full()
    }

    fn metrics(&self) -> Option<&ControllerMetrics> {
        Some(&self.broker.telemetry.metrics.controller)
    }

    fn now_ms(&self) -> i64 {
        now_ms()
    }

    fn publish(&mut self, old: &MetadataImage, new: &MetadataImage, caller: Option<&Caller>) {
        changes::log(&self.broker.follow(old, new), old, new, caller);
    }

    fn follow_up(&mut self, image: &MetadataImage) -> Vec<VersionedRecord> {
        let broker = &self.broker;
        let mut assignments = std::mem::take(&mut *broker.metadata.pending_assignments.lock());
        let later = assignments.split_off(assignments.len().min(ASSIGNED_AT_ONCE));
        // A partition that was deleted meanwhile needs no record of its log directory.
        assignments.retain(|(topic, index, _)| image.topics().partition(*topic, *index).is_some());
        broker.metadata.pending_assignments.lock().extend(later);
        let config = broker.config.load();
        let decided = Controller::new(image, &config).assign_directories(
            broker.node.id,
            self.role.broker_epoch,
            &assignments,
        );
        match decided {
            Ok(result) => result.records,
            Err(error) => {
                tracing::error!("cannot record the log directories of new partitions: {error}");
                Vec::new()
            }
        }
    }

    fn failed(&self) {
        self.broker.lifecycle.failure.note("the controller");
    }

    fn limit_reached(&self, limit: &LimitReached) {
        if limit.property == keys::MEMORY_BUDGET_BYTES.name {
            self.broker.telemetry.state_refused(limit.property, &limit.message);
        } else {
            self.broker.telemetry.limit_reached(limit.property, &limit.message);
        }
    }
}

/// Whether `delta` changes the partition of `log` or its topic. The coordinators write to theirs when any topic is deleted.
fn affects(delta: &MetadataDelta, log: &Log) -> bool {
    let (id, name) = (log.topic_id(), log.topic_partition());
    delta.topics_deleted.iter().any(|it| Some(it.id) == id || is_internal(name.topic()))
        || delta
            .partitions_changed
            .iter()
            .any(|it| Some(it.topic_id) == id && it.partition_id == name.partition())
        || delta
            .configs_changed
            .iter()
            .any(|it| it.resource_type == resource_type::TOPIC && it.name.as_str() == name.topic())
}

impl Broker {
    /// Applies the change from the metadata image `old` to `new` to this broker, and returns the difference between them.
    pub(crate) fn follow(&self, old: &MetadataImage, new: &MetadataImage) -> MetadataDelta {
        let delta = MetadataDelta::between(old, new);
        let has_upgrade = delta.features_changed
            || !delta.brokers_changed.is_empty()
            || old.cluster().controllers() != new.cluster().controllers();
        let affects_all = has_upgrade
            || delta.broker_configs_changed(self.node.id)
            || new.configs().has_broker_records_since(old.configs(), self.node.id);
        let _turn = self.metadata.apply_lock.lock_after(|it| affects_all || affects(&delta, it.log()));
        let has_new_release = has_upgrade && self.follow_release(new);
        // Resolve config provider references again whenever this broker's config is written: setting the same reference again is
        // how its secret is rotated.
        let reads_references = new.configs().has_broker_records_since(old.configs(), self.node.id)
            && (self.config.load().has_dynamic_references() || self.awaits_config_providers());
        if delta.is_empty() && !has_new_release && !reads_references {
            // An idle controller writes a no-op record twice a second. Such a record changes no metadata, so responses in
            // progress stay valid.
            self.metadata.image.store(Arc::new(new.clone()));
            return delta;
        }
        let member = self.role.member();
        if let Some(member) = member.filter(|_| !delta.brokers_changed.is_empty()) {
            member.cluster.follow_brokers(new);
        }
        if delta.security_changed {
            self.security.authorizer.follow(new);
            self.security.quotas.follow(new);
        }
        if has_new_release || reads_references || delta.broker_configs_changed(self.node.id) {
            self.follow_broker_configs(old, new);
        }
        self.replicas.throttles.follow(&delta, new, &self.config.load());
        let removed =
            member.map(|it| (it.cluster.take_removed_topics(new), it.cluster.has_skipped_records_after(old)));
        for deleted in &delta.topics_deleted {
            let is_only_absent =
                removed.as_ref().is_some_and(|(ids, skipped)| *skipped && !ids.contains(&deleted.id));
            self.drop_topic(deleted.id, is_only_absent);
            if *deleted.name == *OFFSETS_TOPIC {
                self.coordinators.groups.unload_all();
            } else if *deleted.name == *TRANSACTION_STATE_TOPIC {
                self.coordinators.transactions.unload_all();
            } else if *deleted.name == *SHARE_STATE_TOPIC {
                self.coordinators.share_states.unload_all();
            }
        }
        let config = self.config.load_full();
        let is_provisional = self.awaits_config_providers();
        ineffective::warn(&config, old, new, &delta);
        for created in &delta.topics_created {
            let overrides = new.configs().topic(&created.name);
            release::warn_of_topic(&config, &created.name, &overrides);
            let settings = TopicConfig::resolve(&config, &overrides);
            let name = Arc::clone(&created.name);
            let internal = is_internal(&name);
            let topic = Topic::new(name, created.id, internal, settings);
            if is_provisional {
                let settings = TopicSettings::provisional(TopicConfig::resolve(&config, &overrides));
                topic.settings.store(Arc::new(settings));
            }
            topic.traffic.count_in(&self.telemetry.metrics.traffic);
            self.replicas.topics.put(Arc::new(topic));
        }
        for partition in delta.partitions_created.iter().chain(&delta.partitions_changed) {
            self.follow_partition(new, partition.topic_id, partition.partition_id);
        }
        if let Some(member) = member {
            member.replica_charge.lock().settle(self.replicas.logs.replica_count());
        }
        for changed in delta.configs_changed.iter().filter(|name| name.resource_type == resource_type::TOPIC)
        {
            if old.topics().by_name(&changed.name).is_some() {
                release::warn_of_topic(&config, &changed.name, &new.configs().topic(&changed.name));
            }
            self.follow_topic_configs(new, &changed.name, is_provisional);
        }
        if let Some(remote) = &self.replicas.remote {
            remote.follow(new);
        }
        self.metadata.image.store(Arc::new(new.clone()));
        self.metadata.image_changes.fetch_add(1, Ordering::Relaxed);
        if delta.security_changed {
            crate::security::sasl::close_revoked(&self.network.registry, old, new);
        }
        self.start_loading();
        if !delta.topics_deleted.is_empty() {
            self.coordinators
                .groups
                .topics_deleted(delta.topics_deleted.iter().map(|topic| topic.name.to_string()));
        }
        delta
    }

    pub(super) fn follow_topic_configs(&self, image: &MetadataImage, name: &str, is_provisional: bool) {
        let Some(topic) = self.replicas.topics.by_name(name) else { return };
        let config = TopicConfig::resolve(&self.config.load(), &image.configs().topic(name));
        let settings =
            if is_provisional { TopicSettings::provisional(config) } else { TopicSettings::new(config) };
        let tiering = tiering::of_topic(&self.config.load(), image, name);
        for partition in topic.partitions() {
            if let Some(remote) = &self.replicas.remote {
                remote.set_tiering(&partition, tiering);
            }
            partition.set_config(Arc::clone(&settings.log_config));
            partition.set_min_insync_replicas(settings.config.min_insync_replicas);
        }
        topic.settings.store(Arc::new(settings));
        if name == OFFSETS_TOPIC {
            self.coordinators.groups.follow_topic_config();
        }
    }

    pub(super) fn start_loading(&self) {
        self.coordinators.groups.start_loading();
        self.coordinators.transactions.start_loading();
        self.coordinators.share_states.start_loading();
    }

    /// Removes a topic's replicas from this broker. With `keeps_records` their directories are renamed to `-stray`, which is
    /// for a topic that is absent from a metadata snapshot although no record of its deletion was seen.
    fn drop_topic(&self, id: Uuid, keeps_records: bool) {
        let Some(topic) = self.replicas.topics.remove(id) else { return };
        for partition in topic.partitions() {
            self.drop_partition(&topic, partition.index(), Some(partition), keeps_records);
        }
        for index in topic.without_log() {
            self.drop_partition(&topic, index, None, keeps_records);
        }
    }

    fn drop_partition(
        &self,
        topic: &Topic,
        index: i32,
        partition: Option<Arc<Partition>>,
        keeps_records: bool,
    ) {
        let name = TopicPartition::new(Arc::clone(&topic.name), index);
        if let Role::Member(member) = &self.role {
            member.replica_charge.lock().forget(&name);
        }
        // Do not touch the files of a deleted partition in a hung, offline log directory. The next startup finds that the
        // metadata no longer has the partition.
        if partition.is_none()
            && self
                .replicas
                .logs
                .get(&name)
                .is_some_and(|log| log.log_dir().is_hung() && !log.log_dir().is_online())
        {
            return self.replicas.logs.forget(&name);
        }
        let dropped = match keeps_records {
            true => self.replicas.logs.set_aside(&name).map(|path| {
                tracing::warn!(path = %path.display(), "the topic is not in the controllers' snapshot; renamed its log directory as stray");
            }),
            false => self.replicas.logs.delete(&name, Instant::now()),
        };
        // A partition whose log was never created has nothing to delete.
        let Some(partition) = partition else { return };
        if let Err(error) = dropped {
            tracing::error!("cannot delete the log of {name}: {error}");
        }
        self.on_partition_change(topic, &partition, None);
    }

    /// Opens, updates or deletes the local replica of a partition that is new or has changed.
    fn follow_partition(&self, image: &MetadataImage, topic_id: Uuid, index: i32) {
        let Some(topic) = self.replicas.topics.by_id(topic_id) else { return };
        let Some(state) = image.topics().partition(topic_id, index) else { return };
        let served = topic.served(index);
        if let Ok(partition) = &served {
            self.on_partition_change(&topic, partition, Some(state));
        }
        if self.role.is_member() && !state.replicas.contains(&self.node.id) {
            if topic.put_elsewhere(index) {
                self.drop_partition(&topic, index, served.ok(), false);
            }
        } else if served.is_err_and(|code| code != ErrorCode::KAFKA_STORAGE_ERROR) {
            let name = TopicPartition::new(Arc::clone(&topic.name), index);
            match self.open_partition(image, &topic, state, false) {
                // A failed log directory is not logged for each partition, because it is logged once for the whole
                // directory.
                Ok(())
                | Err(Offline::DirectoryFailed | Offline::Storage(StorageError::HomeOffline { .. })) => {}
                Err(Offline::Refused(refusal)) => {
                    let what = format_args!("the replica of {name} stays offline: {refusal}");
                    self.telemetry.state_refused(refusal.property(), &what);
                }
                Err(error) => tracing::error!("cannot open the log of {name}, will retry: {error}"),
            }
        }
        self.report_directory(image, &topic, state);
    }

    /// Applies a partition's new `state` to its local replica, after the replica was opened or the state changed; `state` is
    /// `None` if the replica was removed. Before a reassigned replica is removed, it gets the state that no longer names
    /// this broker.
    fn on_partition_change(&self, topic: &Topic, partition: &Arc<Partition>, state: Option<&PartitionState>) {
        if let Some(state) = state {
            partition.apply_state(self.node.id, state, topic.settings.load().config.min_insync_replicas);
        }
        if let Role::Member(member) = &self.role {
            member.follow_leader(self.node.id, topic, partition, state);
        }
        if state.is_none() {
            partition.resign();
        }
        self.coordinators.groups.follow(partition);
        self.coordinators.transactions.follow(partition);
        self.coordinators.share_states.follow(partition);
        if state.is_none() {
            partition.wake();
        }
    }

    /// Stops the replicas in a failed log directory from leading and following, and returns their number. Their files stay
    /// as they are.
    pub(super) fn stop_replicas_in(&self, dir: &Arc<LogDir>) -> usize {
        let _turn = self
            .metadata
            .apply_lock
            .lock_after(|it| Arc::ptr_eq(it.log().log_dir(), dir) || Arc::ptr_eq(it.target(), dir));
        let mut count = 0;
        for topic in self.replicas.topics.all() {
            for partition in topic.partitions() {
                if self.replicas.logs.get(partition.name()).is_some_and(|log| Arc::ptr_eq(log.log_dir(), dir))
                {
                    topic.put(partition.index() as usize, None);
                    self.on_partition_change(&topic, &partition, None);
                    self.metadata.has_offline_replicas.store(true, Ordering::Release);
                    count += 1;
                }
            }
        }
        count
    }

    /// The directory that the metadata assigns to a cluster member's replica. If all of the member's directories are online, any other
    /// directory is lost for good, and the member recreates the replica and copies it from the leader. It does the same with a replica
    /// that it reported as offline, unless the only copy may be in an offline directory.
    fn home_of_replica(&self, state: &PartitionState) -> Option<Uuid> {
        let is_lost = |id| {
            (id == directory_id::LOST && !may_be_elected(state, self.node.id))
                || self.replicas.logs.partition_dirs().all(|dir| dir.is_online() && dir.id() != Some(id))
        };
        state.directory_of(self.node.id).filter(|id| !is_lost(*id))
    }

    /// Opens the log of a partition. If that fails, the partition exists without a log, and its clients get a retriable error.
    pub(super) fn open_partition(
        &self,
        image: &MetadataImage,
        topic: &Topic,
        state: &PartitionState,
        is_retry: bool,
    ) -> Result<(), Offline> {
        self.open_successor(image, topic, state, is_retry, None)
    }

    /// Takes a moving replica out of service while `replace` changes its log, and continues in the same leader epoch.
    /// Meanwhile requests that reach it get NOT_LEADER_OR_FOLLOWER. `None` if the replica is not in service.
    pub(super) fn reopen_partition<R>(
        &self,
        mut turn: Guard<'_>,
        planned: &Arc<PlannedMove>,
        replace: impl FnOnce() -> R,
    ) -> Option<R> {
        let (topic, name) =
            (self.replicas.topics.by_id(planned.log().topic_id()?)?, planned.log().topic_partition());
        let state = &PartitionState::clone(self.image().topics().partition(topic.id, name.partition())?);
        let partition = topic.partition(name.partition())?;
        self.replicas.share_leaders.begin_move(&partition);
        let leader = partition.hand_over();
        self.on_partition_change(&topic, &partition, None);
        let outcome = self.metadata.apply_lock.unlocked(&mut turn, planned, replace);
        let image = self.image();
        if let Err(error) = self.open_successor(&image, &topic, state, false, leader) {
            tracing::error!("cannot open the log of {name}, will retry: {error}");
        }
        self.replicas.share_leaders.end_move(&partition, topic.partition(name.partition()).as_ref());
        self.report_directory(&image, &topic, state);
        self.start_loading();
        Some(outcome)
    }

    /// Opens the replica that continues after a partition's log was replaced. `leader` is the former replica's leader state,
    /// from [`Partition::hand_over`].
    fn open_successor(
        &self,
        image: &MetadataImage,
        topic: &Topic,
        state: &PartitionState,
        is_retry: bool,
        leader: Option<Leader>,
    ) -> Result<(), Offline> {
        let index = state.partition_id;
        let Ok(position) = usize::try_from(index) else { return Ok(()) };
        let name = TopicPartition::new(Arc::clone(&topic.name), index);
        let fail = |_: &Offline| {
            topic.put(position, None);
            self.metadata.has_offline_replicas.store(true, Ordering::Release);
        };
        let home = match &self.role {
            Role::Standalone(_) => state.directory_of(self.node.id),
            Role::Member(member) => {
                self.admit_replica(member, image, &name, state, is_retry).inspect_err(fail)?;
                self.home_of_replica(state)
            }
        };
        let config = Arc::clone(&topic.settings.load().log_config);
        let tiering = tiering::of_topic(&self.config.load(), image, &topic.name);
        let log = (self.replicas.logs.get_or_create(&name, Some(topic.id), home, config, now_ms()))
            .and_then(|log| {
                self.replicas.remote.as_ref().map_or(Ok(()), |it| it.open(&log, tiering)).map(|()| log)
            })
            .map_err(Offline::Storage)
            .inspect_err(fail)?;
        let (disk, traffic) = (self.replicas.disks.of(log.log_dir()), Arc::clone(&topic.traffic));
        let partition = match &self.role {
            Role::Standalone(_) => {
                if let Some(directory) = log.log_dir().id().filter(|id| home != Some(*id)) {
                    self.metadata.pending_assignments.lock().push((topic.id, index, directory));
                }
                let leadership =
                    Leadership { is_leader: state.leader == self.node.id, epoch: state.leader_epoch };
                Partition::new(log, disk, traffic, leadership)
            }
            Role::Member(member) => {
                member.replica_charge.lock().forget(&name);
                Partition::replica(log, disk, traffic)
            }
        };
        if let Some(remote) = &self.replicas.remote {
            remote.set_tiering(&partition, tiering);
        }
        if let Some(leader) = leader {
            partition.continue_as(leader, state, topic.settings.load().config.min_insync_replicas);
        }
        topic.put(position, Some(Arc::clone(&partition)));
        self.on_partition_change(topic, &partition, Some(state));
        Ok(())
    }
}
