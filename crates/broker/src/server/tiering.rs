//! Starts tiered storage, and refuses a directory whose remote segments this configuration could not read.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use weir_budget::Budget;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::tiering::{self, METADATA_TOPIC, StoreLocation, TopicTiering};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::checkpoint::LOG_START_OFFSET_CHECKPOINT;
use weir_storage::{LOG_SUFFIX, LogManager};
use weir_tier::cache::{Cache, CacheConfig};
use weir_tier::layout::{self, Part};
use weir_tier::metadata::PartitionId;
use weir_tier::segment::Segments;
use weir_tier::store::{ErrorKind, Store, StoreConfig, StoreKind};

use super::children;
use super::error::ServerError;
use crate::broker::Broker;
use crate::plan::{Feature, Layout, Memory, Work};
use crate::replica::remote::{self, Loaded, Opened, Tables};

/// The number of topics that a startup error about tiered storage lists by name. The rest are only counted.
const MAX_NAMED: usize = 20;
/// How long startup waits to learn whether the store has Kafka's segments.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_PROBES: usize = 8;
const PLUGIN_START_WAIT: Duration = Duration::from_secs(30);
/// The memory for the copy and delete steps that run at once, and for their records.
const TASK_BYTES: u64 = 128 * 1024;
/// File descriptors for the segments that are being copied.
const COPY_DESCRIPTORS: u64 = 24;
/// The file descriptors for each additional segment upload, which borrows its memory from the shared pool: the segment's
/// files, and the upload's connections or the file that it writes.
const BORROWED_COPY_DESCRIPTORS: u64 = 9;
/// The file descriptors for each further download: its connections and its file.
const DOWNLOAD_DESCRIPTORS: u64 = 3;
const MAX_BORROWED_COPIES: u64 = 60;

fn is_enabled(config: &BrokerConfig) -> bool {
    config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
}

/// The kind of the configured remote store, or `None` while tiered storage is disabled. A store that startup will refuse
/// counts as S3.
fn store_kind(config: &BrokerConfig) -> Option<StoreKind> {
    is_enabled(config).then(|| match tiering::store_location(config) {
        Ok(StoreLocation::Directory(_)) => StoreKind::File,
        Ok(StoreLocation::Url(url)) => StoreKind::of_url(&url).unwrap_or(StoreKind::S3),
        Ok(StoreLocation::Plugin(_)) => StoreKind::Plugin,
        _ => StoreKind::S3,
    })
}

/// The settings of the cache of remote segments, which takes at most a sixth of the `descriptors` file descriptors.
fn cache_config(config: &BrokerConfig, descriptors: u64) -> CacheConfig {
    let dir = config.get(keys::REMOTE_LOG_CACHE_DIR).or_else(|| config.log_dirs().into_iter().next());
    let mut cache =
        CacheConfig::new(dir.unwrap_or_default(), config.get(keys::REMOTE_LOG_CACHE_BYTES).max(0) as u64);
    cache.max_entries = cache.max_entries.min((descriptors / 6) as usize).max(32);
    cache
}

fn parse_store(config: &BrokerConfig, url: &str) -> Result<StoreConfig, ServerError> {
    StoreConfig::parse(url, &tiering::store_settings(config), &|name| std::env::var(name).ok())
        .map_err(|error| refusal([], &error.to_string()))
}

/// Refuses a store URL or a store option that startup would refuse. It needs no credentials and sends no request.
///
/// # Errors
/// Names the URL or the option, and what is wrong with it.
pub fn check_remote_store(config: &BrokerConfig) -> Result<(), ServerError> {
    match tiering::store_location(config) {
        Ok(StoreLocation::Url(url)) if is_enabled(config) => parse_store(config, &url).map(drop),
        _ => Ok(()),
    }
}

/// The tiered storage features for which the memory plan must provide memory.
pub(super) fn features(config: &BrokerConfig) -> Vec<Feature> {
    let Some(kind) = store_kind(config) else { return Vec::new() };
    let cache_bytes = cache_config(config, u64::MAX).memory_bytes() + Segments::MEMORY_BYTES;
    let store_bytes = kind.base_bytes() + TASK_BYTES;
    vec![Feature::Remote, Feature::RemoteStore { kind, store_bytes, cache_bytes }]
}

/// How many additional segment uploads may run on memory borrowed from the shared pool. They take at most a sixteenth of the
/// `descriptors` file descriptors.
fn max_borrowed_copies(descriptors: u64) -> u64 {
    (descriptors / 16 / BORROWED_COPY_DESCRIPTORS).min(MAX_BORROWED_COPIES)
}

