//! The log directories of this node: which cluster and node they belong to, which are missing, and which partitions each
//! holds (KIP-858).
//!
//! Method: `meta.properties` gives each directory its id, the metadata log says which directory holds each partition, and a
//! listing of the directories corrects that. Invariant: as long as a directory that has partitions is missing, nothing is
//! formatted that could be its empty mount point, and its partitions have no leader.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;

use weir_metadata::controller::new_cluster_records;
use weir_metadata::image::{MetadataImage, Partition, directory_id};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_protocol::wire::Uuid;
use weir_storage::log_dir::META_PROPERTIES;
use weir_storage::{LogDir, LogManager, MetaProperties, StorageError, TopicPartition};

use super::error::ServerError;
use super::offline_replicas::may_be_elected;
use crate::cluster::quorum;
use crate::cluster::{Assignment, random_uuid};
use crate::runtime::machine;
use crate::runtime::now_ms;
use crate::telemetry::advice::Deployment;

/// The number of partitions of a missing log directory that a message lists by name. The rest are only counted.
const MAX_NAMED: usize = 5;
/// The key in `meta.properties` that marks a newly formatted directory until [`confirm_format`] has checked it against the
/// cluster.
const UNCONFIRMED: &str = "weir.format.unconfirmed";

/// The id of the cluster that the log directories belong to, and whether they are new.
pub(crate) struct Identity {
    pub(crate) cluster_id: String,
    /// Whether none of the log directories was formatted before this startup.
    pub(crate) is_new: bool,
}

/// The directory that holds the metadata log.
pub(crate) fn metadata_dir<'a>(logs: &'a LogManager, config: &BrokerConfig) -> &'a Arc<LogDir> {
    let wanted = config.metadata_log_dir();
    let found = logs.dirs().iter().find(|dir| dir.path() == std::path::Path::new(&wanted));
    found.unwrap_or(&logs.dirs()[0])
}

/// Whether no directory is formatted.
pub(super) fn is_first_start(paths: &[PathBuf]) -> bool {
    !paths.iter().any(|path| path.join(META_PROPERTIES).exists())
}

/// Whether the operator has written `log.dirs.auto.format=true`, which overrides the doubts about formatting.
fn is_format_forced(config: &BrokerConfig) -> bool {
    config.written().get(keys::LOG_DIRS_AUTO_FORMAT.name).is_some() && config.get(keys::LOG_DIRS_AUTO_FORMAT)
}

/// If no log directory is formatted, refuses to start when automatic formatting is off or a disk that the system knows of is
/// not mounted. Only these checks distinguish an emptied log directory from a new one.
pub(crate) fn refuse_doubtful_first_start(
    paths: &[PathBuf],
    config: &BrokerConfig,
) -> Result<(), ServerError> {
    if !is_first_start(paths) {
        return Ok(());
    }
    let named = || paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
    let property = keys::LOG_DIRS_AUTO_FORMAT.name;
    if !config.get(keys::LOG_DIRS_AUTO_FORMAT) {
        return Err(ServerError::Identity(format!(
            "no log directory is formatted ({} has no {META_PROPERTIES}), and {property}=false: mount or \
             restore the missing directories; for a new node, format them with kafka-storage.sh, or {}",
            named(),
            Deployment::current().format_once()
        )));
    }
    match paths.iter().find_map(|path| machine::missing_mount(path)).filter(|_| !is_format_forced(config)) {
        Some(point) => Err(ServerError::Identity(format!(
            "no log directory is formatted ({}), and {} is a mount point in /etc/fstab that is not mounted: \
             mount it; if this is a new node, {}",
            named(),
            point.display(),
            Deployment::current().format_once()
        ))),
        None => Ok(()),
    }
}

