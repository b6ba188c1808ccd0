//! The metadata log of a quorum of one: `__cluster_metadata-0` in the metadata log directory.
//!
//! Method: opening replays the newest snapshot that can be read and the log after it, and writes nothing, so that a startup
//! that is refused for what it finds leaves another server's log unchanged. Leading takes the next epoch and writes its
//! LeaderChange record. Every append is one batch, synced before anybody acts on it. Invariant: the image never holds a
//! record that is not durable.

use std::collections::HashSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weir_metadata::image::{MetadataImage, MetadataReplay};
use weir_metadata::{MetadataError, MetadataRecord, VersionedRecord};
use weir_protocol::records::{
    BatchBuilder, BatchError, BatchHeader, Codec, ControlRecordType, HEADER_SIZE_BYTES,
};
use weir_protocol::wire::{EncodeError, Uuid};
use weir_storage::disk::Disk;
use weir_storage::{Log, LogConfig, LogDir, LogOptions, LogShared, StorageError, TopicPartition};

use super::voters::{Quorum, Voter};
use super::{snapshot, state};
use crate::replica::replay::{ReplayError, for_each_batch};
use crate::telemetry::advice::{ENABLE_CONTROLLER, SET_BUDGET};

/// The name of the metadata topic. With the suffix `-0`, it is also the name of the metadata log's directory.
pub(crate) const TOPIC: &str = "__cluster_metadata";
/// The fixed id of the metadata topic.
pub(crate) const TOPIC_ID: Uuid = Uuid::from_halves(0, 1);