/// How many of `limit` file descriptors tiered storage takes.
pub(super) fn descriptors(config: &BrokerConfig, plan: &Layout, limit: u64) -> u64 {
    let own = |kind: StoreKind| {
        (kind.descriptors() + cache_config(config, limit).max_entries) as u64
            + COPY_DESCRIPTORS
            + plan.concurrency.added(Work::Downloads) as u64 * DOWNLOAD_DESCRIPTORS
            + max_borrowed_copies(limit) * BORROWED_COPY_DESCRIPTORS
    };
    store_kind(config).map_or(0, own)
}

/// The topic's tiered storage settings, or `None` if its logs cannot begin in remote storage.
pub(super) fn of_topic(config: &BrokerConfig, image: &MetadataImage, name: &str) -> Option<TopicTiering> {
    TopicTiering::resolve(config, name, &image.configs().topic(name))
}

fn refusal<'a>(topics: impl IntoIterator<Item = &'a str>, reason: &str) -> ServerError {
    let topics: BTreeSet<&str> = topics.into_iter().collect();
    let named = topics.iter().take(MAX_NAMED).copied().collect::<Vec<_>>().join(", ");
    ServerError::RemoteStorage(match topics.len() {
        0 => reason.to_owned(),
        1..=MAX_NAMED => format!("{reason}. Tiered topics: {named}. Nothing was changed"),
        count => {
            format!("{reason}. Tiered topics: {named} and {} more. Nothing was changed", count - MAX_NAMED)
        }
    })
}

/// Opens the remote store and its cache, and replays the metadata of the remote segments. It changes nothing in the log
/// directories.
pub(super) async fn open(
    config: &BrokerConfig,
    logs: &LogManager,
    image: &MetadataImage,
    plan: &Layout,
    memory: &Memory,
    descriptor_limit: u64,
) -> Result<Option<Opened>, ServerError> {
    let tiered = || {
        image
            .topics()
            .iter_from("")
            .map(|topic| topic.name())
            .filter(|name| of_topic(config, image, name).is_some())
    };
    let Some(budgets) = &memory.remote else {
        let reason = "remote.log.storage.system.enable is false, and starting would lose the remote history of topics with \
                      remote.storage.enable=true. Enable it, or delete or untier those topics first";
        return if tiered().next().is_some() { Err(refusal(tiered(), reason)) } else { Ok(None) };
    };
    let location = tiering::store_location(config).map_err(|reason| refusal(tiered(), &reason))?;
    let open = |it: StoreConfig| {
        let it = it
            .with_concurrency(plan.concurrency.of(Work::Downloads), plan.concurrency.of(Work::StoreWorkers));
        Store::open(&it, budgets.requests.clone()).map_err(|it| refusal([], &it.to_string()))
    };
    let store = match location {
        StoreLocation::Url(url) => open(parse_store(config, &url)?)?,
        StoreLocation::Directory(dir) => open(StoreConfig::directory(Path::new(&dir)))?,
        StoreLocation::Plugin(class) => open_plugin(config, class, plan, &budgets.requests)
            .await
            .map_err(|reason| refusal(tiered(), &reason))?,
    };
    let tables = Tables::new(&budgets.segments, &store);
    let mut loaded = if config.is_cluster_member() {
        let is_ours = |id: &PartitionId| {
            let partition = image.topics().partition(id.topic_id, id.partition);
            partition.is_none_or(|it| it.replicas.contains(&config.node_id()))
        };
        remote::survey(logs, image, &is_ours, &tables, &memory.receive)
    } else {
        remote::load(logs, image, config.node_id(), &tables, &memory.receive)
            .map_err(|error| refusal(tiered(), &format!("cannot read {METADATA_TOPIC}: {error}")))?
    };
    let custom: Vec<_> =
        loaded.partitions.values().filter(|it| it.has_custom_metadata).map(|it| &*it.id.topic).collect();
    if !custom.is_empty() && store.child().is_none() {
        return Err(refusal(
            custom,
            "remote segments were written by a storage plug-in whose layout weir cannot read: set \
             remote.log.storage.manager.class.name to that plug-in",
        ));
    }
    if image.topics().by_name(METADATA_TOPIC).is_none() {
        refuse_unrecorded_history(config, logs, image)?;
    }
    if config.is_cluster_member() {
        // On a cluster member, missing remote segments cause only a warning: they may have expired while this broker was
        // down. A partition's leader checks again, with current metadata.
        if let Some(reason) = other_layout(&store, &loaded).await {
            tracing::warn!("unless they were deleted while this broker was down, {reason}");
        }
        // Keep the list of remote logs, because those of deleted and no longer tiered topics are found only here. Empty
        // their segment tables, which are read again from the metadata topic's leaders.
        for partition in loaded.partitions.values_mut() {
            partition.table = tables.empty();
        }
    } else if !loaded.has_own_copies
        && let Some(reason) = other_layout(&store, &loaded).await
    {
        return Err(refusal(loaded.partitions.values().map(|it| &*it.id.topic), &reason));
    }
    let cache = Cache::open(store.clone(), &cache_config(config, descriptor_limit))
        .map_err(|error| refusal([], &format!("{}: {error}", keys::REMOTE_LOG_CACHE_DIR.name)))?;
    let segments: usize = loaded.partitions.values().map(|it| it.table.iter().len()).sum();
    tracing::info!(%store, segments, "tiered storage is enabled");
    Ok(Some(Opened {
        restored: super::backup::restore::marker(&super::config::directories(config).0),
        store,
        cache,
        loaded,
        check_threads: plan.concurrency.of(Work::RemoteChecks),
        max_borrowed_copies: max_borrowed_copies(descriptor_limit) as usize,
    }))
}