/// Reads the `meta.properties` of the existing directories, which must all name this node and one cluster. On the first
/// startup the directories are formatted. Later, an unformatted directory is left to [`settle`], which knows whether it is
/// new.
///
/// # Errors
/// When they are of another node or of several clusters, and when the metadata log is missing while there is more.
pub(crate) fn identify(logs: &LogManager, config: &BrokerConfig) -> Result<Identity, ServerError> {
    let configured = config.get(keys::CLUSTER_ID);
    identify_as(logs, config, configured.as_deref().map(|id| (id, "the property cluster.id names")))
}

/// Identifies the log directories as [`identify`] does. `expected` is the id that the cluster must have, with its source for
/// the error message.
pub(super) fn identify_as(
    logs: &LogManager,
    config: &BrokerConfig,
    expected: Option<(&str, &str)>,
) -> Result<Identity, ServerError> {
    let node_id = config.node_id();
    let metadata_dir = metadata_dir(logs, config);
    let mut cluster: Option<(String, &Arc<LogDir>)> = None;
    let mut without_id: Vec<(&Arc<LogDir>, MetaProperties)> = Vec::new();
    for dir in logs.dirs() {
        let path = dir.path().display();
        let properties = match dir.is_online().then(|| dir.meta_properties()).transpose() {
            Ok(properties) => properties.flatten(),
            Err(error @ StorageError::Io { .. }) => {
                dir.mark_offline(error.to_string());
                None
            }
            Err(error) => return Err(error.into()),
        };
        let Some(properties) = properties else {
            refuse_unnamed(logs, dir, node_id)?;
            continue;
        };
        if properties.node_id != node_id {
            let found = properties.node_id;
            return Err(ServerError::Identity(format!(
                "{path} belongs to node {found}, but node.id is {node_id}"
            )));
        }
        if let Some((id, source)) = expected.filter(|(id, _)| *id != properties.cluster_id) {
            return Err(ServerError::Identity(format!(
                "{path} belongs to cluster {}, but {source} cluster {id}; correct log.dirs or the cluster's \
                 properties",
                properties.cluster_id
            )));
        }
        match &cluster {
            Some((id, other)) if *id != properties.cluster_id => {
                return Err(ServerError::Identity(format!(
                    "{path} belongs to cluster {}, but {} belongs to cluster {id}",
                    properties.cluster_id,
                    other.path().display()
                )));
            }
            Some(_) => {}
            None => cluster = Some((properties.cluster_id.clone(), dir)),
        }
        if properties.directory_id.is_none() {
            without_id.push((dir, properties));
        }
    }
    if let Some(reason) = metadata_dir.offline_reason() {
        return Err(ServerError::Identity(format!(
            "the metadata log is in {}, which cannot be used: {reason}; mount it or restore it",
            metadata_dir.path().display()
        )));
    }
    let Some((cluster_id, other)) = cluster else {
        let cluster_id = expected.map_or_else(|| random_uuid().to_string(), |(id, _)| id.to_owned());
        let other = match config.is_cluster_member() {
            true => BTreeMap::from([(UNCONFIRMED.to_owned(), "true".to_owned())]),
            false => BTreeMap::new(),
        };
        // Format the metadata log's directory first, so that a crash in between does not make the metadata log look lost.
        let others = logs.dirs().iter().filter(|dir| !Arc::ptr_eq(dir, metadata_dir));
        for dir in std::iter::once(metadata_dir).chain(others) {
            format(dir, &cluster_id, config, other.clone())?;
        }
        return Ok(Identity { cluster_id, is_new: true });
    };
    if metadata_dir.id().is_none() && !without_id.iter().any(|(dir, _)| Arc::ptr_eq(dir, metadata_dir)) {
        return Err(ServerError::Identity(format!(
            "the metadata log directory {} has no meta.properties, but {} belongs to cluster {cluster_id}: \
             its disk is not mounted, it was emptied, or metadata.log.dir (by default the first of \
             log.dirs) has changed; mount it, restore it, or correct metadata.log.dir",
            metadata_dir.path().display(),
            other.path().display()
        )));
    }
    // A lost metadata log is fatal only on a standalone server; a cluster member fetches it again.
    if !config.is_cluster_member() {
        refuse_lost_metadata(logs, metadata_dir)?;
    }
    // Nothing is written until all directories are known to belong to this node.
    for (dir, properties) in without_id {
        dir.write_meta_properties(&MetaProperties { directory_id: Some(random_uuid()), ..properties })?;
    }
    Ok(Identity { cluster_id, is_new: false })
}

