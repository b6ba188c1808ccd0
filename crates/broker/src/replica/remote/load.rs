//! Replays `__remote_log_metadata` at startup. It reads the files directly, so that a refused startup writes nothing.

use std::collections::HashMap;
use std::os::unix::fs::FileExt;
use std::path::Path;

use weir_budget::{Budget, BudgetError, Holder};
use weir_metadata::image::MetadataImage;
use weir_metadata::properties::tiering::METADATA_TOPIC;
use weir_protocol::wire::Uuid;
use weir_storage::checkpoint::RECOVERY_POINT_CHECKPOINT;
use weir_storage::{LOG_SUFFIX, LogDir, LogManager, TopicPartition};
use weir_tier::metadata::record::{self, Change, DECODE_FACTOR};
use weir_tier::metadata::{PartitionId, SegmentState, SegmentTable};
use weir_tier::store::Store;

use crate::replica::replay::{ReplayError, StoredBatch, for_each_batch_in};
use crate::telemetry::advice::SET_BUDGET;

/// Creates the per-partition tables of remote segments for one remote store.
pub(crate) struct Tables {
    pub(super) budget: Budget,
    has_plugin: bool,
}

impl Tables {
    pub(crate) fn new(budget: &Budget, store: &Store) -> Self {
        Self { budget: budget.clone(), has_plugin: store.child().is_some() }
    }

    pub(crate) fn empty(&self) -> SegmentTable {
        let lease = self.budget.empty_lease(Holder::new("remote segments", 0));
        if self.has_plugin { SegmentTable::with_annotations(lease) } else { SegmentTable::new(lease) }
    }
}

/// The state that was replayed from the `__remote_log_metadata` topic.
#[derive(Default)]
pub(crate) struct Loaded {
    /// The partitions that have remote segments, by topic id and partition index.
    pub(crate) partitions: HashMap<(Uuid, i32), LoadedPartition>,
    /// For each partition of `__remote_log_metadata`, the offset up to which its records were applied to the tables of
    /// remote segments.
    pub(super) ends: Vec<i64>,
    /// Whether weir, rather than Kafka, recorded any of the remote segment copies.
    pub(crate) has_own_copies: bool,
}

pub(crate) struct LoadedPartition {
    pub(crate) id: PartitionId,
    pub(crate) table: SegmentTable,
    /// The partition of `__remote_log_metadata` that holds this partition's remote segment metadata.
    pub(super) home: i32,
    pub(crate) has_custom_metadata: bool,
}

/// Why the remote log metadata cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error("the remote segments do not fit in memory.budget.bytes; raise it{SET_BUDGET}: {0}")]
    Memory(#[from] BudgetError),
    #[error("{0}")]
    Unusable(String),
}

/// Builds each partition's table of remote segments from the remote log metadata topic. `work` provides the memory for the
/// batch that is being read.
pub(crate) fn load(
    logs: &LogManager,
    image: &MetadataImage,
    node_id: i32,
    tables: &Tables,
    work: &Budget,
) -> Result<Loaded, LoadError> {
    let mut loaded = Loaded::default();
    let Some(topic) = image.topics().by_name(METADATA_TOPIC) else { return Ok(loaded) };
    let online = || logs.partition_dirs().filter(|dir| dir.is_online());
    let synced: Vec<_> = online().map(|dir| dir.read_checkpoint(RECOVERY_POINT_CHECKPOINT)).collect();
    for index in 0..topic.partitions().len() as i32 {
        let name = TopicPartition::new(METADATA_TOPIC, index);
        let home = topic.partition(index).and_then(|state| state.directory_of(node_id));
        let holders = || online().filter(|dir| dir.path().join(name.dir_name()).is_dir());
        let dir = holders().find(|dir| dir.id() == home).or_else(|| holders().next());
        if dir.is_none() && home.is_some() && !online().any(|dir| dir.id() == home) {
            return Err(LoadError::Unusable(format!(
                "the log directory of {name} is missing or offline; restore it"
            )));
        }
        let mut replay =
            Replay { loaded: &mut loaded, name: &name, next_offset: 0, tables, work, keeps: &|_| true };
        let outcome = dir.map_or(Ok(()), |dir| replay.partition(dir));
        let (end, synced) = (replay.next_offset, synced.iter().filter_map(|it| it.get(&name)).max().copied());
        let has_crashed = dir.is_some_and(|dir| !dir.had_clean_shutdown());
        match outcome {
            // After a crash, corruption in the unsynced tail of the log is a torn write. It is ignored here, and recovery
            // truncates it.
            Err(LoadError::Replay(ReplayError::Corrupt { .. }))
                if has_crashed && end >= synced.unwrap_or(0) => {}
            outcome => outcome?,
        }
        if let Some(synced) = synced.filter(|synced| *synced > end) {
            let text =
                format!("{name} ends at offset {end} and had {synced} records; restore it from a backup");
            return Err(LoadError::Unusable(text));
        }
        loaded.ends.push(end);
    }
    Ok(loaded)
}