/// Why the metadata log cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MetadataLogError {
    /// A storage operation failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A file in the log's directory could not be read or written.
    #[error("metadata log in {dir}: {error}")]
    Io {
        /// The directory of the metadata log.
        dir: PathBuf,
        /// The I/O error from accessing the metadata log's directory.
        error: io::Error,
    },
    /// The data stored in the metadata log cannot be replayed.
    #[error("{0}")]
    Replay(#[from] ReplayError),
    /// A record is inconsistent with the records before it.
    #[error("metadata record at offset {offset}: {error}")]
    Record {
        /// The offset of the metadata record that caused the error.
        offset: i64,
        error: MetadataError,
    },
    /// The metadata directory was written by a quorum that has voters other than this node.
    #[error(
        "the metadata log in {0} belongs to a quorum with other controllers, and a standalone server \
         supports only a quorum of itself; for the directory of a broker in a cluster, set \
         process.roles=broker, and for that of a combined node, kafka.controller.enable=true{ENABLE_CONTROLLER}"
    )]
    SharedQuorum(PathBuf),
    /// This broker is not a voter, but it found a metadata log that a voter of the quorum wrote.
    #[error(
        "the metadata log in {dir} belongs to a standalone server or a controller (node {node_id} is a \
         voter of its quorum); start it with process.roles=broker,controller, or give this broker empty log \
         directories. To take the controller role from a combined node, see docs/reference/cluster-runbook.md, \"From combined nodes to separate \
         controllers\""
    )]
    OwnQuorum { dir: PathBuf, node_id: i32 },
    /// The quorum leader lacks metadata records that were committed.
    #[error(
        "the controllers' metadata log differs from {dir} at offset {offset}, although it was committed up to \
         {committed}: they have lost metadata. Restore them; or, to accept the loss, remove that directory"
    )]
    Diverged { dir: PathBuf, offset: i64, committed: i64 },
    /// The metadata image does not fit in its budget.
    #[error("{what}: {0}; raise memory.budget.bytes{SET_BUDGET} or max.metadata.bytes", what = super::NO_MEMORY)]
    Memory(weir_budget::BudgetError),
    /// The metadata log was written by newer software, with an unsupported `kraft.version`.
    #[error(
        "the metadata log in {dir} was written by newer software: kraft.version is {version}, and this \
         server supports 0 and 1"
    )]
    NewerQuorum {
        dir: PathBuf,
        /// The `kraft.version` found in the metadata log's directory.
        version: i16,
    },
    /// A batch could not be built. This is a bug in the broker.
    #[error("metadata batch: {0}")]
    Batch(#[from] BatchError),
    /// A record could not be encoded. This is a bug in the broker.
    #[error("metadata record: {0}")]
    Encode(#[from] EncodeError),
}

/// The open metadata log and the state that was replayed from it.
pub(crate) struct MetadataLog {
    log: Arc<Log>,
    dir: PathBuf,
    epoch: i32,
    replay: MetadataReplay,
    quorum: Quorum,
    /// Whether the metadata log has never had a record or a snapshot.
    is_new: bool,
    /// Whether the metadata log lacks its bootstrap records: it was read from its start, and had no feature level when it
    /// was opened.
    lacks_bootstrap: bool,
    bytes_since_snapshot: u64,
    /// The end offset of the newest snapshot known to be readable; 0 without one.
    snapshot_offset: i64,
    removed_topics: HashSet<Uuid>,
    /// The offset of a batch that was refused because it could not be synced, and that must still be truncated.
    refused: Option<i64>,
}

/// The options for opening the metadata log, apart from its directory.
pub(crate) struct OpenOptions {
    pub(crate) node_id: i32,
    /// The metadata log's segment (`metadata.log.segment.*`) and retention settings.
    pub(crate) config: Arc<LogConfig>,
    /// Whether the last shutdown was clean.
    pub(crate) clean: bool,
    /// The wall-clock time at which the metadata log is opened, in milliseconds.
    pub(crate) now_ms: i64,
}

impl MetadataLog {
    /// Opens or creates the metadata log in `log_dir`, and replays it.
    pub(crate) fn open(
        shared: Arc<LogShared>,
        log_dir: Arc<LogDir>,
        options: &OpenOptions,
    ) -> Result<Self, MetadataLogError> {
        let dir = log_dir.path().join(format!("{TOPIC}-0"));
        let io_error = |error| MetadataLogError::Io { dir: dir.clone(), error };
        let disk = log_dir.disk().clone();
        disk.create_dir_all(&dir).map_err(io_error)?;
        let old_state = read_state(&disk, &dir, options.node_id).map_err(io_error)?;
        if old_state.is_some_and(|state| !state.is_alone || state.is_observer) {
            return Err(MetadataLogError::SharedQuorum(dir));
        }
        let mut snapshots = snapshot::list(&disk, &dir).map_err(io_error)?;
        let had_snapshots = !snapshots.is_empty();
        let (mut image, mut quorum) = (MetadataImage::empty(), Quorum::default());
        while let Some(newest) = snapshots.pop() {
            match snapshot::read(&disk, &newest) {
                Ok(read) => {
                    (image, quorum) = read;
                    break;
                }
                // Skip an unreadable snapshot: an older one gives the same metadata image, as long as the metadata log
                // reaches back to it.
                Err(error) => tracing::warn!("skipping a metadata snapshot: {error}"),
            }
        }
        let first = image.last_offset() + 1;
        let topic_partition = TopicPartition::new(TOPIC, 0);
        // Records below the checkpointed log start are usable as long as their segment exists.
        let log_start_offset = log_dir.log_start_offset(&topic_partition).min(first);
        let log = Log::open(
            shared,
            Arc::clone(&log_dir),
            LogOptions {
                topic_partition,
                topic_id: Some(TOPIC_ID),
                dir: dir.clone(),
                config: Arc::clone(&options.config),
                clean: options.clean,
                recovery_point: 0,
                log_start_offset,
                compacted: false,
                synced_appends: true,
                now_ms: options.now_ms,
            },
        )?;
        let is_new = !had_snapshots && log.log_end_offset().get() == 0;
        if log.log_end_offset().get() < first {
            log.truncate_fully_and_start_at(first, options.now_ms)?;
        } else if log.log_start_offset().get() > first {
            return Err(MetadataLogError::Replay(ReplayError::Corrupt {
                what: format!("{TOPIC}-0"),
                offset: first,
                reason: format!(
                    "no readable snapshot reaches the log start {}; restore the newest .checkpoint file from a backup",
                    log.log_start_offset().get()
                ),
            }));
        }
        let mut replay = MetadataReplay::new(image);
        let mut bytes_since_snapshot = 0;
        let mut last_epoch = old_state.map_or(0, |state| state.leader_epoch);
        let mut removed_topics = HashSet::new();
        let mut lacks_bootstrap = first == 0;
        // Replaying the metadata log leases no memory: no request is served yet, so the memory of the request budgets is
        // free.
        let reserve = |_| Ok(());
        for_each_batch(&log, first, reserve, |batch| {
            last_epoch = last_epoch.max(batch.header.partition_leader_epoch);
            bytes_since_snapshot += batch.header.size_bytes() as u64;
            if batch.header.is_control() {
                batch.for_each_record(TOPIC, |record| snapshot::take_control(&mut quorum, TOPIC, record))?;
                replay.skip_to(batch.header.last_offset());
                return Ok(());
            }
            batch.for_each_record(TOPIC, |record| {
                let decoded = snapshot::decode(TOPIC, record.offset, record.value.unwrap_or_default())?;
                let offset = record.offset;
                lacks_bootstrap &= !matches!(decoded.record, MetadataRecord::FeatureLevel(_));
                if let MetadataRecord::RemoveTopic(removed) = &decoded.record {
                    removed_topics.insert(removed.topic_id);
                }
                replay
                    .apply(&decoded.record, offset)
                    .map_err(|error| MetadataLogError::Record { offset, error })
            })?;
            replay.set_batch(batch.header.partition_leader_epoch, batch.header.max_timestamp);
            Ok::<(), MetadataLogError>(())
        })?;
        if !quorum.is_supported() {
            return Err(MetadataLogError::NewerQuorum { dir, version: quorum.kraft_version() });
        }
        // A broker that observed a static quorum through bootstrap servers has stored no voters, so recognize its log by a
        // stored leader other than this node.
        let followed_another = quorum.kraft_version() == 0
            && old_state.is_some_and(|state| ![-1, options.node_id].contains(&state.leader_id));
        if followed_another || !quorum.is_alone(options.node_id) {
            return Err(MetadataLogError::SharedQuorum(dir));
        }
        Ok(MetadataLog {
            log,
            dir,
            epoch: last_epoch + 1,
            replay,
            quorum,
            is_new,
            lacks_bootstrap,
            bytes_since_snapshot,
            snapshot_offset: first,
            removed_topics,
            refused: None,
        })
    }

    /// Whether the metadata log itself has no bootstrap records. The metadata image may still have them from the snapshot at
    /// offset 0.
    pub(crate) fn lacks_bootstrap(&self) -> bool {
        self.lacks_bootstrap
    }

    /// Becomes the leader in the next epoch. Call it before the first append. If `voter` is set and the log is still empty,
    /// the log becomes that of a dynamic quorum.
    pub(crate) fn lead(
        &mut self,
        node_id: i32,
        voter: Option<&Voter>,
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        let _reserve = self.log.log_dir().use_reserve();
        // A killed process may have left its last batch unsynced. If a power failure tore that batch and kept the next one,
        // recovery would take the log for corrupt.
        self.log.flush(now_ms)?;
        let io_error = |error| MetadataLogError::Io { dir: self.dir.clone(), error };
        if let Some(voter) = voter.filter(|_| self.is_new) {
            let quorum = Quorum::of(voter);
            snapshot::write_first(self.log.log_dir().disk(), &self.dir, &quorum, now_ms).map_err(io_error)?;
            self.quorum = quorum;
        }
        state::write(
            self.log.log_dir().disk(),
            &self.dir,
            (node_id, self.epoch),
            &[node_id],
            self.quorum.kraft_version(),
            false,
        )
        .map_err(io_error)?;
        let value = Quorum::leader_change(node_id)?;
        let mut batch = self.batch(self.log.log_end_offset().get());
        batch.append_control(now_ms, ControlRecordType::LeaderChange, &value)?;
        self.write(&batch, now_ms)?;
        self.replay.skip_to(self.log.log_end_offset().get() - 1);
        Ok(())
    }

    /// The metadata image that results from all committed records.
    pub(crate) fn image(&self) -> &MetadataImage {
        self.replay.image()
    }

    /// The state of the metadata replay, from which the controller derives the records that it writes when it becomes
    /// active.
    pub(crate) fn replay(&self) -> &MetadataReplay {
        &self.replay
    }

    /// Takes the topics that the metadata log deletes after its last snapshot. A snapshot is made only after the logs of
    /// deleted topics are out of service, so only these deletions can have been interrupted by a crash.
    pub(crate) fn take_removed_topics(&mut self) -> HashSet<Uuid> {
        std::mem::take(&mut self.removed_topics)
    }

    /// The leader epoch in which this node leads the metadata log.
    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(crate) fn kraft_version(&self) -> i16 {
        self.quorum.kraft_version()
    }

    /// The directory id of the quorum's only voter, if the quorum records one (kraft.version 1).
    pub(crate) fn voter_directory_id(&self) -> Uuid {
        self.quorum.voter_directory_id()
    }

    /// The underlying log, for flushing and describing it.
    pub(crate) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// Appends the records as one batch, syncs it and replays it. Records that are inconsistent with earlier ones are
    /// refused before they are written, because a log that cannot be replayed is lost.
    pub(crate) fn append(
        &mut self,
        records: &[VersionedRecord],
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        if records.is_empty() {
            return Ok(());
        }
        // On a full disk, only the creation of partitions is refused. Other metadata changes may use the reserved disk
        // space, because the operator may need them to free space.
        let creates = records.iter().any(|it| matches!(it.record, MetadataRecord::Partition(_)));
        let _reserve = (!creates).then(|| self.log.log_dir().use_reserve());
        self.truncate_refused_batch(now_ms)?;
        let base_offset = self.log.log_end_offset().get();
        let mut batch = self.batch(base_offset);
        for record in records {
            let value =
                record.to_bytes().map_err(|error| MetadataLogError::Record { offset: base_offset, error })?;
            batch.append(now_ms, None, Some(&value), &[])?;
        }
        let mut replay = self.replay.clone();
        for (offset, record) in (base_offset..).zip(records) {
            replay
                .apply(&record.record, offset)
                .map_err(|error| MetadataLogError::Record { offset, error })?;
        }
        replay.set_batch(self.epoch, now_ms);
        self.write(&batch, now_ms)?;
        self.replay = replay;
        Ok(())
    }

    fn batch(&self, base_offset: i64) -> BatchBuilder {
        BatchBuilder::new(Codec::None).base_offset(base_offset).partition_leader_epoch(self.epoch)
    }

    fn write(&mut self, batch: &BatchBuilder, now_ms: i64) -> Result<(), MetadataLogError> {
        let bytes = batch.build()?;
        let (head, body) = bytes.split_at(HEADER_SIZE_BYTES);
        let mut header = [0; HEADER_SIZE_BYTES];
        header.copy_from_slice(head);
        let header = BatchHeader::parse(&header)?;
        self.log.append_as_is(&header, &[IoSlice::new(body)], now_ms)?;
        if let Err(error) = self.log.flush(now_ms) {
            // A batch that could not be synced must be truncated: the caller gets an error and may retry, and a startup
            // would then replay both batches.
            self.refused = Some(header.base_offset);
            if let Err(error) = self.truncate_refused_batch(now_ms) {
                tracing::warn!("{error}; the metadata log rejects appends until this succeeds");
            }
            return Err(error.into());
        }
        self.bytes_since_snapshot += bytes.len() as u64;
        Ok(())
    }

    /// Truncates a refused batch from the log.
    fn truncate_refused_batch(&mut self, now_ms: i64) -> Result<(), MetadataLogError> {
        if let Some(offset) = self.refused {
            self.log.truncate_to(offset, now_ms)?;
            self.refused = None;
        }
        Ok(())
    }

    /// Bytes appended since the last snapshot.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// Writes a snapshot of the image. The previous snapshot and the log from there on stay as a fallback.
    pub(crate) fn snapshot(&mut self, now_ms: i64) -> Result<(), MetadataLogError> {
        let io_error = |error| MetadataLogError::Io { dir: self.dir.clone(), error };
        let written =
            snapshot::write(self.log.log_dir().disk(), &self.dir, self.replay.image(), &self.quorum, now_ms)
                .map_err(io_error)?;
        self.bytes_since_snapshot = 0;
        if written.end_offset == self.snapshot_offset {
            return Ok(());
        }
        let previous = std::mem::replace(&mut self.snapshot_offset, written.end_offset);
        for older in snapshot::list(self.log.log_dir().disk(), &self.dir).map_err(io_error)? {
            if older.end_offset < written.end_offset && older.end_offset != previous {
                self.log.log_dir().disk().remove_file(&older.path).map_err(io_error)?;
            }
        }
        self.log.delete_records(previous)?;
        self.log.apply_retention(now_ms)?;
        Ok(())
    }
}

pub(super) fn read_state(disk: &Disk, dir: &Path, node_id: i32) -> io::Result<Option<state::QuorumState>> {
    const MAX_BYTES: u64 = 1 << 20;
    let Some(bytes) = disk.read_small(&dir.join(state::FILE), MAX_BYTES)? else { return Ok(None) };
    let parsed = state::parse(&bytes, node_id);
    if parsed.is_none() {
        tracing::warn!("cannot read {} in {}; using the epoch from the log", state::FILE, dir.display());
    }
    Ok(parsed)
}
