//! Opens and recovers the partitions' logs at startup.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use weir_metadata::image::{MetadataImage, Partition};
use weir_metadata::properties::{BrokerConfig, TopicConfig};
use weir_protocol::wire::Uuid;
use weir_storage::{Claim, LogConfig, LogManager, LogTopics, StorageError, TopicPartition};

use super::error::ServerError;
use super::offline_replicas::{may_be_elected, replica_limits};
use crate::cluster::quorum::{self};
use crate::plan::Memory;
use crate::replica::memory::ReplicaMemory;
use crate::replica::{is_internal, log_config};
use crate::runtime::now_ms;
use crate::telemetry::progress;

/// How often a long startup logs its progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The number of lost partitions that `/health` names. The log names all.
const MAX_NAMED: usize = 20;

/// The partitions that exist according to the metadata.
struct Claims<'a> {
    config: &'a BrokerConfig,
    image: &'a MetadataImage,
    removed_topics: HashSet<Uuid>,
    /// The log configs by topic id, resolved once for each topic.
    configs: parking_lot::Mutex<HashMap<Uuid, Arc<LogConfig>>>,
    /// The memory charge for a cluster member's replicas. `None` on a standalone server, which opens every partition.
    replicas: Option<&'a ReplicaMemory>,
}

fn state_of<'a>(image: &'a MetadataImage, name: &TopicPartition) -> Option<&'a Partition> {
    image.topics().by_name(name.topic())?.partition(name.partition())
}

impl LogTopics for Claims<'_> {
    fn claim(&self, name: &TopicPartition) -> Claim {
        if name.topic() == quorum::TOPIC {
            return Claim::Ignore;
        }
        let is_local =
            |it: &Partition| self.replicas.is_none() || it.replicas.contains(&self.config.node_id());
        match self.image.topics().by_name(name.topic()) {
            Some(topic) if topic.partition(name.partition()).is_some_and(is_local) => {
                let resolve = || TopicConfig::resolve(self.config, &self.image.configs().topic(name.topic()));
                let mut configs = self.configs.lock();
                let config = configs.entry(topic.id()).or_insert_with(|| Arc::new(log_config(&resolve())));
                Claim::Open { config: Arc::clone(config), topic_id: Some(topic.id()) }
            }
            _ => Claim::Stray,
        }
    }

    fn is_tiered(&self, name: &TopicPartition) -> bool {
        super::tiering::of_topic(self.config, self.image, name.topic()).is_some()
    }

    fn was_deleted(&self, topic_id: Uuid) -> bool {
        self.removed_topics.contains(&topic_id)
    }

    fn home(&self, name: &TopicPartition) -> Option<Uuid> {
        state_of(self.image, name)?.directory_of(self.config.node_id())
    }

    /// A replica that may be elected without catching up must keep its records: it may be the only replica that has
    /// them.
    fn adopts_without_id(&self, name: &TopicPartition) -> bool {
        state_of(self.image, name).is_some_and(|state| may_be_elected(state, self.config.node_id()))
    }

    fn is_deferred(&self, name: &TopicPartition) -> bool {
        self.replicas.is_some_and(|replicas| replicas.is_deferred(name))
    }
}

/// A standalone server needs memory for all its segments. A cluster member starts with the logs that fit.
pub(super) fn check_segments(logs: &LogManager, config: &BrokerConfig) -> Result<(), StorageError> {
    if config.is_cluster_member() { logs.check_segment_cap() } else { logs.check_segments_fit() }
}

