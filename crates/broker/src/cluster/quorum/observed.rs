//! A cluster member's copy of the controllers' metadata log, with its snapshots and `quorum-state` file.
//!
//! Invariant: the metadata image holds only records below the leader's high watermark. As on a JVM broker, the copy is not
//! synced, and records lost in a crash are fetched again. The copy keeps the two newest snapshots, and the log from the
//! older one on.
//!
//! A snapshot without weir's current version stamp may hold wrong partition epochs, because an earlier release misapplied
//! ClearElrRecord and a JVM broker carries loaded errors into its own snapshots. With such a snapshot the member first
//! catches up as usual, which proves that the controllers still have all of its metadata. Only then does it fetch the log
//! again from offset 0. The old snapshot stays until the new one is written, so after a crash these steps are repeated.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weir_metadata::MetadataRecord;
use weir_metadata::image::{MetadataImage, MetadataReplay};
use weir_protocol::wire::Uuid;
use weir_storage::disk::Disk;
use weir_storage::{Log, LogDir, LogOptions, LogShared, TopicPartition};

use super::log::{MetadataLogError, OpenOptions, TOPIC, TOPIC_ID, read_state};
use super::snapshot::{self, SnapshotFile};
use super::state;
use super::voters::Quorum;
use crate::cluster::charge::ImageCharge;
use crate::replica::replay::for_each_batch;
use crate::replica::segment_files;

/// The memory for a snapshot's batch while it is built and encoded.
const SNAPSHOT_WRITE_BYTES: u64 = 1 << 20;

/// The first offset that a snapshot does not contain, and the epoch of its last record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotId {
    pub(crate) end_offset: i64,
    pub(crate) epoch: i32,
}

/// Whether the metadata image can be trusted to have been built by the current rules. No snapshot is written until it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    Sound,
    /// The metadata image is based on a snapshot without weir's current version stamp, so it may be wrong.
    Doubtful,
    /// The metadata image is being rebuilt by fetching the log again. The value is the offset up to which the old image was
    /// committed.
    Rebuilding(i64),
}

pub(crate) struct ObservedLog {
    log: Arc<Log>,
    dir: PathBuf,
    replay: MetadataReplay,
    quorum: Quorum,
    trust: Trust,
    /// The id of the newest metadata snapshot, or (0, 0) if there is none.
    snapshot: SnapshotId,
    bytes_since_snapshot: u64,
    /// The leader epoch from `quorum-state` or from the log, whichever is newer.
    stored_epoch: i32,
}

/// Whether the metadata log in `log_dir` is that of a static quorum of this node alone.
pub(crate) fn was_sole_voter(log_dir: &Path, node_id: i32) -> bool {
    let state = read_state(&Disk::new(), &log_dir.join(format!("{TOPIC}-0")), node_id);
    state.ok().flatten().is_some_and(|it| it.is_voter && it.is_alone && !it.is_observer)
}

/// The quorum state at the end of the metadata log in `dir`, including uncommitted records. This function writes nothing.
fn latest_quorum(disk: &Disk, dir: &Path) -> io::Result<Quorum> {
    let newest = snapshot::list(disk, dir)?.pop();
    let from = newest.as_ref().map_or(0, |file| file.end_offset);
    let mut quorum = newest.and_then(|file| snapshot::read_quorum(disk, &file).ok()).unwrap_or_default();
    // Read the metadata log after the snapshot too, because a voter may have been added since. Errors are ignored, because
    // log recovery handles a corrupt tail.
    let _ = segment_files::for_each_batch(dir, from, |batch| {
        if !batch.header.is_control() {
            return Ok::<(), MetadataLogError>(());
        }
        batch.for_each_record(TOPIC, |record| Ok(snapshot::take_control(&mut quorum, TOPIC, record)?))
    });
    Ok(quorum)
}

impl ObservedLog {
    /// Id, host and port on `listener` of each voter that Kafka's metadata log in `log_dir` names. Empty for a static quorum, and
    /// for a log that cannot be read.
    pub(crate) fn stored_voters(log_dir: &LogDir, listener: &str) -> Vec<(i32, String, u16)> {
        let quorum =
            latest_quorum(log_dir.disk(), &log_dir.path().join(format!("{TOPIC}-0"))).unwrap_or_default();
        quorum.endpoints(listener).map(|(id, host, port)| (id, host.to_owned(), port)).collect()
    }

