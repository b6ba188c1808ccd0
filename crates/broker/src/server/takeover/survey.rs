//! Counts what a node's partition directories hold, and compares them with the metadata.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use weir_coordinator::StateEstimate;
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::{BrokerConfig, keys};
use weir_storage::disk::Disk;
use weir_storage::producer_snapshot::{SNAPSHOT_ENTRY_BYTES, SNAPSHOT_HEADER_BYTES, SNAPSHOT_SUFFIX};
use weir_storage::{DirName, LOG_SUFFIX, parse_dir_name};

use super::{ATTEMPTS, Node, Report, abbreviated_list};
use crate::cluster::quorum;
use crate::replica::replay::ReplayError;
use crate::replica::segment_files;
use crate::runtime::now_ms;
use crate::server::coordinator_sizes::CoordinatorSizes;
use crate::telemetry::progress;

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const SHARE_STATE_TOPIC: &str = "__share_group_state";
const TRANSACTIONS_TOPIC: &str = "__transaction_state";
/// The number of segments whose memory is already included in the fixed memory cost of a partition.
const PREPAID_SEGMENTS: u64 = 2;
/// The number of keys that are sampled to estimate the memory of a coordinator partition. For a partition with more keys,
/// the estimate's error is about 1 %.
const SAMPLES: usize = 8192;

/// Adds the counts and sizes of the node's partitions to `node`. Returns the number of segments that need memory beyond the
/// fixed cost of their partitions. With `recorded` sizes, no log is read.
pub(super) fn partitions(
    config: &BrokerConfig,
    image: &MetadataImage,
    recorded: Option<CoordinatorSizes>,
    node: &mut Node,
    report: &mut Report,
) -> u64 {
    let mut missing = BTreeSet::new();
    for topic in image.topics().iter() {
        let local = topic.partitions().iter().filter(|it| it.replicas.contains(&node.node_id));
        missing.extend(local.map(|it| format!("{}-{}", topic.name(), it.partition_id)));
    }
    let idle_before_ms = now_ms() - i64::from(config.get(keys::TRANSACTION_MAX_TIMEOUT_MS));
    node.partitions = missing.len() as u64;
    let (mut strays, mut moving, mut unreadable, mut charged_segments) = (vec![], vec![], vec![], 0);
    for log_dir in config.log_dirs() {
        let entries = Disk::new().list(Path::new(&log_dir)).unwrap_or_else(|error| {
            unreadable.push(format!("{log_dir} ({error})"));
            Vec::new()
        });
        for (name, _) in entries {
            let dir = Path::new(&log_dir).join(&name);
            let partition = match parse_dir_name(&name) {
                DirName::Partition(partition) if partition.topic() != quorum::TOPIC => partition,
                DirName::Future => {
                    moving.push(name);
                    continue;
                }
                _ => continue,
            };
            if !missing.remove(&name) {
                // Startup charges the segments of a stray directory too, before it sets that directory aside.
                let segments = count_files(&dir, &mut Node::default()).unwrap_or(0);
                charged_segments += segments.saturating_sub(PREPAID_SEGMENTS);
                strays.push(name);
                continue;
            }
            progress::advance(format_args!("measuring the stored state: {name}"));
            match count_files(&dir, node) {
                Ok(segments) => charged_segments += segments.saturating_sub(PREPAID_SEGMENTS),
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => unreadable.push(format!("{} ({error})", dir.display())),
            }
            if recorded.is_none()
                && [OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC].contains(&partition.topic())
            {
                let estimate = || coordinator_state(&dir, partition.topic());
                match (1..ATTEMPTS).fold(estimate(), |result, _| result.or_else(|_| estimate())) {
                    Ok(state) => {
                        let (all, pinned) = (state.bytes(), state.pinned_bytes(idle_before_ms));
                        node.coordinator_bytes += with_margin(all);
                        node.evictable_id_bytes += all - pinned;
                        let assigned = image.topics().by_name(partition.topic());
                        let assigned = assigned.and_then(|topic| topic.partition(partition.partition()));
                        let is_led = assigned.is_some_and(|it| it.replicas.first() == Some(&node.node_id));
                        match partition.topic() {
                            TRANSACTIONS_TOPIC if is_led => node.led_id_bytes += all,
                            OFFSETS_TOPIC if is_led => node.led_group_bytes += with_margin(all),
                            _ => {}
                        }
                    }
                    Err(error) => {
                        report.block("partitions", format!("a coordinator could not load {name}: {error}"))
                    }
                }
            }
        }
    }
    if let Some(CoordinatorSizes { group_bytes, transaction_bytes, .. }) = recorded {
        // Assume the worst: this node leads every partition, and no transactional id is idle.
        node.coordinator_bytes = with_margin(group_bytes + transaction_bytes);
        (node.led_group_bytes, node.led_id_bytes) = (with_margin(group_bytes), transaction_bytes);
    }
    if !unreadable.is_empty() {
        report.block(
            "directories",
            format!("cannot read {}; run the check as Kafka's user", abbreviated_list(unreadable)),
        );
    }
    for (names, text) in [
        (Vec::from_iter(missing), "partitions of this node have no directory; check log.dirs and the mounts"),
        (strays, "directories are duplicates or belong to no partition of this node, and will not be used"),
        (
            moving,
            "replicas are moving between log directories; let Kafka finish that first, or weir copies them again",
        ),
    ] {
        if !names.is_empty() {
            report.warn("partitions", format!("{} {text}: {}", names.len(), abbreviated_list(&names)));
        }
    }
    charged_segments
}

/// Adds the safety margin that the coordinators include when they lease memory for their state.
fn with_margin(bytes: u64) -> u64 {
    bytes + bytes / 8
}

/// Returns the partition's segments. A file that has just been deleted counts as empty.
fn count_files(dir: &Path, node: &mut Node) -> io::Result<u64> {
    let size = |path: &Path| path.metadata().map_or(0, |metadata| metadata.len());
    let segments = segment_files::list(dir, LOG_SUFFIX)?;
    node.segments += segments.len() as u64;
    node.log_bytes += segments.iter().map(|(_, path)| size(path)).sum::<u64>();
    if let Some((_, newest)) = segment_files::list(dir, SNAPSHOT_SUFFIX)?.last() {
        node.producer_entries +=
            size(newest).saturating_sub(SNAPSHOT_HEADER_BYTES as u64) / SNAPSHOT_ENTRY_BYTES as u64;
    }
    Ok(segments.len() as u64)
}

/// Estimates the coordinator state in one partition of `topic`, which is the internal topic of the group, transaction or
/// share coordinator.
fn coordinator_state(dir: &Path, topic: &str) -> Result<StateEstimate, ReplayError> {
    let mut estimate = StateEstimate::new(SAMPLES);
    let add = match topic {
        OFFSETS_TOPIC => StateEstimate::add_group_record,
        SHARE_STATE_TOPIC => StateEstimate::add_share_record,
        _ => StateEstimate::add_transaction_record,
    };
    let what = dir.display().to_string();
    segment_files::for_each_batch(dir, 0, |batch| {
        if batch.header.is_control() {
            return Ok(());
        }
        batch.for_each_record(&what, |record| {
            add(&mut estimate, record.key.unwrap_or_default(), record.value);
            Ok::<(), ReplayError>(())
        })
    })?;
    Ok(estimate)
}
