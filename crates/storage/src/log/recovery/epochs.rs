//! The leader epochs of a log that is opened: from their checkpoint, or from the batches when that is corrupt.

use std::sync::Arc;

use crate::counters::count;
use crate::error::StorageError;
use crate::fs::file_handles::Access;
use crate::log::leader_epoch::LeaderEpochs;
use crate::log::recovery::Loader;
use crate::segment::Segment;
use crate::segment::scan::{SCAN_WINDOW_BYTES, ScanError, Scanner};

impl Loader<'_> {
    pub(crate) fn load_epochs(&self, segments: &[Arc<Segment>]) -> Result<LeaderEpochs, StorageError> {
        let reason = match LeaderEpochs::read(self.shared.handles.disk(), &self.options.dir) {
            Ok(Some(epochs)) => return Ok(epochs),
            Ok(None) if segments.iter().all(|segment| segment.size_bytes() == 0) => {
                return Ok(LeaderEpochs::default());
            }
            Ok(None) => "it is missing".to_owned(),
            Err(StorageError::CorruptFile { reason, .. }) => reason,
            Err(error) => return Err(error),
        };
        // The rebuild waits until recovery has removed torn batches, whose headers can say anything.
        self.epochs_fault.get_or_init(|| reason);
        Ok(LeaderEpochs::default())
    }

    /// Notes that the flushed batch at `offset` has `epoch`. In files that were copied one by one, the checkpoint can lack it.
    pub(super) fn check_epoch(&self, epochs: &LeaderEpochs, offset: i64, epoch: i32) {
        // Epochs decrease in a partition that was copied into another cluster, and Kafka then drops the higher ones.
        let is_superseded = || epochs.entries().iter().any(|it| it.start_offset > offset && it.epoch < epoch);
        if offset >= self.options.log_start_offset
            && epoch > epochs.epoch_for_offset(offset).unwrap_or(-1)
            && !is_superseded()
        {
            self.epochs_fault.get_or_init(|| format!("it lacks the epoch of offset {offset}"));
        }
    }

    /// Takes the epochs from the batches if the checkpoint lacks some. It also does if it begins at a log start offset that was
    /// not stored before a crash.
    pub(super) fn complete_epochs(
        &self,
        epochs: &mut LeaderEpochs,
        segments: &[Arc<Segment>],
    ) -> Result<(), StorageError> {
        let start = self.options.log_start_offset;
        let first = segments.partition_point(|segment| segment.base_offset <= start).saturating_sub(1);
        if let Some(first) = segments[first..].iter().find(|segment| segment.size_bytes() > 0)
            && epochs.earliest().is_some_and(|it| it.start_offset > start.max(first.base_offset))
            && let Some((epoch, offset)) = self.first_epoch(first)?
        {
            self.check_epoch(epochs, offset.max(start), epoch);
        }
        if let Some(reason) = self.epochs_fault.get() {
            // Earlier entries stay, because they may describe remote segments.
            for entry in self.rebuild_epochs(segments, reason)?.entries() {
                epochs.truncate_from_end(entry.start_offset);
                epochs.assign(entry.epoch, entry.start_offset);
            }
        }
        Ok(())
    }

    fn rebuild_epochs(&self, segments: &[Arc<Segment>], reason: &str) -> Result<LeaderEpochs, StorageError> {
        tracing::warn!(partition = %self.name(), reason, "rebuilding the leader epochs from the log");
        count(&self.shared.counters.files_rebuilt, 1);
        let mut epochs = LeaderEpochs::default();
        for (index, segment) in segments.iter().enumerate() {
            self.epochs_of(segment, segments.get(index + 1), &mut epochs)?;
        }
        Ok(epochs)
    }

    /// Adds a segment's epochs to `epochs`. Epochs never decrease, so a segment that starts with the same epoch as the
    /// next segment contains no other.
    fn epochs_of(
        &self,
        segment: &Segment,
        next: Option<&Arc<Segment>>,
        epochs: &mut LeaderEpochs,
    ) -> Result<(), StorageError> {
        let first = self.first_epoch(segment)?;
        let Some((first_epoch, first_offset)) = first else { return Ok(()) };
        if epochs.latest().is_none_or(|latest| first_epoch > latest.epoch) {
            epochs.assign(first_epoch, first_offset);
        }
        if let Some(next) = next
            && self.first_epoch(next)?.is_some_and(|(epoch, _)| epoch == first_epoch)
        {
            return Ok(());
        }
        let place = self.place(segment.base_offset);
        let mut window = vec![0; SCAN_WINDOW_BYTES];
        if let Ok(end) = segment.find_end(place, segment.size_bytes(), self.is_contiguous(), &mut window)
            && end.last_epoch == first_epoch
        {
            return Ok(());
        }
        let handle = segment
            .handle(place, Access::Read)
            .map_err(|error| self.io("open", segment.base_offset, error))?;
        let disk = self.shared.handles.disk();
        let mut scanner = Scanner::new(disk, &handle, &mut window, 0, segment.size_bytes());
        loop {
            match scanner.next_batch() {
                Ok(Some(batch)) => {
                    let epoch = batch.header.partition_leader_epoch;
                    if epochs.latest().is_none_or(|latest| epoch > latest.epoch) {
                        epochs.assign(epoch, batch.header.base_offset);
                    }
                }
                // Ignore a corrupt batch while rebuilding the leader epochs. Recovery of the log's tail or a later read
                // reports it.
                Ok(None) | Err(ScanError::Bad { .. }) => return Ok(()),
                Err(ScanError::Io(error)) => return Err(self.io("read", segment.base_offset, error)),
            }
        }
    }

    fn first_epoch(&self, segment: &Segment) -> Result<Option<(i32, i64)>, StorageError> {
        let place = self.place(segment.base_offset);
        let mut window = [0; 256];
        let handle = segment
            .handle(place, Access::Read)
            .map_err(|error| self.io("open", segment.base_offset, error))?;
        let disk = self.shared.handles.disk();
        let mut scanner = Scanner::new(disk, &handle, &mut window, 0, segment.size_bytes());
        match scanner.next_batch() {
            Ok(batch) => Ok(batch.map(|b| (b.header.partition_leader_epoch, b.header.base_offset))),
            Err(ScanError::Bad { .. }) => Ok(None),
            Err(ScanError::Io(error)) => Err(self.io("read", segment.base_offset, error)),
        }
    }
}
