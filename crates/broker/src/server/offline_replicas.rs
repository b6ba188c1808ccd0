//! Replicas without a log: reports them to the controller and in `/health`, and opens them when the reason has ended.
//!
//! The controller knows only whether a replica's directory is online (KIP-858). A replica that has no log is therefore
//! assigned to the directory id `LOST`, which takes it out of the ISR and moves its leadership. Once its log is open, it is
//! assigned to its real directory. Every change of a partition compares the two again, so a lost race corrects itself.
//!
//! At startup, the broker opens the replicas that fit: first the logs that may be the only complete copy, then those of
//! internal topics, then other logs on disk, then new replicas. A replica needs 3,520 bytes, and 512 more to follow a
//! leader.
//!
//! The broker tries again twice a second. Freed memory goes to a waiting replica at once only if another replica was
//! deleted or moved away. Otherwise the replica waits until a sixteenth of the `partitions` limit is free, so that it does
//! not take the memory of groups and connections.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use weir_metadata::image::{MetadataImage, Partition as PartitionState, directory_id};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::{StorageError, TopicPartition};

use crate::broker::{Broker, MemberRole};
use crate::replica::Topic;
use crate::replica::memory::{Limits, Refusal};

/// The name under which `/health` reports offline replicas.
const PROBLEM: &str = "offline_replicas";

/// Why a replica has no log.
#[derive(Debug, thiserror::Error)]
pub(super) enum Offline {
    #[error("its log directory has failed; repair it and restart the broker")]
    DirectoryFailed,
    #[error(transparent)]
    Refused(Refusal),
    #[error(transparent)]
    Storage(StorageError),
}

/// Whether the controller counts on this replica to hold every committed record.
pub(super) fn is_complete(state: &PartitionState, node_id: i32) -> bool {
    state.isr.contains(&node_id) || state.eligible_leader_replicas.contains(&node_id)
}

/// Whether the controller may elect the replica on `node_id` as leader in its current state, without an operator's consent.
pub(super) fn may_be_elected(state: &PartitionState, node_id: i32) -> bool {
    is_complete(state, node_id) || state.last_known_elr.contains(&node_id)
}

pub(super) fn replica_limits(config: &BrokerConfig, image: &MetadataImage) -> Limits {
    let is_capped = config.written().get(keys::MAX_PARTITIONS.name).is_some();
    let peers = image.cluster().brokers().len().saturating_sub(1);
    Limits {
        max_logs: if is_capped { config.get(keys::MAX_PARTITIONS).max(0) as usize } else { usize::MAX },
        fetchers: peers.saturating_mul(config.get(keys::NUM_REPLICA_FETCHERS).max(1) as usize),
    }
}

impl Broker {
    /// Whether a cluster member may open the log of the partition `name`. If so, the memory for that log has been reserved.
    pub(super) fn admit_replica(
        &self,
        member: &MemberRole,
        image: &MetadataImage,
        name: &TopicPartition,
        state: &PartitionState,
        is_retry: bool,
    ) -> Result<(), Offline> {
        // A log that is already open needs no further memory, because startup has charged the logs that it opened.
        if let Some(log) = self.replicas.logs.get(name) {
            return if log.log_dir().is_online() { Ok(()) } else { Err(Offline::DirectoryFailed) };
        }
        let has_waited = is_retry || state.directory_of(self.node.id) == Some(directory_id::LOST);
        let limits = replica_limits(&self.config.load(), image);
        let mut memory = member.replica_charge.lock();
        memory.count_replicated(image, self.node.id);
        memory.admit(name, self.replicas.logs.replica_count(), has_waited, limits).map_err(Offline::Refused)
    }

    /// Tells the controller which log directory holds this cluster member's replica, or that the replica has no log. Nothing
    /// is reported if the metadata already says the same.
    pub(super) fn report_directory(&self, image: &MetadataImage, topic: &Topic, state: &PartitionState) {
        let (node_id, index) = (self.node.id, state.partition_id);
        if !self.role.is_member() || !state.replicas.contains(&node_id) {
            return;
        }
        let recorded = state.directory_of(node_id);
        let directory = match self.replicas.logs.get(&TopicPartition::new(Arc::clone(&topic.name), index)) {
            // A replica in a failed log directory needs no report of its own, because the broker's heartbeats report the
            // directory.
            Some(log) => {
                // The controller holds a leader election whenever a replica is assigned to a log directory, but bases it on
                // the replica's previous directory. A replica that awaits election is therefore assigned again.
                let awaits_election = state.leader < 0
                    && may_be_elected(state, node_id)
                    && image.cluster().is_active(node_id)
                    && log.log_dir().is_online();
                log.log_dir().id().filter(|id| recorded != Some(*id) || awaits_election)
            }
            // A replica whose directory is offline keeps that directory id, which says where its records are.
            None => recorded
                .is_none_or(|id| self.replicas.logs.dir_with_id(id).is_some())
                .then_some(directory_id::LOST),
        };
        self.metadata
            .pending_assignments
            .lock()
            .extend(directory.map(|directory| (topic.id, index, directory)));
    }

    /// Retries opening the logs that could not be opened so far, because the cause may be gone. Logs that are on disk come
    /// first.
    pub(crate) fn retry_offline_replicas(&self) {
        if !self.metadata.has_offline_replicas.load(Ordering::Acquire) {
            return;
        }
        // Wait only briefly for the lock on metadata changes: its holder may be waiting for a hung log directory, and
        // retention must not be blocked by that.
        let Some(_turn) = self.metadata.apply_lock.try_lock_for(Duration::from_secs(1)) else { return };
        self.metadata.has_offline_replicas.store(false, Ordering::Release);
        let (image, topics) = (self.image(), self.replicas.topics.all());
        let (mut opened, mut offline, mut first) = (0_usize, 0_usize, None);
        let member = self.role.member();
        let is_deferred = |name: &_| member.is_some_and(|it| it.replica_charge.lock().is_deferred(name));
        for wants_deferred in [true, false] {
            for topic in &topics {
                for index in topic.without_log() {
                    let Some(state) = image.topics().partition(topic.id, index) else { continue };
                    let name = TopicPartition::new(Arc::clone(&topic.name), index);
                    if is_deferred(&name) != wants_deferred {
                        continue;
                    }
                    match self.open_partition(&image, topic, state, true) {
                        Ok(()) => {
                            opened += 1;
                            self.report_directory(&image, topic, state);
                        }
                        Err(reason) => {
                            offline += 1;
                            first.get_or_insert((name, reason));
                        }
                    }
                }
            }
        }
        let problems = &self.telemetry.problems;
        match first {
            Some((name, reason)) => problems
                .set(PROBLEM, format_args!("{offline} replicas are offline, among them {name}: {reason}")),
            None => problems.clear(PROBLEM),
        };
        if opened > 0 {
            tracing::info!(opened, "opened logs that could not be opened before");
            self.start_loading();
        }
    }
}