/// Reads this broker's replicas of the remote log metadata topic in a cluster, for the partitions that `keeps` selects. The
/// replicas may be stale or uncommitted, so the result only shows where to look and must not be used to serve reads.
pub(crate) fn survey(
    logs: &LogManager,
    image: &MetadataImage,
    keeps: &dyn Fn(&PartitionId) -> bool,
    tables: &Tables,
    work: &Budget,
) -> Loaded {
    let mut loaded = Loaded::default();
    let count = image.topics().by_name(METADATA_TOPIC).map_or(0, |topic| topic.partitions().len());
    for index in 0..count as i32 {
        let name = TopicPartition::new(METADATA_TOPIC, index);
        let holds = |dir: &LogDir| dir.is_online() && dir.path().join(name.dir_name()).is_dir();
        let Some(dir) = logs.partition_dirs().find(|dir| holds(dir)) else { continue };
        let mut replay = Replay { loaded: &mut loaded, name: &name, next_offset: 0, tables, work, keeps };
        if let Err(error) = replay.partition(dir) {
            tracing::info!(partition = %name, "skipping the rest of a replica of the remote log metadata: {error}");
        }
    }
    loaded
}

struct Replay<'a> {
    keeps: &'a dyn Fn(&PartitionId) -> bool,
    loaded: &'a mut Loaded,
    name: &'a TopicPartition,
    next_offset: i64,
    tables: &'a Tables,
    work: &'a Budget,
}

impl Replay<'_> {
    fn partition(&mut self, dir: &LogDir) -> Result<(), LoadError> {
        let path = dir.path().join(self.name.dir_name());
        let io = |path: &Path, error| ReplayError::Io { what: path.display().to_string(), error };
        let names = dir.disk().list(&path).map_err(|error| io(&path, error))?;
        let mut bases: Vec<i64> =
            names.iter().filter_map(|(name, _)| name.strip_suffix(LOG_SUFFIX)?.parse().ok()).collect();
        bases.sort_unstable();
        let start = dir.log_start_offset(self.name).max(bases.first().copied().unwrap_or(0));
        self.next_offset = start;
        let mut lease = self.work.empty_lease(Holder::new("remote log metadata", 0));
        for base in &bases[bases.partition_point(|base| *base <= start).saturating_sub(1)..] {
            let path = path.join(format!("{base:020}{LOG_SUFFIX}"));
            let file = dir.disk().open_read(&path).map_err(|error| io(&path, error))?;
            let size = file.metadata().map_err(|error| io(&path, error))?.len();
            let what = path.display().to_string();
            let reserve = |bytes| lease.try_cover(bytes).map_err(LoadError::from);
            let read = |out: &mut [u8], at| file.read_exact_at(out, at);
            for_each_batch_in(&read, size, &what, reserve, |batch| self.batch(batch, &what))?;
        }
        Ok(())
    }

    fn batch(&mut self, batch: &StoredBatch, what: &str) -> Result<(), LoadError> {
        let header = &batch.header;
        if header.next_offset() <= self.next_offset {
            return Ok(());
        }
        if header.base_offset > self.next_offset {
            let reason = format!("the records up to offset {} are missing", header.base_offset);
            return Err(
                ReplayError::Corrupt { what: what.to_owned(), offset: self.next_offset, reason }.into()
            );
        }
        if !header.is_control() {
            batch
                .for_each_record(what, |record| self.record(record.value.unwrap_or_default(), batch, what))?;
        }
        self.next_offset = header.next_offset();
        Ok(())
    }

    fn record(&mut self, value: &[u8], batch: &StoredBatch, what: &str) -> Result<(), LoadError> {
        const SMALL_BYTES: usize = 4096;
        let (offset, home) = (batch.header.base_offset, self.name.partition());
        let lease = || {
            self.work.try_lease((value.len() * DECODE_FACTOR) as u64, Holder::new("remote log metadata", 0))
        };
        let _lease = (value.len() > SMALL_BYTES).then(lease).transpose()?;
        let decoded = record::decode(value)
            .map_err(|error| LoadError::Unusable(format!("{what} at offset {offset}: {error}")));
        let Some(mut record) = decoded?.filter(|record| (self.keeps)(&record.partition)) else {
            return Ok(());
        };
        let key = (record.partition.topic_id, record.partition.partition);
        let partition = self.loaded.partitions.entry(key).or_insert_with(|| LoadedPartition {
            id: record.partition.clone(),
            table: self.tables.empty(),
            home,
            has_custom_metadata: false,
        });
        if partition.home != home {
            return Err(LoadError::Unusable(format!(
                "{} has records in partitions {} and {home} of {METADATA_TOPIC}, so their order is unknown",
                partition.id, partition.home
            )));
        }
        partition.has_custom_metadata |= record.has_custom_metadata;
        // A metadata record without a producer id is weir's own, because Kafka writes these records with an idempotent
        // producer.
        let is_own = !batch.header.has_producer_id();
        if let Change::Added(segment, _) = &mut record.change {
            segment.record_offset = offset;
            segment.has_txn_index = is_own && !segment.txn_index_empty;
        }
        let finishes = matches!(record.change, Change::Moved(_, SegmentState::CopyFinished));
        // A record with an illegal segment state transition is dropped, as in Kafka. So is one for an unknown segment, which
        // was deleted and whose earlier records were trimmed.
        self.loaded.has_own_copies |= partition.table.apply(record)? && finishes && is_own;
        if partition.table.is_empty() {
            self.loaded.partitions.remove(&key);
        }
        Ok(())
    }
}