/// Refuses a directory that holds partitions but has no `meta.properties`. The file was lost, and a new cluster id would
/// make clients of the old cluster treat this as a different cluster.
pub(super) fn refuse_unnamed(logs: &LogManager, dir: &LogDir, node_id: i32) -> Result<(), ServerError> {
    if !dir.is_online() {
        return Ok(());
    }
    let mut holds = None;
    logs.list(dir, |partition| holds = Some(partition))?;
    let Some(holds) = holds else { return Ok(()) };
    let file = dir.path().join(META_PROPERTIES);
    Err(ServerError::Identity(format!(
        "{} is missing, but the directory contains {holds}: recreate the file with the lines \"version=1\", \
         \"node.id={node_id}\" and \"cluster.id=\" followed by the cluster id (see meta.properties of \
         another node or log directory; if the id is lost, generate a new one with uuidgen)",
        file.display()
    )))
}

/// Refuses to start without the metadata log, because every partition would then look like a stray that no topic claims.
fn refuse_lost_metadata(logs: &LogManager, metadata_dir: &Arc<LogDir>) -> Result<(), ServerError> {
    let wanted = TopicPartition::new(quorum::TOPIC, 0);
    let is_there = metadata_dir.path().join(wanted.dir_name()).is_dir();
    for dir in logs.dirs().iter().filter(|dir| dir.is_online()) {
        let is_elsewhere = !Arc::ptr_eq(dir, metadata_dir);
        let mut holds = None;
        logs.list(dir, |partition| {
            if !is_there || (is_elsewhere && partition == wanted) {
                holds = Some(partition);
            }
        })?;
        if let Some(holds) = holds {
            return Err(ServerError::Identity(format!(
                "the metadata log is expected in {} ({}), but {} contains {holds}: set metadata.log.dir to \
                 the directory with {wanted}, or restore it",
                metadata_dir.path().display(),
                if is_there { "there is one" } else { "there is none" },
                dir.path().display()
            )));
        }
    }
    Ok(())
}

fn format(
    dir: &LogDir,
    cluster_id: &str,
    config: &BrokerConfig,
    other: BTreeMap<String, String>,
) -> Result<(), ServerError> {
    dir.write_meta_properties(&MetaProperties {
        cluster_id: cluster_id.to_owned(),
        node_id: config.node_id(),
        directory_id: Some(random_uuid()),
        other,
    })?;
    if config.is_cluster_member() {
        return Ok(());
    }
    let bootstrap = new_cluster_records(config);
    quorum::write_bootstrap(dir.disk(), dir.path(), &bootstrap, now_ms())
        .map_err(|error| ServerError::System { what: "cannot write bootstrap.checkpoint", error })
}

/// Marks the log directories that Kafka's storage tool has just formatted for this node as unconfirmed, until
/// [`confirm_format`] runs.
pub(super) fn mark_unconfirmed(logs: &LogManager) -> Result<(), StorageError> {
    for dir in logs.dirs() {
        let Some(mut properties) = dir.meta_properties()? else { continue };
        properties.other.insert(UNCONFIRMED.to_owned(), "true".to_owned());
        dir.write_meta_properties(&properties)?;
    }
    Ok(())
}

