//! Finds and locks records for a share fetch. Only batch headers are read; the records stay file ranges.

use std::io;

use weir_coordinator::share::{Acquisition, DeliverySettings, FetchedBatch, StateBatch};
use weir_protocol::messages::ErrorCode;
use weir_protocol::records::{BatchHeader, HEADER_SIZE_BYTES};
use weir_storage::transaction_index::AbortedTxn;
use weir_storage::{Isolation, StorageError};
use weir_tier::segment::read_ranges;

use super::ShareLeader;
use crate::replica::RecordSource;
use crate::replica::errors::storage_code;
use crate::replica::read::Sources;
use crate::replica::remote::RemoteFetch;
use crate::runtime::scheduling::yield_now;

/// The records of one read end after this many aborted transactions.
const MAX_ABORTED: usize = 1000;

/// The most batches that one fetch takes from a partition.
const MAX_BATCHES: usize = 512;
/// The memory for a list of `MAX_BATCHES` batches.
pub(crate) const SCAN_BYTES: usize = MAX_BATCHES * (size_of::<FetchedBatch>() + size_of::<u32>());
/// The size of the buffer for reading batch headers, so that the headers of several small batches take one read.
const WINDOW_BYTES: usize = 4096;

/// The whole batches to send to a share group member, and the offset ranges in them that the member has acquired.
pub(crate) struct Delivery {
    pub(crate) records: RecordSource,
    pub(crate) acquired: Vec<StateBatch>,
}

type Located = Option<(RecordSource, Vec<AbortedTxn>)>;

impl ShareLeader {
    fn failed(&self, sources: Sources<'_>, error: &StorageError) -> ErrorCode {
        sources.telemetry.storage_failed("read", self.partition().name(), error);
        storage_code(error)
    }

    /// Locates the records to deliver. Finds none while remote records are being downloaded, and the download then
    /// wakes the partition's watchers.
    async fn locate(&self, sources: Sources<'_>, fetch: RemoteFetch) -> Result<Located, ErrorCode> {
        let (partition, offset) = (&self.partition(), fetch.offset);
        let isolation = if fetch.read_committed { Isolation::Committed } else { Isolation::HighWatermark };
        let local = partition
            .look_up(|| {
                partition.read(
                    offset,
                    fetch.max_bytes,
                    fetch.min_one_batch,
                    isolation,
                    MAX_ABORTED,
                    sources.memory,
                )
            })
            .await;
        let read = match sources.remote.zip(partition.remote_holding(offset)) {
            Some((reads, remote)) => reads.fetch(remote, partition, fetch)?,
            None if offset < partition.log_start_offset().get() => return Ok(None),
            None => local.map_err(|error| self.failed(sources, &error))?,
        };
        Ok(read.records.map(|records| (records, read.aborted)))
    }

    /// Locates the batch that contains `offset`, so that the record can be copied to the dead letter queue.
    pub(crate) async fn batch_at(
        &self,
        sources: Sources<'_>,
        offset: i64,
    ) -> Result<Option<RecordSource>, ErrorCode> {
        let fetch = RemoteFetch {
            connection: self.reader_id - 1,
            offset,
            max_bytes: 1,
            min_one_batch: true,
            read_committed: false,
        };
        Ok(self.locate(sources, fetch).await?.map(|(records, _)| records))
    }

    /// The range of offsets that a share fetch should read next, or `None` if there is nothing to read yet.
    fn wanted(&self, max_records: i64, settings: &DeliverySettings) -> Result<Option<(i64, i64)>, ErrorCode> {
        if self.is_moving() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let partition = self.partition();
        let mut wanted = self.inspect(|records| records.wanted(max_records, settings))?.flatten();
        if wanted.is_some_and(|(first, _)| first < partition.log_start_offset().get()) {
            wanted = self.change(settings, |records, _| records.wanted(max_records, settings))?.flatten();
        }
        let end = if settings.read_committed {
            partition.wake_when_stable();
            partition.last_stable_offset().get()
        } else {
            partition.high_watermark().get()
        };
        Ok(wanted.filter(|(first, _)| *first < end))
    }