    /// Refuses the directory of a controller or a standalone server. It writes nothing.
    pub(crate) fn check_is_observers(log_dir: &LogDir, node_id: i32) -> Result<(), MetadataLogError> {
        let (disk, dir) = (log_dir.disk(), log_dir.path().join(format!("{TOPIC}-0")));
        if !dir.is_dir() {
            return Ok(());
        }
        let io_error = |error| MetadataLogError::Io { dir: dir.clone(), error };
        let state = read_state(disk, &dir, node_id).map_err(io_error)?;
        if state.is_some_and(|it| it.is_observer) {
            return Ok(());
        }
        let quorum = latest_quorum(disk, &dir).map_err(io_error)?;
        if state::is_voters_log(state, quorum.voter_ids(), node_id) {
            return Err(MetadataLogError::OwnQuorum { dir, node_id });
        }
        Ok(())
    }

    /// Opens or creates the local copy of the metadata log and loads its newest snapshot. Later records are applied only
    /// once a high watermark is known.
    ///
    /// If `is_beside_controller` is set, this node's controller uses partition 0, so the copy is stored as partition 1,
    /// which Kafka ignores.
    pub(crate) fn open(
        shared: Arc<LogShared>,
        log_dir: Arc<LogDir>,
        options: &OpenOptions,
        is_beside_controller: bool,
        charge: &mut ImageCharge,
    ) -> Result<Self, MetadataLogError> {
        let topic_partition = TopicPartition::new(TOPIC, is_beside_controller.into());
        let dir = log_dir.path().join(topic_partition.dir_name());
        let io_error = |error| MetadataLogError::Io { dir: dir.clone(), error };
        let disk = log_dir.disk().clone();
        disk.create_dir_all(&dir).map_err(io_error)?;
        let state = read_state(&disk, &dir, options.node_id).map_err(io_error)?;
        let (mut image, mut quorum, mut id) =
            (MetadataImage::empty(), Quorum::default(), SnapshotId::default());
        let mut trust = Trust::Sound;
        // Skip the snapshot at offset 0: Kafka's storage tool writes it as input for a first controller, and it is not part
        // of the metadata log.
        for file in snapshot::list(&disk, &dir).map_err(io_error)?.iter().rev().filter(|it| it.end_offset > 0)
        {
            match load(&disk, file, charge) {
                Ok(loaded) => {
                    (image, quorum) = loaded;
                    id = SnapshotId { end_offset: file.end_offset, epoch: file.epoch };
                    if !snapshot::is_stamped(&disk, &file.path) {
                        trust = Trust::Doubtful;
                    }
                    break;
                }
                Err(error @ MetadataLogError::Memory(_)) => return Err(error),
                Err(error) => {
                    tracing::warn!("removing a metadata snapshot that cannot be read: {error}");
                    disk.remove_file(&file.path).map_err(io_error)?;
                }
            }
        }
        let log_options = LogOptions {
            topic_partition,
            topic_id: Some(TOPIC_ID),
            dir: dir.clone(),
            config: Arc::clone(&options.config),
            clean: options.clean,
            recovery_point: 0,
            log_start_offset: 0,
            compacted: false,
            synced_appends: false,
            now_ms: options.now_ms,
        };
        let log = Log::open(shared, log_dir, log_options)?;
        let continues_snapshot = (log.log_start_offset().get()..=log.log_end_offset().get())
            .contains(&id.end_offset)
            && log.latest_epoch().is_none_or(|epoch| epoch >= id.epoch);
        if !continues_snapshot {
            log.truncate_fully_and_start_at(id.end_offset, options.now_ms)?;
        }
        let stored_epoch =
            state.map_or(0, |it| it.leader_epoch).max(log.latest_epoch().unwrap_or(0)).max(id.epoch);
        let replay = MetadataReplay::new(image);
        Ok(Self { log, dir, replay, quorum, trust, snapshot: id, bytes_since_snapshot: 0, stored_epoch })
    }

    pub(crate) fn log(&self) -> &Arc<Log> {
        &self.log
    }

    /// The committed image, without the records of an open metadata transaction.
    pub(crate) fn image(&self) -> &MetadataImage {
        self.replay.image()
    }

    /// The first offset of the metadata log that has not been applied to the metadata image.
    pub(crate) fn applied_end(&self) -> i64 {
        self.replay.last_offset() + 1
    }

    /// The first offset that is not known to be committed.
    fn committed_end(&self) -> i64 {
        match self.trust {
            Trust::Rebuilding(end) => end.max(self.applied_end()),
            Trust::Sound | Trust::Doubtful => self.applied_end(),
        }
    }

    pub(crate) fn stored_epoch(&self) -> i32 {
        self.stored_epoch
    }

    /// The offset to fetch from, and the epoch of the record before it.
    pub(crate) fn end(&self) -> (i64, i32) {
        let end = self.log.log_end_offset().get();
        let epoch = self.log.epoch_for_offset(end - 1).filter(|_| end > self.snapshot.end_offset);
        (end, epoch.unwrap_or(self.snapshot.epoch))
    }