/// Refuses log directories that a cluster member formatted automatically if some partitions had their records only on this
/// broker. It would lead those partitions with empty logs, and their other replicas would truncate theirs.
pub(super) fn confirm_format(
    logs: &LogManager,
    image: &MetadataImage,
    config: &BrokerConfig,
) -> Result<(), ServerError> {
    let node_id = config.node_id();
    for dir in logs.dirs().iter().filter(|dir| dir.is_online()) {
        let Some(mut properties) = dir.meta_properties()? else { continue };
        if properties.other.remove(UNCONFIRMED).is_none() {
            continue;
        }
        let (mut count, mut names) = (0, Vec::new());
        for_each_partition(image, node_id, |topic, partition| {
            let mut complete = partition.isr.iter().chain(&partition.eligible_leader_replicas);
            if complete.all(|id| *id == node_id) {
                count += 1;
                names.extend(
                    (count <= MAX_NAMED).then(|| format!("{}-{}", topic.name(), partition.partition_id)),
                );
            }
        });
        if count > 0 && !is_format_forced(config) {
            return Err(ServerError::Identity(format!(
                "{} was empty, but broker {node_id} has the only in-sync replica of {count} partitions ({} \
                 among them): mount or restore its disk; to discard their records, {}",
                dir.path().display(),
                names.join(", "),
                Deployment::current().format_once()
            )));
        }
        dir.write_meta_properties(&properties)?;
    }
    Ok(())
}

/// The state of the log directories, once the metadata is known.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    /// Ids of the directories that can be used.
    pub(crate) directories: Vec<Uuid>,
    /// The partitions that were found in a different log directory than the one that the metadata assigns to them.
    pub(crate) moved: Vec<Assignment>,
}

/// Resolves the directories that are unformatted or do not exist. One that cannot be the location of a missing directory is
/// new, and is created. The others stay offline.
///
/// # Errors
/// When no directory for partitions can be used.
pub(crate) fn settle(
    logs: &LogManager,
    image: &MetadataImage,
    identity: &Identity,
    config: &BrokerConfig,
) -> Result<Settled, ServerError> {
    let node_id = config.node_id();
    let mut moved = find_moved_replicas(logs, image, node_id);
    let known: HashSet<Uuid> = usable(logs).collect();
    let registered = image.cluster().broker(node_id).map(|broker| broker.log_dirs.as_slice());
    let gone: Vec<Uuid> =
        registered.unwrap_or_default().iter().copied().filter(|id| !known.contains(id)).collect();
    if !gone.is_empty() {
        // If several log directories are missing, it is unknown which one held a partition.
        let home = if let [only] = gone[..] { only } else { directory_id::LOST };
        let found: HashSet<(Uuid, i32)> = moved.iter().map(|(topic, index, _)| (*topic, *index)).collect();
        for_each_partition(image, node_id, |topic, partition| {
            let place = (topic.id(), partition.partition_id);
            if partition.directory_of(node_id).is_none() && !found.contains(&place) {
                moved.push((place.0, place.1, home));
            }
        });
    }
    let missing = missing(image, node_id, &known, &moved);
    let is_replaced =
        config.is_cluster_member() && logs.partition_dirs().all(|dir| dir.is_online() && dir.id().is_some());
    // Replicas that this broker reported as offline. The metadata no longer says whether they had a log, or where.
    let is_reported = |id: &Uuid| config.is_cluster_member() && *id == directory_id::LOST && gone.is_empty();
    for (id, (count, names)) in &missing {
        if is_reported(id) {
            // Replicas that were reported as offline matter only if a log directory is unformatted; the reason why that
            // directory stays offline then names them.
            continue;
        }
        if is_replaced {
            tracing::warn!(
                directory = %id,
                partitions = count,
                "a log directory was removed or replaced; its replicas start empty, including {}",
                names.join(", ")
            );
            continue;
        }
        tracing::error!(
            directory = %id,
            partitions = count,
            "a log directory is missing; its partitions are offline until it is restored, including {}",
            names.join(", ")
        );
    }
    for dir in logs.partition_dirs().filter(|dir| dir.id().is_none()) {
        if let Some((id, (count, names))) = missing.iter().min_by_key(|(id, _)| is_reported(id)) {
            let found = if dir.is_online() { "it has no meta.properties" } else { "it does not exist" };
            if is_reported(id) {
                dir.mark_offline(format!(
                    "{found}, and it may hold {count} offline replicas that can become leaders, including {}: if \
                     its disk is not mounted, mount it and restart; if the directory is new, format it with \
                     kafka-storage.sh format --ignore-formatted and restart",
                    names.join(", ")
                ));
                continue;
            }
            dir.mark_offline(format!(
                "{found}, and the directory with id {id}, which holds {count} partitions, is missing: mount \
                 or restore it and restart; only if it is permanently lost, format this one by creating a \
                 meta.properties with the lines \"version=1\", \"node.id={node_id}\" and \"cluster.id={}\"",
                identity.cluster_id
            ));
        } else if !dir.is_online() && dir.path().exists() {
            // The log directory exists but is offline, because the operating system does not let the broker use it. It is
            // not formatted.
        } else {
            match dir
                .bring_in()
                .map_err(ServerError::from)
                .and_then(|()| format(dir, &identity.cluster_id, config, BTreeMap::new()))
            {
                Ok(()) => tracing::info!(dir = %dir.path().display(), "formatted a new log directory"),
                // If a new log directory cannot be created, it goes offline and the other directories keep serving.
                Err(error @ (ServerError::Storage(StorageError::Io { .. }) | ServerError::System { .. })) => {
                    dir.mark_offline(error.to_string())
                }
                Err(error) => return Err(error),
            }
        }
    }
    let directories: Vec<Uuid> = usable(logs).collect();
    if directories.is_empty() {
        let reasons = logs.partition_dirs().filter_map(|dir| {
            dir.offline_reason().map(|reason| format!("{}: {reason}", dir.path().display()))
        });
        let reason = reasons.collect::<Vec<_>>().join("; ");
        return Err(ServerError::LogDirs(StorageError::NoLogDir { reason }));
    }
    Ok(Settled { directories, moved })
}