    /// The bytes that this share partition counts towards a fetch's `min_bytes`. A fetch need not wait on a sealed segment,
    /// because that cannot grow.
    pub(crate) async fn readable_bytes(
        &self,
        sources: Sources<'_>,
        min_bytes: u32,
        settings: &DeliverySettings,
    ) -> Result<u64, ErrorCode> {
        let Some((offset, _)) = self.wanted(1, settings)? else { return Ok(0) };
        if offset < self.partition().active_base_offset() {
            return Ok(min_bytes.into());
        }
        let fetch = RemoteFetch {
            connection: self.reader_id,
            offset,
            max_bytes: i32::MAX as u32,
            min_one_batch: true,
            read_committed: settings.read_committed,
        };
        Ok(self.locate(sources, fetch).await?.map_or(0, |(records, _)| records.size_bytes()))
    }

    /// Acquires records of at most `max_bytes`. No lock is held during the read, so another fetch may take them first.
    pub(crate) async fn acquire(
        &self,
        sources: Sources<'_>,
        (max_bytes, min_one_batch): (u32, bool),
        acquisition: &Acquisition,
        settings: &DeliverySettings,
    ) -> Result<Option<Delivery>, ErrorCode> {
        let mut tried = None;
        while let Some((offset, last)) = self.wanted(acquisition.max_records, settings)?
            && tried.replace(offset) != Some(offset)
        {
            let fetch = RemoteFetch {
                connection: self.reader_id,
                offset,
                max_bytes,
                min_one_batch,
                read_committed: settings.read_committed,
            };
            let Some((mut records, aborted)) = self.locate(sources, fetch).await? else { continue };
            let partition = self.partition();
            let scanned = partition.disk.reads.run(|| {
                let path = || records.ranges()[0].file.path().to_owned();
                scan(&records, last, &aborted).map_err(|source| StorageError::Io {
                    action: "read",
                    path: path(),
                    source,
                })
            });
            let (batches, ends) = scanned.await.map_err(|error| self.failed(sources, &error))?;
            if !self.is_led() {
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            let acquired = self.change(settings, |it, context| {
                it.acquire(
                    context.now_ms,
                    offset,
                    batches.iter().copied(),
                    acquisition,
                    settings,
                    context.grow,
                )
            });
            let acquired = acquired?.unwrap_or_default();
            if let Some((first, last)) = acquired.first().zip(acquired.last()) {
                let end_of = |count: usize| ends[..count].last().map_or(0, |end| u64::from(*end));
                let before = batches.partition_point(|batch| batch.last_offset < first.first_offset);
                records.narrow(
                    end_of(before)
                        ..end_of(batches.partition_point(|batch| batch.first_offset <= last.last_offset)),
                );
                return Ok(Some(Delivery { records, acquired }));
            }
            yield_now().await;
        }
        Ok(None)
    }
}

/// Scans `records` for whole batches up to the one that contains `last_offset`. Returns those batches and the byte position
/// at which each ends.
fn scan(
    records: &RecordSource,
    last_offset: i64,
    aborted: &[AbortedTxn],
) -> io::Result<(Vec<FetchedBatch>, Vec<u32>)> {
    let (size, mut position) = (records.size_bytes() as usize, 0);
    let (mut window, mut filled, mut read_bytes) = ([0; WINDOW_BYTES], 0..0, HEADER_SIZE_BYTES);
    let (mut batches, mut ends) = (Vec::<FetchedBatch>::new(), Vec::new());
    while position + HEADER_SIZE_BYTES <= size
        && batches.len() < MAX_BATCHES
        && batches.last().is_none_or(|it| it.last_offset < last_offset)
    {
        if position + HEADER_SIZE_BYTES > filled.end {
            filled = position..size.min(position + read_bytes);
            read_ranges(records.ranges(), &mut window[..filled.len()], position as u64)?;
        }
        let header = BatchHeader::parse_prefix(&window[position - filled.start..])
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let header = header.map_err(io::Error::other)?;
        position += header.size_bytes();
        if position > size {
            break;
        } else if header.last_offset_delta < 0
            || batches.last().is_some_and(|it| it.last_offset >= header.base_offset)
        {
            return Err(io::Error::other(format!(
                "the batch at offset {} is out of order",
                header.base_offset
            )));
        }
        read_bytes = if header.size_bytes() < WINDOW_BYTES / 2 { WINDOW_BYTES } else { HEADER_SIZE_BYTES };
        let covers = |it: &AbortedTxn| {
            it.producer_id == header.producer_id
                && (it.first_offset..it.last_offset).contains(&header.base_offset)
        };
        batches.push(FetchedBatch::new(
            header.base_offset,
            header.last_offset(),
            header.is_transactional() && aborted.iter().any(covers),
        ));
        ends.push(position as u32);
    }
    Ok((batches, ends))
}
