//! Finds the record for a timestamp, inside batches of any size and codec.

use weir_budget::{Budget, Holder};
use weir_protocol::records::{BatchError, BatchHeader, Body, HEADER_SIZE_BYTES, Scratch, TimestampedOffset};
use weir_storage::{BatchRange, FileRange, StorageError};
use weir_tier::segment::read_ranges;

use super::Partition;
use super::jobs::{JobError, Turn, UNLIMITED};
use super::replay::read_exact_at;

/// Looks up offsets by timestamp within a memory budget.
#[derive(Debug)]
pub(crate) struct TimestampLookups(Budget);

impl TimestampLookups {
    pub(crate) fn new(memory: &Budget) -> Self {
        Self(memory.clone())
    }

    /// Finds the first record at or after `timestamp`, or the record with the largest timestamp if that is `None`. Also
    /// returns the record's leader epoch.
    pub(crate) async fn find(
        &self,
        partition: &Partition,
        timestamp: Option<i64>,
        connection_id: u64,
    ) -> Result<Option<(TimestampedOffset, i32)>, JobError> {
        let work = |scratch: &mut Scratch| {
            partition.offset_for_timestamp(timestamp, |batch| search(partition, batch, timestamp, scratch))
        };
        let turn = Turn::take(&partition.disk.timestamp_lookups, &self.0).await?;
        turn.run(Holder::new("timestamp lookup", connection_id), true, 0, work).await
    }

    /// Finds the first record of the batch in `ranges` whose offset is at least `from` and whose timestamp is at least
    /// `timestamp`.
    pub(super) async fn find_in_batch(
        &self,
        partition: &Partition,
        header: &BatchHeader,
        ranges: &[FileRange],
        timestamp: i64,
        from: i64,
        connection_id: u64,
    ) -> Result<Option<TimestampedOffset>, JobError> {
        let read = |out: &mut [u8], at| read_ranges(ranges, out, HEADER_SIZE_BYTES as u64 + at);
        let work = |scratch: &mut Scratch| {
            let body = Body::from_reader(&read, header.body_size_bytes());
            Ok(body.find_offset_by_timestamp(header, timestamp, from, &UNLIMITED, scratch)?)
        };
        let turn = Turn::take(&partition.disk.timestamp_lookups, &self.0).await?;
        turn.run(Holder::new("timestamp lookup", connection_id), true, 0, work).await
    }
}

fn search(
    partition: &Partition,
    batch: &BatchRange,
    timestamp: Option<i64>,
    scratch: &mut Scratch,
) -> Result<Option<TimestampedOffset>, JobError> {
    let (header, range, from) = (&batch.header, &batch.range, partition.log_start_offset().get());
    let read = |out: &mut [u8], at| read_exact_at(range, out, HEADER_SIZE_BYTES as u64 + at);
    let body = Body::from_reader(&read, header.body_size_bytes());
    let found = match timestamp {
        Some(timestamp) => body.find_offset_by_timestamp(header, timestamp, from, &UNLIMITED, scratch),
        None => body.find_offset_of_max_timestamp(header, from, &UNLIMITED, scratch),
    };
    found.map_err(|error| {
        let path = range.file.path().to_path_buf();
        match error {
            BatchError::DecompressMemory { .. } => JobError::Batch(error),
            BatchError::Read { detail } => JobError::Storage(StorageError::Io {
                action: "read",
                path,
                source: std::io::Error::other(detail),
            }),
            error => JobError::Storage(StorageError::CorruptBatch {
                topic_partition: partition.name().clone(),
                offset: header.base_offset,
                path,
                position: range.position,
                reason: error.to_string(),
            }),
        }
    })
}