    /// Id, host and port of the voters of a dynamic quorum on this listener.
    pub(crate) fn voters<'a>(&'a self, listener: &'a str) -> impl Iterator<Item = (i32, &'a str, u16)> {
        self.quorum.endpoints(listener)
    }

    pub(crate) fn kraft_version(&self) -> i16 {
        self.quorum.kraft_version()
    }

    /// Writes `quorum-state`. `static_voters` are those of `controller.quorum.voters`.
    pub(crate) fn store_leader(
        &self,
        leader_id: i32,
        epoch: i32,
        static_voters: &[i32],
    ) -> Result<(), MetadataLogError> {
        let version = self.quorum.kraft_version();
        state::write(self.disk(), &self.dir, (leader_id, epoch), static_voters, version, true)
            .map_err(|error| self.io_error(error))
    }

    /// Removes the records that the quorum leader does not have from the local metadata log. In the leader's log, `epoch`
    /// ends at `end_offset`.
    pub(crate) fn truncate(
        &mut self,
        epoch: i32,
        end_offset: i64,
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        let local = self.log.end_offset_for_epoch(epoch).map_or(end_offset, |(_, local)| local);
        let offset = local.min(end_offset);
        if offset < self.committed_end() {
            return Err(self.diverged(offset));
        }
        self.log.truncate_to(offset, now_ms)?;
        Ok(())
    }

    /// Applies the batches below `high_watermark`. `removed` is called with the offset and the id of each deleted topic.
    pub(crate) fn apply(
        &mut self,
        high_watermark: i64,
        charge: &mut ImageCharge,
        mut removed: impl FnMut(i64, Uuid),
    ) -> Result<(), MetadataLogError> {
        let from = self.applied_end();
        if from >= high_watermark {
            return Ok(());
        }
        let first_unheard = self.committed_end();
        let Self { log, replay, quorum, bytes_since_snapshot, .. } = self;
        let charge = std::cell::RefCell::new(charge);
        let reserve = |bytes| charge.borrow_mut().cover_buffers(bytes).map_err(MetadataLogError::Memory);
        let mut last_topic = None;
        for_each_batch(log, from, reserve, |batch| {
            if batch.header.next_offset() > high_watermark {
                return Ok(());
            }
            batch.for_each_record(TOPIC, |record| {
                if batch.header.is_control() {
                    return Ok(snapshot::take_control(quorum, TOPIC, record)?);
                }
                let offset = record.offset;
                let decoded = snapshot::decode(TOPIC, offset, record.value.unwrap_or_default())?.record;
                let topic_id = match &decoded {
                    MetadataRecord::Partition(record) => Some(record.topic_id),
                    MetadataRecord::PartitionChange(record) => Some(record.topic_id),
                    MetadataRecord::RemoveTopic(record) => {
                        if offset >= first_unheard {
                            removed(offset, record.topic_id);
                        }
                        Some(record.topic_id)
                    }
                    _ => None,
                };
                let mut charge = charge.borrow_mut();
                if let Some(id) = topic_id.filter(|id| last_topic.replace(*id) != Some(*id)) {
                    charge.cover_copy_of(replay.image(), id).map_err(MetadataLogError::Memory)?;
                }
                replay.apply(&decoded, offset).map_err(|error| MetadataLogError::Record { offset, error })?;
                charge.cover(replay.pending_image()).map_err(MetadataLogError::Memory)
            })?;
            replay.skip_to(batch.header.last_offset());
            replay.set_batch(batch.header.partition_leader_epoch, batch.header.max_timestamp);
            *bytes_since_snapshot += batch.header.size_bytes() as u64;
            Ok::<(), MetadataLogError>(())
        })
    }

    /// Returns whether the metadata image has reached `high_watermark` and can be trusted. Call it after [`Self::apply`]
    /// with that offset.
    ///
    /// An image based on a snapshot from Kafka or an earlier weir release is not trusted. Once it has caught up, the
    /// metadata log is fetched again from offset 0.
    pub(crate) fn catch_up(
        &mut self,
        high_watermark: i64,
        charge: &mut ImageCharge,
        now_ms: i64,
    ) -> Result<bool, MetadataLogError> {
        if !(0..=self.applied_end()).contains(&high_watermark) {
            return Ok(false);
        }
        match self.trust {
            Trust::Sound => {}
            Trust::Doubtful => {
                tracing::info!(
                    "fetching the metadata again: its snapshot is from Kafka or an earlier release of weir"
                );
                self.log.truncate_fully_and_start_at(0, now_ms)?;
                self.trust = Trust::Rebuilding(self.applied_end());
                (self.replay, self.snapshot) = (MetadataReplay::default(), SnapshotId::default());
            }
            Trust::Rebuilding(end) if high_watermark < end => return Err(self.diverged(high_watermark)),
            Trust::Rebuilding(_) if self.replay.open_transaction().is_some() => {}
            Trust::Rebuilding(_) => {
                self.snapshot(charge, now_ms)?;
                self.remove_snapshots(|file| !snapshot::is_stamped(self.disk(), &file.path))?;
                self.trust = Trust::Sound;
            }
        }
        Ok(self.trust == Trust::Sound)
    }

    /// Shrinks the memory `charge` to the size of the current metadata image, once no older image is in use.
    pub(crate) fn settle(&self, charge: &mut ImageCharge) {
        if self.replay.open_transaction().is_none() {
            charge.settle(self.image());
        }
    }

    /// Stores the leader's snapshot, which `download` writes. A failure leaves no file.
    pub(crate) fn download(
        &self,
        SnapshotId { end_offset, epoch }: SnapshotId,
        download: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.disk().replace_with(&snapshot::path_of(&self.dir, end_offset, epoch), ".part", true, download)
    }

    /// Replaces the metadata image and the local metadata log with a downloaded snapshot.
    pub(crate) fn install(
        &mut self,
        SnapshotId { end_offset, epoch }: SnapshotId,
        charge: &mut ImageCharge,
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        let file = SnapshotFile { end_offset, epoch, path: snapshot::path_of(&self.dir, end_offset, epoch) };
        charge.cover_replaced(self.image()).map_err(MetadataLogError::Memory)?;
        let (image, quorum) = load(self.disk(), &file, charge)?;
        self.log.truncate_fully_and_start_at(end_offset, now_ms)?;
        (self.replay, self.quorum) = (MetadataReplay::new(image), quorum);
        (self.snapshot, self.bytes_since_snapshot) = (SnapshotId { end_offset, epoch }, 0);
        if self.trust == Trust::Doubtful {
            self.trust = Trust::Sound;
        }
        // Rewrite the downloaded snapshot with weir's version stamp in its header, or the next startup would not trust it.
        self.write_snapshot(charge, now_ms)?;
        self.remove_snapshots(|file| file.end_offset < end_offset)
    }

    /// The bytes of metadata records applied since the last snapshot, or 0 while no snapshot can be taken.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        let is_possible = self.trust == Trust::Sound && self.replay.open_transaction().is_none();
        if is_possible { self.bytes_since_snapshot } else { 0 }
    }

    /// Writes a snapshot, and deletes what precedes the previous one.
    pub(crate) fn snapshot(&mut self, charge: &mut ImageCharge, now_ms: i64) -> Result<(), MetadataLogError> {
        let written = self.write_snapshot(charge, now_ms)?;
        let id = SnapshotId { end_offset: written.end_offset, epoch: written.epoch };
        let previous = std::mem::replace(&mut self.snapshot, id).end_offset;
        self.bytes_since_snapshot = 0;
        self.remove_snapshots(|file| file.end_offset < previous)?;
        // Roll the active segment, because only whole segments can be deleted.
        self.log.roll(now_ms)?;
        self.log.delete_records(previous)?;
        self.log.apply_retention(now_ms)?;
        Ok(())
    }

    fn write_snapshot(
        &self,
        charge: &mut ImageCharge,
        now_ms: i64,
    ) -> Result<SnapshotFile, MetadataLogError> {
        charge.cover_buffers(SNAPSHOT_WRITE_BYTES).map_err(MetadataLogError::Memory)?;
        snapshot::write(self.disk(), &self.dir, self.replay.image(), &self.quorum, now_ms)
            .map_err(|error| self.io_error(error))
    }

    fn remove_snapshots(&self, is_obsolete: impl Fn(&SnapshotFile) -> bool) -> Result<(), MetadataLogError> {
        let files = snapshot::list(self.disk(), &self.dir).map_err(|error| self.io_error(error))?;
        let mut obsolete = files.iter().filter(|file| is_obsolete(file));
        obsolete
            .try_for_each(|file| self.disk().remove_file(&file.path))
            .map_err(|error| self.io_error(error))
    }

    fn disk(&self) -> &Disk {
        self.log.log_dir().disk()
    }

    pub(crate) fn diverged(&self, offset: i64) -> MetadataLogError {
        MetadataLogError::Diverged { dir: self.dir.clone(), offset, committed: self.committed_end() }
    }

    pub(crate) fn io_error(&self, error: io::Error) -> MetadataLogError {
        MetadataLogError::Io { dir: self.dir.clone(), error }
    }
}

fn load(
    disk: &Disk,
    file: &SnapshotFile,
    charge: &mut ImageCharge,
) -> Result<(MetadataImage, Quorum), MetadataLogError> {
    snapshot::read_within(disk, file, |image, buffer_bytes| {
        charge
            .cover_buffers(buffer_bytes)
            .and_then(|()| charge.cover(image))
            .map_err(MetadataLogError::Memory)
    })
}

#[cfg(test)]
mod tests;