fn usable(logs: &LogManager) -> impl Iterator<Item = Uuid> {
    logs.partition_dirs().filter(|dir| dir.is_online()).filter_map(|dir| dir.id())
}

fn for_each_partition(
    image: &MetadataImage,
    node_id: i32,
    mut visit: impl FnMut(&weir_metadata::image::TopicImage, &Partition),
) {
    for topic in image.topics().iter() {
        for partition in topic.partitions().iter().filter(|it| it.replicas.contains(&node_id)) {
            visit(topic, partition);
        }
    }
}

/// Finds the replicas that are missing from the log directory that the metadata names, but exist in another one. A log
/// directory that cannot be listed goes offline.
fn find_moved_replicas(logs: &LogManager, image: &MetadataImage, node_id: i32) -> Vec<Assignment> {
    let mut moved: Vec<Assignment> = Vec::new();
    let mut placed: HashSet<(Uuid, i32)> = HashSet::new();
    for dir in logs.partition_dirs().filter(|dir| dir.is_online()) {
        let Some(id) = dir.id() else { continue };
        let listed = logs.list(dir, |name| {
            let Some(topic) = image.topics().by_name(name.topic()) else { return };
            let Some(partition) = topic.partition(name.partition()) else { return };
            let home = partition.directory_of(node_id);
            if home == Some(id) || !partition.replicas.contains(&node_id) {
                return;
            }
            let is_home = home
                .and_then(|home| logs.dir_with_id(home))
                .is_some_and(|home| home.path().join(name.dir_name()).is_dir());
            if !is_home
                && logs.belongs_to(dir, &name, topic.id()).unwrap_or(false)
                && placed.insert((topic.id(), name.partition()))
            {
                moved.push((topic.id(), name.partition(), id));
            }
        });
        if let Err(error) = listed {
            dir.mark_offline(error.to_string());
        }
    }
    moved
}