/// As in Kafka, a plug-in that cannot be loaded or configured refuses startup. One that hangs does not.
async fn open_plugin(
    config: &BrokerConfig,
    class: String,
    plan: &Layout,
    budget: &Budget,
) -> Result<Store, String> {
    let mut plugin = children::plugin(config, class, false)?;
    plugin.downloads = plan.concurrency.of(Work::Downloads);
    plugin.cache_dir = Some(cache_config(config, 0).dir);
    let store = Store::open_plugin(plugin, budget.clone()).map_err(|error| error.to_string())?;
    if let Some(child) = store.child() {
        match tokio::time::timeout(PLUGIN_START_WAIT, child.session()).await {
            Ok(started) => drop(started?),
            Err(_) => tracing::warn!(%store, "the storage plug-in has not started yet; going on without it"),
        }
    }
    Ok(store)
}

/// Fails if a log's start offset is below its first local segment, although there is no metadata of remote segments that
/// could hold those records.
fn refuse_unrecorded_history(
    config: &BrokerConfig,
    logs: &LogManager,
    image: &MetadataImage,
) -> Result<(), ServerError> {
    let mut topics = BTreeSet::new();
    for dir in logs.partition_dirs().filter(|dir| dir.is_online()) {
        for (name, start) in dir.read_checkpoint(LOG_START_OFFSET_CHECKPOINT) {
            if of_topic(config, image, name.topic()).is_none() {
                continue;
            }
            let files = dir.disk().list(&dir.path().join(name.dir_name())).unwrap_or_default();
            let first =
                files.iter().filter_map(|(file, _)| file.strip_suffix(LOG_SUFFIX)?.parse::<i64>().ok()).min();
            if first.is_some_and(|first| first > start) {
                topics.insert(Arc::clone(name.topic_shared()));
            }
        }
    }
    let reason = format!(
        "logs begin in remote storage, but {METADATA_TOPIC} does not exist: another metadata manager tiered them"
    );
    if topics.is_empty() { Ok(()) } else { Err(refusal(topics.iter().map(|name| &**name), &reason)) }
}

/// Looks for a sample of the recorded remote segments in the remote store, and returns an error text if it has none of them.
/// A store that does not respond passes this check, and so does a plug-in.
async fn other_layout(store: &Store, loaded: &Loaded) -> Option<String> {
    if store.child().is_some() {
        return None;
    }
    let mut missing = None;
    let samples = loaded.partitions.values().flat_map(|it| {
        let finished = || it.table.iter().filter(|segment| segment.is_finished());
        [finished().next_back(), finished().next()]
            .into_iter()
            .flatten()
            .map(|segment| layout::key(&it.id, segment, Part::Log))
    });
    let samples: Vec<String> = samples.take(MAX_PROBES).collect();
    for key in samples {
        match tokio::time::timeout(PROBE_TIMEOUT, store.size(&key)).await {
            Ok(Ok(_)) => return None,
            Ok(Err(error)) if error.kind() == ErrorKind::NotFound => missing = Some(key),
            _ => {
                tracing::warn!(%store, "the remote store does not respond; its layout was not checked");
                return None;
            }
        }
    }
    let key = missing?;
    Some(format!(
        "{store} does not have the remote segments, such as {key}: it is the wrong store, or a plug-in wrote them in a layout \
         that weir cannot read"
    ))
}

/// Starts the tasks of tiered storage, if it is enabled.
pub(super) fn start(broker: &Arc<Broker>) -> Option<JoinHandle<()>> {
    let (manager, own) = (broker.replicas.remote.clone()?, Arc::clone(broker));
    let work = async move {
        let create_metadata_topic = async {
            loop {
                let mut pause = Duration::from_millis(250);
                if manager.needs_metadata_topic() {
                    own.topic_creator().create_topics_on_demand([METADATA_TOPIC.to_owned()].into(), ()).await;
                    pause = Duration::from_secs(5);
                }
                tokio::time::sleep(pause).await;
            }
        };
        tokio::select! {
            () = create_metadata_topic => {}
            () = Arc::clone(&manager).run() => {}
        }
    };
    Some(broker.lifecycle.failure.watch("tiered storage", work))
}
