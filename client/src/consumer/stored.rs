//! Offsets that the application marks as processed, for later commits.

use super::handle::ConsumerHandle;
use super::record::Record;
use crate::{Error, OffsetAndMetadata, Offsets, Result};

impl ConsumerHandle {
    /// Marks `record` and all before it in its partition as processed. See [`store_offsets`](Self::store_offsets).
    pub fn store_offset(&self, record: &Record) -> Result<()> {
        let next = OffsetAndMetadata {
            leader_epoch: record.leader_epoch(),
            ..OffsetAndMetadata::new(record.offset().saturating_add(1))
        };
        self.store_offsets(&Offsets::from([(record.topic_partition().clone(), next)]))
    }

    /// Stores `offsets`, each of which is the next record to read, for [`commit`](Self::commit) and the automatic commits. It
    /// makes no request. A seek or a revocation drops a partition's stored offset.
    ///
    /// An offset is ignored if it is before the stored one, or not after the one that the partition was assigned or sought
    /// at. A late worker therefore never moves a commit back.
    ///
    /// # Errors
    /// [`Error::NotOwned`] if a partition is not assigned, or has not delivered the records before its offset since it was
    /// assigned or sought. [`Error::Usage`] unless `enable.auto.offset.store` is false. Nothing is stored then.
    pub fn store_offsets(&self, offsets: &Offsets) -> Result<()> {
        if self.shared.config.enable_auto_offset_store {
            return Err(Error::Usage("storing offsets needs enable.auto.offset.store=false".to_owned()));
        }
        let mut state = self.shared.state.lock();
        if state.is_closed {
            return Err(Error::Closed);
        }
        let partitions = &mut state.assignment.partitions;
        for (id, next) in offsets {
            let position = partitions.get(id).and_then(|partition| partition.position);
            if position.is_none_or(|position| position.offset < next.offset) {
                return Err(Error::NotOwned { partition: id.clone(), offset: next.offset });
            }
        }
        for (id, next) in offsets {
            if let Some(partition) = partitions.get_mut(id)
                && next.offset > partition.start_offset
                && partition.stored.as_ref().is_none_or(|stored| next.offset >= stored.offset)
            {
                partition.stored = Some(next.clone());
            }
        }
        Ok(())
    }
}