/// The unusable directories that have partitions of this node, each with its partition count and some partition names.
///
/// A replica that was reported as `LOST` counts only if it may be elected: its records may be on a disk that is not mounted.
/// Any other one is copied from its leader.
fn missing(
    image: &MetadataImage,
    node_id: i32,
    known: &HashSet<Uuid>,
    moved: &[Assignment],
) -> BTreeMap<Uuid, (usize, Vec<String>)> {
    let moved: BTreeMap<(Uuid, i32), Uuid> = moved.iter().map(|it| ((it.0, it.1), it.2)).collect();
    let mut missing: BTreeMap<Uuid, (usize, Vec<String>)> = BTreeMap::new();
    for_each_partition(image, node_id, |topic, partition| {
        let place = (topic.id(), partition.partition_id);
        let recorded = partition.directory_of(node_id);
        if recorded == Some(directory_id::LOST) && !may_be_elected(partition, node_id) {
            return;
        }
        let home = moved.get(&place).copied().or(recorded);
        if let Some(home) = home.filter(|home| !known.contains(home)) {
            let (count, names) = missing.entry(home).or_default();
            *count += 1;
            if names.len() < MAX_NAMED {
                names.push(format!("{}-{}", topic.name(), partition.partition_id));
            }
        }
    });
    missing
}

#[cfg(test)]
mod tests {
    use weir_metadata::properties::PropertySet;
    use weir_protocol::messages::{PartitionRecord, TopicRecord};
    use weir_storage::LogManagerConfig;
    use weir_storage::disk::Disk;

    use super::*;

    const MEMBER: &[u8] = b"process.roles=broker\nnode.id=1\ncontroller.quorum.voters=100@127.0.0.1:9093\n\
        controller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://127.0.0.1:9092\n";

    /// Adds an empty log directory to broker 1, whose replica has the directory id `LOST` in `state`. Returns why the
    /// replica stays offline, if it does.
    fn add_directory(state: PartitionRecord) -> Option<String> {
        let config = BrokerConfig::from_properties(&PropertySet::parse(MEMBER).unwrap()).unwrap().config;
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let paths = dirs.each_ref().map(|dir| dir.path().to_owned());
        let logs = LogManager::lock(&Disk::new(), &paths, &LogManagerConfig::default()).unwrap();
        let identity = Identity { cluster_id: random_uuid().to_string(), is_new: false };
        format(&logs.dirs()[0], &identity.cluster_id, &config, BTreeMap::new()).unwrap();

        let (mut image, topic_id) = (MetadataImage::empty(), random_uuid());
        image.apply(&TopicRecord { name: "t".to_owned(), topic_id, ..Default::default() }.into(), 0).unwrap();
        let directories = vec![directory_id::LOST, random_uuid()];
        let record =
            PartitionRecord { partition_id: 0, topic_id, replicas: vec![1, 2], directories, ..state };
        image.apply(&record.into(), 1).unwrap();

        settle(&logs, &image, &identity, &config).unwrap();
        let reason = logs.dirs()[1].offline_reason();
        assert_eq!(paths[1].join(META_PROPERTIES).exists(), reason.is_none());
        reason
    }

    #[test]
    fn a_lost_replica_keeps_a_new_directory_unformatted_only_if_it_may_be_elected() {
        assert_eq!(add_directory(PartitionRecord { isr: vec![2], leader: 2, ..Default::default() }), None);
        for state in [
            PartitionRecord { isr: vec![1], ..Default::default() },
            PartitionRecord { eligible_leader_replicas: Some(vec![1]), ..Default::default() },
            PartitionRecord { last_known_elr: Some(vec![1]), ..Default::default() },
        ] {
            let reason = add_directory(state).unwrap();
            assert!(reason.contains("t-0") && reason.contains("--ignore-formatted"), "{reason}");
        }
    }
}
