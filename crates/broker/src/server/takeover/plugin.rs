//! Whether weir can host a node's storage plug-in. On request, it loads the plug-in and reads one segment through it.

use std::collections::BTreeMap;
use std::path::Path;

use weir_budget::Budget;
use weir_jvm::Program;
use weir_metadata::properties::tiering::{METADATA_TOPIC, store_settings};
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::disk::Disk;
use weir_storage::{DirName, parse_dir_name};
use weir_tier::cache::{Cache, CacheConfig};
use weir_tier::metadata::{Described, Readable, record};
use weir_tier::segment::Segments;
use weir_tier::store::Store;

use super::{Finding, Report, abbreviated_list};
use crate::replica::remote::Tables;
use crate::replica::segment_files;
use crate::server::children;

const ID: &str = "tiered-storage";
const NO_PLUGIN: &str = "there is no plug-in to try: these properties enable none";
const CACHE_BYTES: u64 = 256 << 20;
const READ_BYTES: u64 = 8 << 20;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Checks the installation of the tiered storage plug-in without starting the plug-in.
pub(super) fn check(config: &BrokerConfig, report: &mut Report) {
    if let Err(reason) = children::installation(config, Program::Plugin) {
        report.block(ID, reason);
    }
    let text = "whether the storage plug-in loads and can read: add --try-plugin";
    report.not_checked.push(Finding::new(ID, text));
    let text = "each remote segment takes 192 B of the budget and its custom metadata; the plug-in's own caches and \
                buffers must fit in remote.log.storage.plugin.heap.bytes";
    report.not_checked.push(Finding::new("budget", text));
}

/// Reports that the plug-in was not tried because the node is running, and how to try it safely.
pub fn decline_plugin(config: &BrokerConfig, report: &mut Report) {
    let Some(class) = children::plugin_class(config) else { return report.warn(ID, NO_PLUGIN) };
    let prefix = config.get(keys::REMOTE_LOG_STORAGE_MANAGER_IMPL_PREFIX);
    let settings = store_settings(config);
    let dirs = settings.iter().filter(|(_, value)| Path::new(value.trim()).is_dir());
    let dirs = abbreviated_list(dirs.map(|(name, _)| format!("{prefix}{name}")));
    let hint =
        if dirs.is_empty() { dirs } else { format!(". These settings name local directories: {dirs}") };
    let text = format!(
        "{class} was not tried, because the node is running and a second instance may empty its cache or take its ports. Stop \
         the node, or add --while-running and give each cache an empty directory with --override NAME=DIR{hint}"
    );
    report.not_checked.retain(|it| it.id != ID);
    report.not_checked.push(Finding::new(ID, "whether the storage plug-in loads and can read"));
    report.warn(ID, text);
}

/// Starts the node's plug-in and checks the CRCs of one remote segment. It asks the plug-in only to read, but a plug-in that
/// starts may write what it likes, and empty the cache of another instance. Use it on a running node only with the
/// operator's consent. It blocks.
pub fn try_plugin(config: &BrokerConfig, report: &mut Report) {
    let Some(class) = children::plugin_class(config) else {
        return report.warn(ID, NO_PLUGIN);
    };
    if report.blockers.iter().any(|it| it.id == ID) {
        return;
    }
    report.not_checked.retain(|it| it.id != ID);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Into::into).and_then(|it| it.block_on(load_and_read(config, class.clone()))) {
        Ok(Some(read)) => {
            report.verified.push(Finding::new(ID, format!("{class} was loaded, and read {read}")))
        }
        Ok(None) => {
            report.verified.push(Finding::new(ID, format!("{class} was loaded")));
            let text = format!("a read: this node's replicas of {METADATA_TOPIC} record no segment");
            report.not_checked.push(Finding::new(ID, text));
        }
        Err(error) => report.block(ID, error),
    }
}

async fn load_and_read(config: &BrokerConfig, class: String) -> Outcome<Option<String>> {
    let budget = Budget::root("takeover", 1 << 40);
    let store = Store::open_plugin(children::plugin(config, class, true)?, budget.clone())?;
    let child = store.child().expect("a plug-in has a child");
    let read = async {
        child.session().await?;
        match newest_segment(config, &Tables::new(&budget, &store))? {
            Some((described, found)) => read_whole(&store, described, found).await.map(Some),
            None => Ok(None),
        }
    };
    let outcome = read.await;
    child.stop();
    outcome
}

async fn read_whole(store: &Store, described: Described, found: Readable) -> Outcome<String> {
    let (partition, segment) = (described.partition.clone(), described.segment);
    store.set_catalog(move |_| Some(described.clone()));
    let segments =
        Segments::new(Cache::open(store.clone(), &CacheConfig::new(std::env::temp_dir(), CACHE_BYTES))?);
    let reader = segments.open(&partition, found);
    // Locating an offset makes the plug-in read the remote segment's offset index.
    reader.locate(segment.end_offset).await?;
    let mut position = 0;
    while let Some(batch) = reader.batch_at(position).await? {
        position = reader.read(0, &batch, READ_BYTES, false).await?.next_position;
    }
    Ok(format!(
        "offsets {} to {} of {partition} ({position} bytes)",
        segment.start_offset, segment.end_offset
    ))
}

/// Finds the newest remote segment, which retention is least likely to delete meanwhile. It comes from the first local
/// partition of `__remote_log_metadata` that lists any.
fn newest_segment(config: &BrokerConfig, tables: &Tables) -> Outcome<Option<(Described, Readable)>> {
    for log_dir in config.log_dirs() {
        for (name, _) in Disk::new().list(Path::new(&log_dir))? {
            if matches!(parse_dir_name(&name), DirName::Partition(it) if it.topic() == METADATA_TOPIC)
                && let Some(found) = newest_in(&Path::new(&log_dir).join(name), tables)?
            {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}

fn newest_in(dir: &Path, tables: &Tables) -> Outcome<Option<(Described, Readable)>> {
    let mut partitions = BTreeMap::new();
    segment_files::for_each_batch(dir, 0, |batch| {
        batch.for_each_record(METADATA_TOPIC, |stored| -> Outcome<()> {
            let Some(record) = record::decode(stored.value.unwrap_or_default())? else { return Ok(()) };
            let id = record.partition.clone();
            let (_, table) =
                partitions.entry((id.topic_id, id.partition)).or_insert_with(|| (id, tables.empty()));
            Ok(table.apply(record).map(drop)?)
        })
    })?;
    let newest = partitions.values().filter_map(|(id, table)| {
        let found = table.readable_from(0, &[], |_| true).last()?;
        Some((table.describe(id, &found.segment), found))
    });
    Ok(newest.max_by_key(|(described, _)| described.annotation.event_ms))
}