/// Reserves memory for the logs on a cluster member's disks. If not all logs fit, priority goes to those that may have no
/// copy on another broker, and then to internal topics.
pub(super) fn choose_replicas(
    logs: &LogManager,
    config: &BrokerConfig,
    image: &MetadataImage,
    memory: &Memory,
) -> Result<ReplicaMemory, StorageError> {
    let mut replicas = ReplicaMemory::new(&memory.partitions, &memory.segments);
    let (node_id, mut stored) = (config.node_id(), Vec::new());
    logs.survey(|name, segment_bytes| {
        if state_of(image, &name).is_some_and(|state| state.replicas.contains(&node_id)) {
            stored.push((name, segment_bytes));
        }
    })?;
    let rank = |name: &TopicPartition| {
        let is_needed = state_of(image, name).is_some_and(|state| may_be_elected(state, node_id));
        (!is_needed, !is_internal(name.topic()))
    };
    stored.sort_unstable_by(|(a, _), (b, _)| (rank(a), a).cmp(&(rank(b), b)));
    replicas.count_replicated(image, node_id);
    replicas.choose(stored, replica_limits(config, image));
    Ok(replicas)
}

/// Opens the logs. Returns a message that names the partitions whose only copy is lost, if there are any.
pub(super) fn load_logs(
    logs: &LogManager,
    config: &BrokerConfig,
    image: &MetadataImage,
    removed_topics: HashSet<Uuid>,
    replicas: Option<&ReplicaMemory>,
) -> Result<Option<String>, ServerError> {
    let claims = Claims { config, image, removed_topics, configs: Default::default(), replicas };
    let logged = parking_lot::Mutex::new(Instant::now());
    let (opened_count, total_count) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let describe = || {
        let checked_bytes = logs.counters().recovery_bytes.load(Ordering::Relaxed);
        let of = match total_count.load(Ordering::Relaxed) {
            0 => String::new(),
            total => format!(" of {total}"),
        };
        format!(
            "recovering logs: {}{of} opened, {checked_bytes} bytes checked",
            opened_count.load(Ordering::Relaxed)
        )
    };
    let log_progress = |opened: usize, all: usize| {
        total_count.store(all, Ordering::Relaxed);
        opened_count.fetch_max(opened, Ordering::Relaxed);
        let mut logged = logged.lock();
        if logged.elapsed() >= PROGRESS_EVERY {
            *logged = Instant::now();
            let checked_bytes = logs.counters().recovery_bytes.load(Ordering::Relaxed);
            tracing::info!(opened, total = all, checked_bytes, "opening logs");
        }
    };
    // Do not count the logs that are already recovered: a cluster member checks its metadata log first, even after a clean
    // shutdown.
    let unreported =
        if replicas.is_some() { logs.counters().logs_recovered.load(Ordering::Relaxed) } else { 0 };
    let summary = progress::watch(describe, || logs.load(&claims, now_ms(), &log_progress))?;
    logs.maintain_reserves();
    for stray in &summary.strays {
        tracing::warn!(path = %stray.display(), "the directory belongs to no topic; renamed it as stray");
    }
    for (partition, error) in &summary.failed {
        tracing::error!(%partition, "cannot open a log: {error}");
    }
    for (partition, high_watermark) in &summary.gone {
        tracing::error!(
            %partition,
            high_watermark,
            "the partition directory is missing and its records are lost; creating an empty log"
        );
    }
    let counters = logs.counters();
    let recovered = counters.logs_recovered.load(Ordering::Relaxed) - unreported;
    if recovered > 0 {
        tracing::info!(
            logs = recovered,
            checked_bytes = counters.recovery_bytes.load(Ordering::Relaxed),
            truncated_bytes = counters.truncated_bytes.load(Ordering::Relaxed),
            "recovered from an unclean shutdown"
        );
    }
    let is_only_copy = |name| state_of(image, name).is_some_and(|state| state.replicas.len() == 1);
    let lost = Vec::from_iter(
        summary.gone.iter().map(|(name, _)| name).chain(&summary.shortened).filter(|name| is_only_copy(name)),
    );
    let names = Vec::from_iter(lost.iter().take(MAX_NAMED).map(ToString::to_string)).join(", ");
    Ok((!lost.is_empty()).then(|| {
        format!(
            "{} partitions have lost records, because their files were missing or too short at startup: {names}. Restore a backup, or restart to \
             accept the loss",
            lost.len()
        )
    }))
}
